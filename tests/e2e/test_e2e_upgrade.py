"""Two releases in one cluster: nodes are upgraded, and set back, one at a time under writes."""

from __future__ import annotations

import subprocess
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core.backup.names import build_segment_name
from heroctl_core.backup.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.client.wire import new_request_id
from heroctl_core.config import model
from heroctl_core.errors import HeroctlError, NotApplied
from heroctl_core.raft.members.membership import Configuration, MemberSpec, decode
from heroctl_core.snapshot.archive import Outline, outline
from heroctl_core.snapshot.change_segment import SegmentHeader
from tests.harness.checkouts import install_pure
from tests.harness.s3_server import s3_server

ROOT = Path(__file__).resolve().parents[2]
# Sources of the release before this one, of the first one, and of the oldest commit whose nodes
# must work together with ours, as CONTRIBUTING.md makes them: a checkout may lack the history.
PREVIOUS = Path(__file__).with_name("previous_release.tar.xz")
FIRST = Path(__file__).with_name("first_release.tar.xz")
OLDEST = Path(__file__).with_name("oldest_supported.tar.xz")


def run(*command: object, env: dict[str, str] | None = None) -> str:
    """What a command printed; the test fails with its error when it does."""
    words = [str(word) for word in command]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, env=env, check=False)
    assert done.returncode == 0, f"{' '.join(words)}: {done.stderr}"
    return done.stdout


def installed(archive: Path, folder: Path) -> Path:
    """A folder with another release, installed from a wheel that was built of its sources."""
    with tarfile.open(archive) as sources:
        sources.extraction_filter = lambda member, _: member  # since 3.11.4 only
        sources.extractall(folder / "source")
    install_pure(folder / "source", folder / "installed")
    where = "import heroctl_core; print(heroctl_core.__file__)"
    found = run(sys.executable, "-P", "-c", where, env={"PYTHONPATH": str(folder / "installed")})
    assert found.startswith(str(folder))
    return folder / "installed"


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The oldest release that ours works with."""
    folder = installed(OLDEST, tmp_path_factory.mktemp("old"))
    # It relies on a name that the Python of conda-forge does not have.
    known = "import socket; vars(socket).setdefault('TCP_NOTSENT_LOWAT', 25)\n"
    (folder / "sitecustomize.py").write_text(known)
    return folder


@pytest.fixture(scope="module", params=[PREVIOUS, FIRST], ids=["previous", "first"])
def previous(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The release before ours, and the first one."""
    return installed(request.param, tmp_path_factory.mktemp("previous"))


def test_the_old_release_keeps_revoked_certificates(old: Path) -> None:
    """It leads while the others are new, and writes down whole configurations."""
    spec = MemberSpec("node-1", "h:1", voter=True)
    ours = Configuration({"a": spec, "b": spec}).without_member("b", 7, revoked_s=1_800_000_000)
    again = "import sys; from heroctl_core.raft.membership import decode; "
    again += "print(decode(bytes.fromhex(sys.argv[1])).encode().hex())"
    theirs = run(
        sys.executable, "-P", "-c", again, ours.encode().hex(), env={"PYTHONPATH": str(old)}
    )
    assert decode(bytes.fromhex(theirs)) == ours
    assert len(ours.removed) == 2


class Writer(threading.Thread):
    """Writes through all nodes in turn, each job once; repeats under the same id what failed."""

    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__()
        self._cluster = cluster
        self.ending = threading.Event()
        self.acknowledged: list[str] = []

    def run(self) -> None:
        nodes = list(self._cluster.nodes.values())
        number = 0
        while not self.ending.is_set():
            name, request_id = f"job-{number:05d}", new_request_id().hex()
            while not self.ending.is_set():
                number += 1
                try:
                    with nodes[number % len(nodes)].client(timeout_s=10.0) as client:
                        path = f"/v1/jobs/{name}"
                        client.request(
                            "PUT", path, body={"spec": {}}, expect=0, request_id=request_id
                        )
                except HeroctlError as error:
                    assert error.reason != "conflict", "a write was applied twice"
                    self.ending.wait(0.02)
                else:
                    self.acknowledged.append(name)
                    break

    def more(self, count: int = 15) -> Callable[[], bool]:
        """Whether so many more writes than now are acknowledged."""
        wanted = len(self.acknowledged) + count
        return lambda: len(self.acknowledged) >= wanted


@contextmanager
def serving(folder: Path, release: Path) -> Iterator[LocalCluster]:
    """Three nodes of a release that serve."""
    backup = {"enabled": True}
    with LocalCluster(folder, election_timeout_ms=500, blocks={"backup": backup}) as three:
        for node in three.nodes.values():
            node.env["PYTHONPATH"] = str(release)
        three.start()
        three.wait_ready()
        yield three


def change(cluster: LocalCluster, writer: Writer, name: str, release: Path | None) -> None:
    """Stops a node and starts it with another release, or ours; then all take writes again."""
    assert cluster.stop(name) == {name: 0}
    env = cluster.nodes[name].env
    if release is None:
        env.pop("PYTHONPATH")
    else:
        env["PYTHONPATH"] = str(release)
    cluster.start(name)
    cluster.wait_ready()
    cluster.wait(writer.more(), "writes are acknowledged")


def back_up(cluster: LocalCluster, name: str) -> None:
    """A command that the old release does not know."""
    with cluster.nodes[name].client() as client:
        client.request("POST", "/v1/backup/runs", body={})


def is_backed_up(cluster: LocalCluster, name: str) -> bool:
    """Whether the schedule, which waited too, has made its backup."""
    with cluster.nodes[name].client() as client:
        return [run["state"] for run in client.get("/v1/backup/runs").body["items"]] == ["done"]


# What came with schema 8, which the first release does not know.
NEW: list[tuple[str, dict[str, Any]]] = [
    ("/v1/settings/limits", {"value": 3}),
    ("/v1/locks/deploy", {"lease": "00" * 16, "holder": "web-1", "ttl_s": 15}),
    (
        "/v1/acl/policies/settings",
        {"rules": [{"resource": "setting", "name": "*", "actions": ["read"]}]},
    ),
]


def write_new(cluster: LocalCluster, name: str) -> None:
    """All of it through one node, which is of our release; NotApplied while one is missing."""
    with cluster.nodes[name].client() as client:
        for path, body in NEW:
            client.request("PUT", path, body=body)


def schema_of(release: Path) -> int:
    """The newest commands that an installed release knows."""
    asked = "from heroctl_core.state.envelope import SCHEMA; print(SCHEMA)"
    return int(run(sys.executable, "-P", "-c", asked, env={"PYTHONPATH": str(release)}))


def check_refused(cluster: LocalCluster, name: str, older: str) -> None:
    """The node writes nothing of it, and names the older one."""
    with cluster.nodes[name].client() as client:
        for path, body in NEW:
            with pytest.raises(NotApplied, match=f"node {older} supports only schema 7"):
                client.request("PUT", path, body=body)


def jobs(cluster: LocalCluster, name: str) -> list[str]:
    """All that a linearizable read through one node shows."""
    found: list[str] = []
    with cluster.nodes[name].client() as client:
        after = ""
        while True:
            page = client.get("/v1/jobs", {"after": after} if after else None).body
            found += [job["name"] for job in page["items"]]
            after = page.get("next") or ""
            if not after:
                return found


def same_everywhere(cluster: LocalCluster, writer: Writer) -> None:
    """Every node shows every acknowledged job, and nothing that another does not show."""
    everywhere = {name: jobs(cluster, name) for name in cluster.nodes}
    first = next(iter(everywhere.values()))
    assert set(writer.acknowledged) <= set(first)
    assert all(found == first for found in everywhere.values())


def aged(saved: Path, days: int) -> Outline:
    """What the archive in a file would say if it were so old."""
    found = outline(saved)
    created_ms = found.manifest.header.created_ms - days * 86_400_000
    header = replace(found.manifest.header, created_ms=created_ms)
    return replace(found, manifest=replace(found.manifest, header=header))


def test_the_release_before_leaves_changes_alone(previous: Path, tmp_path: Path) -> None:
    """A node that is set back, or one of a shared bucket, neither lists nor deletes the pieces of
    continuous backup, and does all else as before: in a folder, and in a bucket."""
    (tmp_path / "near").mkdir()
    (tmp_path / "s3").mkdir()
    old = {"PYTHONPATH": str(previous)}
    with s3_server(tmp_path / "s3") as server, ExitStack() as running:
        near = model.Storage("local", "near", path=tmp_path / "near")
        storage = [
            {"type": "local", "name": "near", "path": str(near.path)},
            yaml.safe_load(server.format_yaml_entry()),
        ]
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
        backup |= {"retention_days": 2, "keep_at_least": 1}
        cluster = LocalCluster(tmp_path / "cluster", size=1, blocks={"backup": backup})
        running.enter_context(cluster)
        [node] = cluster.nodes.values()
        node.env.update(old)
        cluster.start(bootstrap=True)
        cluster.wait_ready()

        def heroctl(*words: str) -> str:
            reached = {
                "HEROCTL_ADDR": f"unix:{node.socket}",
                "HEROCTL_CONFIG": str(node.config_file),
            }
            return run(sys.executable, "-P", "-m", "heroctl_cli", *words, env={**old, **reached})

        # The schedule starts a backup at once, and a second one would be refused while it runs.
        cluster.wait(lambda: is_backed_up(cluster, node.name), "the first backup is made")
        status = cluster.status(node.name)
        saved = tmp_path / "saved.tar.gz"
        heroctl("snapshot", "save", str(saved))
        head = SegmentHeader(status["cluster_id"], ((1, status["restore_id"]),), 1, 0, 1)
        piece, old_ones = build_segment_name(head, "ab" * 32), set[str]()
        for config in (near, server.storage()):
            open_segment_storage(config).put_bytes(piece, b"changes")
            for days in (5, 6):
                found = aged(saved, days)
                old_ones.add(build_archive_record(found).name)
                open_storage(config).put(
                    build_archive_record(found).name, saved, build_metadata(found)
                )
        told = heroctl("snapshot", "list") + heroctl("snapshot", "prune")
        places = [open_storage(config).list() for config in (near, server.storage())]
        left = set.intersection(*({each.name for each in place} for place in places))
        assert all(told.count(name) >= 3 for name in old_ones & left)  # retention may be as quick
        heroctl("backup", "run")
        told += heroctl("backup", "doctor")
        assert ".piece" not in told
        # A release that has continuous backup rightly reports the segments in its prune plan, as
        # soon as it has verified a snapshot that contains them.
        if not (previous / "heroctl_core" / "backup" / "changes").is_dir():
            assert "changes" not in told
        for config in (near, server.storage()):
            kept = open_storage(config)
            cluster.wait(
                lambda kept=kept: not old_ones & {each.name for each in kept.list()},
                "retention deletes old backups",
            )
            assert [each.name for each in open_segment_storage(config).list()] == [piece]


def test_the_release_before_serves_beside_ours(previous: Path, tmp_path: Path) -> None:
    """Nodes are upgraded one at a time, and one is set back in between; writes go on. What only
    ours knows waits for the last one."""
    with serving(tmp_path / "cluster", previous) as cluster:
        first, second, third = cluster.nodes
        writer = Writer(cluster)
        writer.start()
        try:
            cluster.wait(writer.more(), "writes are acknowledged")
            for name, release in ((first, None), (second, None), (first, previous), (first, None)):
                change(cluster, writer, name, release)
            if schema_of(previous) < 8:
                check_refused(cluster, first, third)
                change(cluster, writer, third, None)
            write_new(cluster, first)
        finally:
            writer.ending.set()
            writer.join()
        same_everywhere(cluster, writer)


def test_a_rolling_upgrade_and_a_way_back(old: Path, tmp_path: Path) -> None:
    """Old and new nodes serve together, with a leader of either; a node may be set back as long as
    not all are new. A command that an old voter does not know waits for it. Nothing that was
    acknowledged is lost, nothing is applied twice."""
    with serving(tmp_path / "cluster", old) as cluster:
        first, second, third = cluster.nodes
        writer = Writer(cluster)
        writer.start()
        try:
            cluster.wait(writer.more(), "writes are acknowledged")
            change(cluster, writer, first, None)
            change(cluster, writer, second, None)
            with pytest.raises(NotApplied, match=f"node {third} supports only schema 4"):
                back_up(cluster, first)
            change(cluster, writer, second, old)
            change(cluster, writer, third, None)
            with pytest.raises(NotApplied, match=f"node {second} supports only schema 4"):
                back_up(cluster, first)
            change(cluster, writer, second, None)
            cluster.wait(lambda: is_backed_up(cluster, first), "the backup is made")
        finally:
            writer.ending.set()
            writer.join()
        assert all("PYTHONPATH" not in node.env for node in cluster.nodes.values())
        same_everywhere(cluster, writer)
        assert len(writer.acknowledged) >= 90
