"""Node failures during an online restore: it is atomic, and can be repeated."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.backup.runs.save import write_view
from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import CommandRejected, NotApplied, RecoveryError
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.machine import StateMachine
from tests.harness.cli.subprocesses import WAIT_S, heroctl, make_environment
from tests.harness.forked import ForkedCluster

ROWS = 60_000  # Sending these takes a second, long enough to lose a node.
CLUSTER_ID = "0" * 32


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with ForkedCluster(tmp_path_factory.mktemp("cluster")) as nodes:
        nodes.start()
        nodes.wait_for_all_voters()
        yield nodes


def build_archive(cluster: LocalCluster, count: int) -> Path:
    """Write an archive of another cluster with `count` jobs."""
    stamp = {"created_ms": 1, "created_revision": 1, "modified_ms": 1, "revision": 1, "version": 1}
    fields = {**stamp, "labels": {}, "spec": pack_canonical({"v": f"{count:0400}"})}
    row = pack(dict(sorted(fields.items())))
    machine = StateMachine()
    count_jobs = (("jobs", f"job-{number}", row) for number in range(count))
    machine.load(count_jobs, revision=count, epoch=1, time_ms=1)
    head = ManifestHeader(*("old", CLUSTER_ID, ((1, "0" * 16),), 1, count, 1, 1, 1, 1, "node"))
    path = cluster.directory / f"{count}.tar.gz"
    key = load_key_file(cluster.key_file)
    write_view(path, machine.view(), head, [key], None, cluster.directory, b"")
    return path


@pytest.fixture
def archive(cluster: LocalCluster) -> Path:
    return build_archive(cluster, ROWS)


def start_restore(cluster: LocalCluster, name: str, archive: Path) -> subprocess.Popen[str]:
    """Start an online restore through a node, and wait until it has sent rows or exited."""
    leader = cluster.wait_leader()
    # A follower may still lag after an earlier restore.
    before = cluster.status(leader)["last_index"]
    arguments = ("snapshot", "restore", str(archive), "--online", "--yes")
    process = subprocess.Popen(
        [sys.executable, "-m", "heroctl_cli", *arguments, "--confirm-cluster", CLUSTER_ID],
        env=make_environment(HEROCTL_CONFIG=str(cluster.nodes[name].config_file)),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    cluster.wait(
        lambda: process.poll() is not None or has_sent_rows(cluster, name, before),
        "some rows, or the end",
    )
    return process


def has_sent_rows(cluster: LocalCluster, name: str, before: int) -> bool:
    return bool(cluster.status(name)["commit_index"] > before + 3)


def lose_leader(cluster: LocalCluster, sender: str) -> None:
    """Force a new term by restarting the leader, or by a transfer if it is the sender."""
    leader = cluster.wait(lambda: cluster.status(sender)["leader"], "a leader")
    if leader == sender:
        with cluster.nodes[sender].client() as client, suppress(NotApplied, RecoveryError):
            client.request("POST", "/v1/cluster/transfer-leader", body={})
        return
    term = cluster.status(sender)["term"]
    cluster.kill(leader)
    cluster.start(leader)
    cluster.wait(lambda: has_leader_after_term(cluster.status(sender), term), "the next leader")


def has_leader_after_term(status: dict[str, Any], term: int) -> bool:
    return status["leader"] is not None and status["term"] > term


def pick_follower(cluster: LocalCluster) -> str:
    leader = cluster.wait_leader()
    return next(name for name in cluster.nodes if name != leader)


def count_jobs(cluster: LocalCluster, name: str) -> int:
    return int(cluster.status(name)["rows"]["jobs"])


def collect_job_counts(cluster: LocalCluster) -> set[int]:
    return {count_jobs(cluster, name) for name in cluster.nodes}


def try_restore(cluster: LocalCluster, name: str, archive: Path) -> bool:
    with start_restore(cluster, name, archive) as process:
        process.communicate(timeout=WAIT_S)
    return process.returncode == 0


@pytest.mark.parametrize("lost", ["two leaders in a row", "the quorum"])
def test_online_restore_is_atomic_when_nodes_are_lost(
    cluster: LocalCluster, archive: Path, lost: str
) -> None:
    sender = pick_follower(cluster)
    others = [name for name in cluster.nodes if name != sender]
    with cluster.nodes[sender].client() as client:
        client.request("PUT", "/v1/jobs/mine", body={"spec": {}})
    before = count_jobs(cluster, sender)
    with start_restore(cluster, sender, archive) as process:
        if lost == "the quorum":
            cluster.kill(*others)
        else:
            lose_leader(cluster, sender)
            lose_leader(cluster, sender)
        result = process.communicate(timeout=WAIT_S)[0]
    cluster.start(*others)
    cluster.wait_for_all_voters()
    allowed = {0: {ROWS}, 4: {before}, 15: {ROWS, before}}[process.returncode]
    cluster.wait(
        lambda: collect_job_counts(cluster) in [{n} for n in allowed],
        f"{allowed} jobs after {result}",
    )
    assert try_restore(cluster, sender, archive)


def reports_abandoned_restore(cluster: LocalCluster, archive: Path, small: Path) -> bool:
    """Check whether a restore is refused because of a killed sender's staged rows.

    On a busy machine, the first restore may already be done or aborted; the second must then
    succeed.
    """
    cluster.start()
    cluster.wait_for_all_voters()
    sender = pick_follower(cluster)
    other = next(name for name in cluster.nodes if name != sender)
    with start_restore(cluster, sender, archive) as process:
        cluster.kill(sender)
        assert process.wait(WAIT_S) != 0
    # Avoid the CLI, whose startup may take as long as abandoned rows are kept.
    query = {"confirm_cluster": CLUSTER_ID}
    size = small.stat().st_size
    with cluster.nodes[other].client() as client, small.open("rb") as source:
        try:
            client.upload("/v1/snapshot", query, source, size)
        except CommandRejected as error:
            assert error.reason == "conflict"
            assert f"{sender} is sending it" in (error.hint or ""), error
        else:
            return False
    cluster.wait(lambda: try_restore(cluster, other, archive), "room for another restore")
    return True


@pytest.mark.long
def test_restore_of_killed_sender_is_reported_and_expires(
    cluster: LocalCluster, archive: Path
) -> None:
    small = build_archive(cluster, 1)
    assert any(reports_abandoned_restore(cluster, archive, small) for _ in range(3))


def test_one_of_two_concurrent_online_restores_wins(cluster: LocalCluster, archive: Path) -> None:
    archives = {ROWS: archive, ROWS // 2: build_archive(cluster, ROWS // 2)}
    with (
        start_restore(cluster, "node-1", archives[ROWS]) as one,
        start_restore(cluster, "node-2", archives[ROWS // 2]) as two,
    ):
        runs = {ROWS: one, ROWS // 2: two}
        result = {count: process.communicate(timeout=WAIT_S)[0] for count, process in runs.items()}
    codes = {count: process.returncode for count, process in runs.items()}
    # Both succeed if they do not overlap.
    done = {count for count, code in codes.items() if code == 0}
    overtaken = "another restore into this cluster|was restored by .*, after this restore began"
    refusals = {4: "was interrupted before anything was changed", 14: overtaken}
    for count in archives.keys() - done:
        assert re.search(refusals[codes[count]], result[count]), result
    assert done
    cluster.wait(
        lambda: collect_job_counts(cluster) in [{n} for n in done], f"{done} jobs on every node"
    )
    (count,) = collect_job_counts(cluster)
    config = str(cluster.nodes["node-3"].config_file)
    arguments = ("snapshot", "diff", archives[count], "live", "-o", "json")
    diff = heroctl(*arguments, HEROCTL_CONFIG=config)
    assert set(json.loads(diff.stdout)["counts"]) <= {"metrics"}, diff
