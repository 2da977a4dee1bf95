"""SIGKILL to nodes while a restore into their running cluster is under way: it ends whole or not at
all, and another one can follow."""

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
from test_cli_server import WAIT_S, environment, heroctl

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core.backup.save import write_view
from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import CommandRejected, NotApplied, RecoveryError
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.machine import StateMachine
from tests.harness.forked import ForkedCluster

ROWS = 60_000  # to be sent for a second: long enough to lose a node meanwhile
CLUSTER_ID = "0" * 32


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with ForkedCluster(tmp_path_factory.mktemp("cluster")) as nodes:
        nodes.start()
        nodes.wait_for_all_voters()
        yield nodes


def archive_of(cluster: LocalCluster, count: int) -> Path:
    """So many jobs of another cluster."""
    stamp = {"created_ms": 1, "created_revision": 1, "modified_ms": 1, "revision": 1, "version": 1}
    fields = {**stamp, "labels": {}, "spec": pack_canonical({"v": f"{count:0400}"})}
    row, machine = pack(dict(sorted(fields.items()))), StateMachine()
    rows = (("jobs", f"job-{number}", row) for number in range(count))
    machine.load(rows, revision=count, epoch=1, time_ms=1)
    head = ManifestHeader(*("old", CLUSTER_ID, ((1, "0" * 16),), 1, count, 1, 1, 1, 1, "node"))
    path, key = cluster.directory / f"{count}.tar.gz", load_key_file(cluster.key_file)
    write_view(path, machine.view(), head, [key], None, cluster.directory, b"")
    return path


@pytest.fixture(scope="module")
def archive(cluster: LocalCluster) -> Path:
    return archive_of(cluster, ROWS)


def restore(cluster: LocalCluster, name: str, archive: Path) -> subprocess.Popen[str]:
    """`heroctl snapshot restore --online` by way of one node; it has sent some rows already, or
    has ended."""
    leader = cluster.wait_leader()
    before = cluster.status(leader)["last_index"]  # a follower may be behind an earlier restore
    words = ("snapshot", "restore", str(archive), "--online", "--yes")
    process = subprocess.Popen(
        [sys.executable, "-m", "heroctl_cli", *words, "--confirm-cluster", CLUSTER_ID],
        env=environment(HEROCTL_CONFIG=str(cluster.nodes[name].config_file)),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    cluster.wait(
        lambda: process.poll() is not None or sent(cluster, name, before), "some rows, or the end"
    )
    return process


def sent(cluster: LocalCluster, name: str, before: int) -> bool:
    return bool(cluster.status(name)["commit_index"] > before + 3)


def lose_leader(cluster: LocalCluster, sender: str) -> None:
    """There is a new term, maybe with the same leader, who is killed and comes back. One that sends
    the restore hands over, unless nobody is ready for it."""
    leader = cluster.wait(lambda: cluster.status(sender)["leader"], "a leader")
    if leader == sender:
        with cluster.nodes[sender].client() as client, suppress(NotApplied, RecoveryError):
            client.request("POST", "/v1/cluster/transfer-leader", body={})
        return
    term = cluster.status(sender)["term"]
    cluster.kill(leader)
    cluster.start(leader)
    cluster.wait(lambda: leads_since(cluster.status(sender), term), "the next leader")


def leads_since(status: dict[str, Any], term: int) -> bool:
    return status["leader"] is not None and status["term"] > term


def follower(cluster: LocalCluster) -> str:
    leader = cluster.wait_leader()
    return next(name for name in cluster.nodes if name != leader)


def rows(cluster: LocalCluster, name: str) -> int:
    return int(cluster.status(name)["rows"]["jobs"])


def found(cluster: LocalCluster) -> set[int]:
    return {rows(cluster, name) for name in cluster.nodes}


def again(cluster: LocalCluster, name: str, archive: Path) -> bool:
    with restore(cluster, name, archive) as process:
        process.communicate(timeout=WAIT_S)
    return process.returncode == 0


@pytest.mark.parametrize("lost", ["two leaders in a row", "the quorum"])
def test_nodes_are_lost_meanwhile(cluster: LocalCluster, archive: Path, lost: str) -> None:
    """All rows of the archive on every node, or, with an error, the old ones; where the outcome is
    unknown, the same on all. Then the same command succeeds."""
    sender = follower(cluster)
    others = [name for name in cluster.nodes if name != sender]
    with cluster.nodes[sender].client() as client:
        client.request("PUT", "/v1/jobs/mine", body={"spec": {}})
    before = rows(cluster, sender)
    with restore(cluster, sender, archive) as process:
        if lost == "the quorum":
            cluster.kill(*others)
        else:
            lose_leader(cluster, sender)
            lose_leader(cluster, sender)
        said = process.communicate(timeout=WAIT_S)[0]
    cluster.start(*others)
    cluster.wait_for_all_voters()
    allowed = {0: {ROWS}, 4: {before}, 15: {ROWS, before}}[process.returncode]
    cluster.wait(lambda: found(cluster) in [{n} for n in allowed], f"{allowed} jobs after {said}")
    assert again(cluster, sender, archive)


def is_told(cluster: LocalCluster, archive: Path, small: Path) -> bool:
    """Whether a restore hears of the rows of a node that was killed. On a busy machine they may be
    in place, or given up, before it begins; it then has to succeed."""
    cluster.start()
    cluster.wait_for_all_voters()
    sender = follower(cluster)
    other = next(name for name in cluster.nodes if name != sender)
    with restore(cluster, sender, archive) as process:
        cluster.kill(sender)
        assert process.wait(WAIT_S) != 0
    # Not by the command line, whose start may take as long as rows without a sender are kept.
    query, size = {"confirm_cluster": CLUSTER_ID}, small.stat().st_size
    with cluster.nodes[other].client() as client, small.open("rb") as source:
        try:
            client.upload("/v1/snapshot", query, source, size)
        except CommandRejected as error:
            assert error.reason == "conflict"
            assert f"{sender} is sending it" in (error.hint or ""), error
        else:
            return False
    cluster.wait(lambda: again(cluster, other, archive), "room for another restore")
    return True


def test_the_node_that_sends_it_is_killed(cluster: LocalCluster, archive: Path) -> None:
    """The next restore is told whose rows are in the way and until when, and has not to wait a
    minute for it."""
    small = archive_of(cluster, 1)
    assert any(is_told(cluster, archive, small) for _ in range(3))


def test_two_operators_at_once(cluster: LocalCluster, archive: Path) -> None:
    """Each with another archive, by way of another node. Who is refused hears of the other one, and
    the state is that of one who was done, in everything."""
    cluster.start()  # whoever an earlier test killed
    cluster.wait_for_all_voters()
    archives = {ROWS: archive, ROWS // 2: archive_of(cluster, ROWS // 2)}
    with (
        restore(cluster, "node-1", archives[ROWS]) as one,
        restore(cluster, "node-2", archives[ROWS // 2]) as two,
    ):
        runs = {ROWS: one, ROWS // 2: two}
        said = {count: process.communicate(timeout=WAIT_S)[0] for count, process in runs.items()}
    codes = {count: process.returncode for count, process in runs.items()}
    done = {count for count, code in codes.items() if code == 0}  # both, had one ended before
    overtaken = "another restore into this cluster|was restored by .*, after this restore began"
    refusals = {4: "was interrupted before anything was changed", 14: overtaken}
    for count in archives.keys() - done:
        assert re.search(refusals[codes[count]], said[count]), said
    assert done
    cluster.wait(lambda: found(cluster) in [{n} for n in done], f"{done} jobs on every node")
    (count,) = found(cluster)
    config = str(cluster.nodes["node-3"].config_file)
    words = ("snapshot", "diff", archives[count], "live", "-o", "json")
    diff = heroctl(*words, HEROCTL_CONFIG=config)
    assert set(json.loads(diff.stdout)["counts"]) <= {"metrics"}, diff
