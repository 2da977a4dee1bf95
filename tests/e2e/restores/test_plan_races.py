"""A restore on running nodes matches its printed plan, despite concurrent writes."""

from __future__ import annotations

import json
import re
import subprocess
import threading
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.client.wire import new_request_id
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import HeroctlError
from heroctl_core.snapshot.archive import open_archive
from tests.harness.cli.subprocesses import heroctl
from tests.harness.cli.terminal import run_on_terminal
from tests.harness.forked import ForkedCluster

CLUSTER = "local"


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with ForkedCluster(tmp_path_factory.mktemp("cluster"), name=CLUSTER) as nodes:
        nodes.start()
        nodes.wait_for_all_voters()
        yield nodes


@pytest.fixture
def archive(cluster: LocalCluster, tmp_path: Path) -> Path:
    """Save a snapshot, then add one job."""
    path = tmp_path / "snap.tar.gz"
    assert at(cluster, "snapshot", "save", path).returncode == 0
    put(cluster, "later")
    return path


def at(cluster: LocalCluster, *words: object) -> subprocess.CompletedProcess[str]:
    """Run a command on the machine of node-1."""
    return heroctl(*words, HEROCTL_CONFIG=str(cluster.nodes["node-1"].config_file))


def put(cluster: LocalCluster, name: str) -> None:
    with cluster.nodes["node-1"].client() as client:
        client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})


def jobs(cluster: LocalCluster) -> set[str]:
    """Return the job names from a linearizable read."""
    with cluster.nodes["node-1"].client() as client:
        found = set[str]()
        after = ""
        while True:
            page = client.get("/v1/jobs", {"after": after or None}).body
            found |= {job["name"] for job in page["items"]}
            after = page.get("next") or ""
            if not after:
                return found


class Writer(threading.Thread):
    """A thread that writes jobs, and retries each with its request id until acknowledged."""

    def __init__(self, node: LocalNode, ending: threading.Event) -> None:
        super().__init__()
        self._node = node
        self._ending = ending
        self.acknowledged: list[str] = []

    def run(self) -> None:
        for number in count():
            if self._ending.is_set():
                return
            name = f"{self._node.name}-{number:06d}"
            request_id = new_request_id().hex()
            while not self._is_written(name, request_id):
                pass
            self.acknowledged.append(name)

    def _is_written(self, name: str, request_id: str) -> bool:
        try:
            with self._node.client() as client:
                client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}}, request_id=request_id)
        except HeroctlError:
            return False
        return True


def test_every_lost_write_is_counted_and_in_the_safety_copy(
    cluster: LocalCluster, archive: Path
) -> None:
    ending = threading.Event()
    writers = [Writer(node, ending) for node in cluster.nodes.values()]
    for writer in writers:
        writer.start()
    try:
        cluster.wait(lambda: all(len(w.acknowledged) > 20 for w in writers), "writes")
        words = ("snapshot", "restore", archive, "--online", "--yes", "--confirm-cluster", CLUSTER)
        done = at(cluster, *words, "-o", "json")
        assert done.returncode == 0, done.stderr
        before = [len(writer.acknowledged) for writer in writers]
        cluster.wait(
            lambda: all(len(w.acknowledged) > n for w, n in zip(writers, before, strict=True)),
            "writes afterwards",
        )
    finally:
        ending.set()
        for writer in writers:
            writer.join()
    report = json.loads(done.stdout)
    vanished = {"later", *(n for w in writers for n in w.acknowledged)} - jobs(cluster)
    (lost,) = (item["dropped"] for item in report["lost"] if item["kind"] == "jobs")
    assert lost == len(vanished) > 60
    with open_archive(Path(report["safety_copy"]), [load_key_file(cluster.key_file)]) as copy:
        assert vanished <= {name for name, _ in copy.records("jobs")}


def test_write_during_confirmation_makes_restore_conflict(
    cluster: LocalCluster, archive: Path
) -> None:
    """The next plan lists the new job. New metrics alone do not cause a conflict."""
    config = str(cluster.nodes["node-1"].config_file)
    words = ("snapshot", "restore", archive, "--online", "--verbose")

    def ask(name: str | None = None) -> tuple[int, str]:
        def meanwhile() -> None:
            with cluster.nodes["node-2"].client() as client:
                samples = [[int(time.time() * 1000), 1.0]]
                client.request("POST", "/v1/metrics", body={"series": "cpu", "samples": samples})
                if name is not None:
                    client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})

        return run_on_terminal(*words, typed=CLUSTER, meanwhile=meanwhile, HEROCTL_CONFIG=config)

    code, screen = ask("meanwhile")
    assert code == 14 and "jobs: 1 lost because not in the snapshot (later)" in screen, screen
    assert "jobs changed since this plan was made" in screen
    assert {"later", "meanwhile"} <= jobs(cluster)
    code, screen = ask()
    assert code == 0 and "jobs: 2 lost because not in the snapshot (later, meanwhile)" in screen
    assert not {"later", "meanwhile"} & jobs(cluster)
    shown, *done = re.findall(r"(?:restore id +|before-restore-\d+-)([0-9a-f]{16})", screen)
    assert set(done) == {shown}


def test_forced_bootstrap_uses_the_confirmed_restore_id(
    cluster: LocalCluster, archive: Path
) -> None:
    cluster.kill("node-2", "node-3")
    cluster.wait(lambda: cluster.status("node-1")["mode"] == "READ_ONLY", "READ_ONLY")
    config = str(cluster.nodes["node-1"].config_file)
    words = ("snapshot", "restore", archive, "--force-bootstrap", "--verbose")
    code, screen = run_on_terminal(*words, typed=CLUSTER, HEROCTL_CONFIG=config)
    assert code == 0, screen
    (shown,) = re.findall(r"restore id +([0-9a-f]{16})", screen)
    assert cluster.status("node-1")["restore_id"] == shown
