"""The manual's restores from the CLI: stopped nodes, running nodes, and every refusal."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.base.systemd import has_systemd_unit
from heroctl_core.recovery.planning.preflight import STOP_INSTRUCTIONS
from tests.harness.cli.subprocesses import WAIT_S, heroctl, make_environment
from tests.harness.cli.terminal import run_on_terminal
from tests.harness.forked import ForkedCluster

CLUSTER = "local"


@pytest.fixture
def size() -> int:
    """Return the number of nodes, which `one_node` overrides."""
    return 3


one_node = pytest.mark.parametrize("size", [1])


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[LocalCluster]:
    """Run ready nodes with three jobs and a secret."""
    with ForkedCluster(tmp_path / "cluster", name=CLUSTER, size=size) as nodes:
        nodes.start(bootstrap=size == 1)
        nodes.wait_ready()
        with nodes.nodes["node-1"].client() as client:
            for name in ("a", "b", "c"):
                client.request("PUT", f"/v1/jobs/{name}", body={"spec": {"name": name}})
            client.request("PUT", "/v1/secrets/s", body={"value": "hunter2"})
        yield nodes


@pytest.fixture
def at(cluster: LocalCluster) -> Callable[..., Any]:
    """Return a function that runs a command on one node's machine."""

    def run(name: str, *words: object) -> Any:
        return heroctl(*words, HEROCTL_CONFIG=str(cluster.nodes[name].config_file))

    return run


@pytest.fixture
def archive(cluster: LocalCluster, at: Callable[..., Any], tmp_path: Path) -> Path:
    """Save a snapshot, then delete one job and add another."""
    path = tmp_path / "snap.tar.gz"
    last = f"node-{len(cluster.nodes)}"
    assert at(last, "snapshot", "save", path).returncode == 0
    with cluster.nodes["node-1"].client() as client:
        client.request("DELETE", "/v1/jobs/a")
        client.request("PUT", "/v1/jobs/later", body={"spec": {}})
    return path


def jobs(cluster: LocalCluster, name: str) -> list[str]:
    """Return the job names from a linearizable read through one node."""
    with cluster.nodes[name].client() as client:
        return [job["name"] for job in client.get("/v1/jobs").body["items"]]


def test_offline_restore_on_one_node_restores_cluster(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    assert set(cluster.stop().values()) == {0}
    done = at("node-2", "snapshot", "restore", archive, "--yes", "--confirm-cluster", CLUSTER)
    assert done.returncode == 0, done.stderr
    assert "included: 3 jobs, 1 secrets, 0 acl rules, 0 nodes" in done.stdout
    assert "restored: cluster local\n" in done.stdout
    assert re.search(r"safety copy of the previous state: (\S+)", done.stdout)
    assert "next:" in done.stdout
    assert len((done.stdout + done.stderr).splitlines()) <= 12
    cluster.start("node-2")
    cluster.wait_ready("node-2")
    assert jobs(cluster, "node-2") == ["a", "b", "c"]
    cluster.start()
    cluster.wait_ready()
    for name in cluster.nodes:
        cluster.wait(lambda n=name: len(cluster.status(n)["members"]) == 3, "three members")
        assert jobs(cluster, name) == ["a", "b", "c"]
    with cluster.nodes["node-3"].client() as client:
        assert client.get("/v1/secrets/s").body["value"] == "hunter2"


def test_online_restore_reaches_all_nodes_including_a_stopped_one(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    cluster.kill("node-3")
    cluster.wait_leader()
    words = ("snapshot", "restore", archive, "--online")
    done = at("node-2", *words, "--yes", "--confirm-cluster", CLUSTER)
    assert done.returncode == 0, done.stderr
    assert "restored: cluster local\n" in done.stdout
    assert "only the restored tokens are valid" in done.stdout
    cluster.start("node-3")
    cluster.wait_ready()
    for name in cluster.nodes:
        assert jobs(cluster, name) == ["a", "b", "c"]
        assert cluster.status(name)["epoch"] == 2
    differing = json.loads(at("node-1", "snapshot", "diff", archive, "live", "-o", "json").stdout)
    assert set(differing["counts"]) <= {"metrics"}, "which the cluster records of itself"


def test_forced_bootstrap_recovers_from_two_lost_disks(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    cluster.kill()
    cluster.destroy("node-1")
    cluster.destroy("node-2")
    words = ("snapshot", "restore", archive, "--force-bootstrap")
    done = at("node-3", *words, "--yes", "--confirm-cluster", CLUSTER, "-o", "json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["generation"], report["counts"]["jobs"]) == (2, 3)
    cluster.start("node-3")
    cluster.wait_ready("node-3")
    cluster.start()
    cluster.wait_ready()
    for name in cluster.nodes:
        assert jobs(cluster, name) == ["a", "b", "c"]


def test_running_node_is_force_bootstrapped_only_without_quorum(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    words = ("snapshot", "restore", archive, "--force-bootstrap")
    refused = at("node-3", *words, "--yes", "--confirm-cluster", CLUSTER)
    assert refused.returncode == 9 and "quorum" in refused.stderr
    cluster.kill("node-1", "node-2")
    cluster.wait(lambda: cluster.status("node-3")["mode"] == "READ_ONLY", "READ_ONLY")
    planned = at("node-3", *words, "--dry-run")
    assert planned.returncode == 0 and "nothing was changed" in planned.stderr, planned.stderr
    assert cluster.status("node-3")["generation"] == 1
    done = at("node-3", *words, "--yes", "--confirm-cluster", CLUSTER)
    assert done.returncode == 0, done.stderr
    assert "restored: cluster local" in done.stdout
    assert "on node-3, wait for a leader: heroctl status\n  on each other node" in done.stdout
    assert "node-1" not in done.stdout.partition("next:")[2]
    assert "first:" not in done.stdout
    receipt = json.loads((cluster.nodes["node-3"].data_dir / "receipt.json").read_text())
    assert receipt["archive"] == str(archive)
    assert jobs(cluster, "node-3") == ["a", "b", "c"]
    cluster.start("node-1", "node-2")
    cluster.wait_ready()
    assert jobs(cluster, "node-1") == ["a", "b", "c"]


@one_node
def test_offline_restore_of_running_node_exits_13(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    done = at("node-1", "snapshot", "restore", archive, "--yes", "--confirm-cluster", CLUSTER)
    assert done.returncode == 13, done.stderr
    process = cluster.nodes["node-1"].process
    assert process is not None and f"pid {process.pid}" in done.stderr
    assert f"stop it first: {STOP_INSTRUCTIONS[has_systemd_unit()]}; or restore into" in done.stderr
    # Its socket is not in the directory, so the hint must not suggest the same command again.
    data_dir = cluster.nodes["node-1"].data_dir
    key_file = cluster.directory / "backup.key"
    local = ("--data-dir", data_dir, "--key-file", key_file)
    forced = heroctl("snapshot", "restore", archive, "--force-bootstrap", *local)
    assert forced.returncode == 13, forced.stderr
    assert "HEROCTL_CONFIG" in forced.stderr and "--force-bootstrap" not in forced.stderr
    assert jobs(cluster, "node-1") == ["b", "c", "later"]


def test_restore_is_refused_while_peers_have_quorum(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    cluster.stop("node-1")
    for force in ((), ("--force-bootstrap",)):
        words = ("snapshot", "restore", archive, *force, "--yes", "--confirm-cluster", CLUSTER)
        done = at("node-1", *words)
        assert done.returncode == 9 and "node-2" in done.stderr, done.stderr
    cluster.start("node-1")
    cluster.wait_ready()
    assert jobs(cluster, "node-1") == ["b", "c", "later"]


@one_node
def test_undo_restore_returns_previous_state(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path, tmp_path: Path
) -> None:
    """A running node refuses the undo. The report's file name is validated in advance."""
    yes = ("--yes", "--confirm-cluster", CLUSTER)
    report = tmp_path / "restore.txt"
    cluster.stop()
    bad = at("node-1", "snapshot", "restore", archive, *yes, "--report", tmp_path / "report.pdf")
    assert bad.returncode == 2 and ".html, .json, .txt" in bad.stderr
    done = at("node-1", "snapshot", "restore", archive, *yes, "--report", report)
    assert done.returncode == 0, done.stderr
    assert report.read_text().startswith("restore of local\n\nverdict")
    again = at("node-1", "snapshot", "restore", archive, *yes, "--report", report)
    assert again.returncode == 2 and "the file already exists" in again.stderr
    cluster.start()
    cluster.wait_ready()
    assert jobs(cluster, "node-1") == ["a", "b", "c"]
    busy = at("node-1", "snapshot", "undo-restore", *yes)
    assert busy.returncode == 13 and "stop it first: " in busy.stderr
    cluster.stop()
    done = at("node-1", "snapshot", "undo-restore", *yes)
    assert done.returncode == 0, done.stderr
    assert "undone: cluster local\n" in done.stdout
    again = at("node-1", "snapshot", "undo-restore", *yes)
    assert again.returncode == 9 and "already undone" in again.stderr
    cluster.start()
    cluster.wait_ready()
    assert jobs(cluster, "node-1") == ["b", "c", "later"]


@one_node
def test_restore_changes_nothing_without_confirmation(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path
) -> None:
    cluster.stop()
    restore = ("snapshot", "restore", archive)
    for words, result in (
        ((), "--yes --confirm-cluster local"),
        (("--yes",), "--yes --confirm-cluster local"),
        (("--confirm-cluster", CLUSTER), "--yes --confirm-cluster local"),
    ):
        done = at("node-1", *restore, *words)
        assert done.returncode == 2 and result in done.stderr, done.stderr
    wrong = at("node-1", *restore, "--yes", "--confirm-cluster", "other")
    assert wrong.returncode == 9 and "other" in wrong.stderr
    pinned = at("node-1", *restore, "--expect-sha256", "0" * 64, "--dry-run")
    assert pinned.returncode == 9 and "sha256" in pinned.stderr
    plan = json.loads(at("node-1", *restore, "--dry-run", "-o", "json").stdout)
    assert plan["generation"] == 2 and plan["archive"] == str(archive)
    lost = {loss["kind"]: (loss["dropped"], loss["returned"]) for loss in plan["lost"]}
    lost.pop("metrics", None)  # The cluster records its own metrics every minute.
    assert lost == {"jobs": (1, 1)}
    cluster.start()
    cluster.wait_ready()
    assert cluster.status("node-1")["generation"] == 1
    assert jobs(cluster, "node-1") == ["b", "c", "later"]


@one_node
def test_terminal_shows_plan_and_prompts_for_cluster_name(
    cluster: LocalCluster, archive: Path
) -> None:
    cluster.stop()
    config = str(cluster.nodes["node-1"].config_file)
    words = ("snapshot", "restore", archive)
    code, screen = run_on_terminal(*words, typed="wrong", HEROCTL_CONFIG=config)
    assert code == 2 and "nothing was changed" in screen
    assert "restores     3 jobs" in screen and "jobs: 1 lost because not in the snapshot" in screen
    code, screen = run_on_terminal(*words, typed=CLUSTER, HEROCTL_CONFIG=config)
    assert code == 0 and "restored: cluster local\n" in screen, screen
    assert screen.count("jobs: 1 lost because not in the snapshot") == 1


@one_node
def test_snapshot_is_saved_from_stopped_data_directory(
    cluster: LocalCluster, at: Callable[..., Any], tmp_path: Path
) -> None:
    node = cluster.nodes["node-1"]
    held = heroctl(
        "snapshot", "save", tmp_path / "x", "--data-dir", node.data_dir,
        "--key-file", cluster.key_file,
    )  # fmt: skip
    assert held.returncode == 13 and not (tmp_path / "x").exists(), held.stderr
    cluster.kill()
    # A killed node may not have recorded that its last entries were committed.
    done = at("node-1", "snapshot", "save", tmp_path / "one", "--include-uncommitted")
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[1] == "included: 3 jobs, 1 secrets, 0 acl rules, 0 nodes"
    other = heroctl(
        "snapshot", "save", tmp_path / "two", "--data-dir", node.data_dir,
        HEROCTL_KEY_FILE=str(cluster.key_file),
    )  # fmt: skip
    assert other.returncode == 0, other.stderr
    for name in ("one", "two"):
        words = ("snapshot", "verify", tmp_path / name, "--key-file", cluster.key_file)
        assert heroctl(*words).returncode == 0
    no_key = heroctl("snapshot", "save", tmp_path / "y", "--data-dir", node.data_dir)
    assert no_key.returncode == 8 and not (tmp_path / "y").exists()
    nothing = heroctl("snapshot", "save", tmp_path / "z", "--data-dir", tmp_path / "none")
    assert nothing.returncode == 3


@one_node
def test_new_machine_restores_from_pipe_with_only_the_key(
    cluster: LocalCluster, archive: Path, tmp_path: Path
) -> None:
    cluster.stop()
    with ForkedCluster(tmp_path / "new", size=1, name=CLUSTER) as lone:
        lone.key_file.write_bytes(cluster.key_file.read_bytes())
        node = lone.nodes["node-1"]
        with archive.open("rb") as pipe:
            done = subprocess.run(
                [sys.executable, "-m", "heroctl_cli", "snapshot", "restore", "-", "--yes",
                 "--confirm-cluster", CLUSTER],
                stdin=pipe, capture_output=True, text=True, check=False, timeout=WAIT_S,
                env=make_environment(HEROCTL_CONFIG=str(node.config_file)),
            )  # fmt: skip
        assert done.returncode == 0, done.stderr
        lone.start()
        lone.wait_ready()
        assert jobs(lone, "node-1") == ["a", "b", "c"]
        with node.client() as client:
            assert client.get("/v1/secrets/s").body["value"] == "hunter2"


@one_node
def test_online_restore_accepts_archive_with_another_key(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path, tmp_path: Path
) -> None:
    """The node receives only the archive's file key, never the other backup key."""
    other = tmp_path / "other.key"
    heroctl("key", "generate", other)
    keys = ("--key-file", other, "--key-file", cluster.key_file)
    assert at("node-1", "snapshot", "rewrap", archive, *keys).returncode == 0
    words = ("snapshot", "restore", archive, "--online", "--yes", "--confirm-cluster", CLUSTER)
    refused = at("node-1", *words)
    assert refused.returncode == 8
    assert f"error: {archive} needs key " in refused.stderr and "--key-file FILE" in refused.stderr
    done = at("node-1", *words, "--key-file", other)
    assert done.returncode == 0, done.stderr


@one_node
def test_bad_archive_changes_nothing(
    cluster: LocalCluster, at: Callable[..., Any], archive: Path, tmp_path: Path
) -> None:
    cluster.stop()
    content = archive.read_bytes()
    flipped = bytearray(content)
    flipped[len(content) // 2] ^= 1
    words = ("--yes", "--confirm-cluster", CLUSTER)
    for name, data in (("cut", content[:-600]), ("flip", bytes(flipped)), ("text", b"hello")):
        (tmp_path / name).write_bytes(data)
        done = at("node-1", "snapshot", "restore", tmp_path / name, *words)
        assert done.returncode == 7 and str(tmp_path / name) in done.stderr, done.stderr
    other = tmp_path / "other.key"
    heroctl("key", "generate", other)
    wrong = at("node-1", "snapshot", "restore", archive, *words, "--key-file", other)
    assert wrong.returncode == 8, wrong.stderr
    missing = at("node-1", "snapshot", "restore", tmp_path / "none", *words)
    assert missing.returncode == 2 and "none: no such file" in missing.stderr
    cluster.start()
    cluster.wait_ready()
    assert jobs(cluster, "node-1") == ["b", "c", "later"]
