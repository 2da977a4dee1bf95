"""The other defects of stock pysyncobj: rows 21 to 30 of docs/internals/pysyncobj.md.

If a test fails with a new version, read its row and decide whether the workaround can be removed.
"""

from __future__ import annotations

import os
import pickle
import socket
import struct
import subprocess
import sys
import threading
import time
import zlib
from pathlib import Path
from typing import Any

import pytest
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.config import FAIL_REASON
from pysyncobj.node import Node

from heroctl_core.base.local_ports import find_free_ports
from tests.harness.raft.stock_pysyncobj import (
    FIRST,
    MEMBERSHIP,
    Bench,
    Disk,
    Recorder,
    append_entries,
    command,
    dump_at,
    entries,
    led_cluster,
    patch,
    snapshot_parts,
)

DEADLINE_S = 20.0


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    """Return a bench with its clock at zero."""
    created = Bench()
    patch(monkeypatch, created)
    return created


def test_row_21_promoted_learner_breaks_every_tick(bench: Bench) -> None:
    """Closing the learner's connection deletes the new voter's match index."""
    leader = bench.start("A")
    leader.tick()
    bench.campaign(leader)
    leader.core._SyncObj__onReadonlyNodeConnected(Node("L"))
    leader.core.addNodeToCluster(Node("L"))
    leader.tick()
    assert leader.others == {"L"}
    leader.core._SyncObj__onReadonlyNodeDisconnected(Node("L"))
    leader.connect("L")
    for _ in range(3):
        with pytest.raises(KeyError):
            leader.tick()


def test_row_21_learner_without_peers_elects_itself(bench: Bench) -> None:
    joiner = bench.start("L")
    bench.campaign(joiner)
    assert joiner.leads


def test_row_22_removed_node_deposes_the_leader(bench: Bench) -> None:
    """The leader stops replicating before that node learns of its removal."""
    nodes = led_cluster(bench)
    nodes["A"].core.removeNodeFromCluster(Node("C"))
    nodes["A"].tick()
    nodes["A"].take("C")  # A late response would raise KeyError on the leader.
    nodes["C"].take()
    bench.run(nodes, 50)
    assert nodes["A"].others == {"B"}
    assert all(content[:1] != MEMBERSHIP for content, _, _ in nodes["C"].log)
    bench.campaign(nodes["C"])
    bench.run(nodes, 2)
    assert nodes["A"].term == nodes["C"].term == 2
    assert not nodes["A"].leads


def test_row_23_unknown_candidate_is_disconnected() -> None:
    (port,) = find_free_ports(1)
    voter = SyncObj(f"127.0.0.1:{port}", [], SyncObjConf(autoTick=False))
    voter.doTick(0)
    content = zlib.compress(pickle.dumps("127.0.0.1:9"))
    with socket.create_connection(("127.0.0.1", port)) as candidate:
        candidate.setblocking(False)
        hung_up = False
        end_s = time.monotonic() + DEADLINE_S
        while not hung_up and time.monotonic() < end_s:
            voter.doTick(0.01)
            try:
                candidate.send(struct.pack("i", len(content)) + content)
                hung_up = candidate.recv(1) == b""
            except BlockingIOError:
                continue
            except (ConnectionResetError, BrokenPipeError):
                hung_up = True
    voter.destroy()
    voter.doTick(0)
    assert hung_up


def test_row_24_leadership_transfer_never_succeeds_under_load(bench: Bench) -> None:
    """The target would need an entry that was appended just before."""
    nodes = led_cluster(bench)
    results: list[int] = []
    for number in range(30):
        nodes["A"].propose(str(number))
        bench.run(nodes, 1)
        nodes["A"].core.transferLeadership(callback=lambda _, error: results.append(error))
    assert results == [FAIL_REASON.REQUEST_DENIED] * 30


def test_row_25_pending_writes_never_end_after_a_snapshot(bench: Bench, tmp_path: Path) -> None:
    leader = bench.leader("A", "BC", dump=tmp_path / "dump")
    for number in range(5):
        leader.propose(str(number))
    leader.tick()
    leader.receive("B", *snapshot_parts(2, dump_at(50, 2, "ABC"), commit=50))
    for _ in range(20):
        bench.now += 0.1
        leader.receive("B", append_entries(2, previous=(50, 2), commit=50))
        leader.tick()
    assert (leader.leads, leader.core.raftLastApplied) == (False, 50)
    assert leader.outcomes == []


class Slow(Recorder):
    """A core that takes 10 ms of bench time per command."""

    bench: Bench

    def _SyncObj__doApplyCommand(self, content: bytes) -> Any:
        self.bench.now += 0.01
        return super()._SyncObj__doApplyCommand(content)


def test_row_26_backlog_is_applied_in_one_tick(bench: Bench) -> None:
    """Ten seconds without a heartbeat would let the other nodes elect a new leader."""
    Slow.bench = bench
    log = [FIRST, *entries(2, 1001)]
    node = bench.start("A", "BC", Disk(log, term=1, commit=1001), kind=Slow)
    node.tick()
    assert len(node.applied) == 1000
    assert bench.now > 9


def test_row_26_in_flight_entries_are_unbounded(bench: Bench) -> None:
    leader = bench.leader("A", "BC")
    for _ in range(200):
        leader.propose("x" * 10_000)
    bench.now += 1
    leader.tick()
    bench.now += 1
    leader.tick()
    sent = leader.take("B", "append_entries")
    assert sum(len(message["entries"]) for message in sent) == 200


@pytest.mark.process
def test_row_27_member_order_depends_on_the_hash_seed() -> None:
    """This would make simulations unrepeatable."""
    code = "from pysyncobj.node import Node; print([n.id for n in {Node(x) for x in 'ABCDEFGH'}])"
    orders = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": str(seed)},
            capture_output=True,
            check=True,
        ).stdout
        for seed in (1, 2, 3)
    }
    assert len(orders) > 1


def test_row_28_isolated_leader_stays_leader(bench: Bench) -> None:
    """It stays for 30 seconds, and responses from an earlier term extend that."""
    leader = bench.leader("A", "BC")
    bench.now += 29
    leader.tick()
    assert leader.leads
    late = {"type": "next_node_idx", "next_node_idx": 2, "success": True, "reset": False}
    leader.receive("B", late)  # The response has no term.
    bench.now += 29
    leader.tick()
    assert leader.leads


class Defective(Recorder):
    """A core that fails to apply any command and stops its thread after three ticks."""

    ticks = 0

    def _onTick(self, timeToWait: float = 0.0) -> None:
        self.ticks += 1
        if self.ticks == 3:
            self._SyncObj__destroying = True
        super()._onTick(timeToWait)

    def _SyncObj__doApplyCommand(self, content: bytes) -> Any:
        raise ZeroDivisionError


def test_row_29_exception_is_logged_and_the_tick_retried(bench: Bench) -> None:
    """The node keeps running but applies nothing, and its callers wait forever."""
    leader = bench.leader("A", "BC", kind=Defective)
    leader.propose("x")
    leader.tick()
    response = {"type": "next_node_idx", "next_node_idx": 4, "success": True, "reset": False}
    leader.receive("B", response)
    leader.core.ticks = 0
    leader.core._SyncObj__initialised = threading.Event()
    leader.core._SyncObj__mainThread = threading.current_thread()
    leader.core._autoTickThread()
    assert leader.core.ticks == 3
    assert (leader.leads, leader.commit, leader.core.raftLastApplied) == (True, 3, 1)
    assert leader.outcomes == []


def test_row_29_entry_spanning_two_batches_cannot_be_received(bench: Bench) -> None:
    """Its parts are counted by the content's length, but a longer pickle is sent."""
    leader = bench.leader("A", "BC", appendEntriesBatchSizeBytes=1000)
    follower = bench.start("B", "AC")
    leader.propose("x" * 1999)
    leader.tick()
    bench.now += 1
    leader.tick()
    parts = [m for m in leader.take("B", "append_entries") if "transmission" in m]
    assert [part["transmission"] for part in parts] == ["start", "finish", "finish"]
    with pytest.raises(EOFError):
        follower.receive("A", append_entries(1, [(b"\x01", 2, 1)], previous=(1, 0)), *parts)


class Touch:
    """An object that creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, tuple[Path]]:
        return Path.touch, (self.path,)


def test_row_30_message_can_execute_code(bench: Bench, tmp_path: Path) -> None:
    """Membership entries are unpickled on arrival, so anyone who reaches the port can run code."""
    follower = bench.start("B", "AC")
    marker = tmp_path / "made by the sender"
    content = MEMBERSHIP + pickle.dumps(["add", "D", Touch(marker)])
    with pytest.raises(Exception, match="NoneType"):
        follower.receive("A", append_entries(1, [(content, 2, 1)], previous=(1, 0)))
    assert marker.exists()


def test_row_30_any_readonly_connection_receives_the_log(bench: Bench) -> None:
    leader = bench.leader("A", "BC")
    leader.core._SyncObj__onReadonlyNodeConnected(Node("whoever"))
    leader.propose("a secret")
    leader.tick()
    bench.now += 1
    leader.tick()
    got = [entry for m in leader.take("whoever", "append_entries") for entry in m["entries"]]
    assert command("a secret") in [content for content, _, _ in got]
