"""The private pysyncobj names that raft/consensus/pysyncobj_adapter.py overrides, sets and reads.

Setting a renamed attribute would not fail: Python would create it, and the core would keep using
its own. These tests therefore show that each override is called and each assigned value has an
effect.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from hashlib import sha256
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
import pytest
from pysyncobj import SyncObj
from pysyncobj.node import Node

from heroctl_core.raft.consensus import pysyncobj_adapter
from tests.harness.raft.stock_pysyncobj import (
    FAR_AWAY,
    FIRST,
    FOLLOWER,
    LEADER,
    NOOP,
    Bench,
    Disk,
    Recorder,
    append_entries,
    command,
    patch,
)

OVERRIDDEN = (
    "_SyncObj__applyLogEntries",
    "_SyncObj__generateRaftTimeout",
    "_SyncObj__getCurrentLogIndex",
    "_SyncObj__onBecomeLeader",
    "_SyncObj__sendAppendEntries",
    "_SyncObj__tryLogCompaction",
    "_checkCommandsToApply",
)
USED = sorted(
    set(re.findall(r"_SyncObj__\w+", Path(pysyncobj_adapter.__file__).read_text("utf-8")))
)


# These are the files that raft/consensus/pysyncobj_adapter.py drives or subclasses. If a digest
# changes, review the changes, especially in the OVERRIDDEN methods, `_onTick` and
# `__onMessageReceived`, and then update it.
REVIEWED_DIGESTS = {
    "syncobj.py": "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4",
    "node.py": "e4a3f027cd8291f558334bb9c977e952f6b6989e7e1fa1588d3005ef0b990e2c",
    "journal.py": "9cf1eaf6acc704581a4cf7d3de330a404403913107adc91c929778b7e3f35edf",
    "transport.py": "0c9d89f9c4781ec9772df8011d7975a1a4a1a5f541357e12eae85a813e92b50b",
}


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    """Return a bench with its clock at zero."""
    created = Bench()
    patch(monkeypatch, created)
    return created


@pytest.mark.parametrize("name", REVIEWED_DIGESTS)
def test_pysyncobj_source_matches_the_reviewed_digest(name: str) -> None:
    """A distribution may patch the source without changing the version number."""
    content = Path(pysyncobj.syncobj.__file__).with_name(name).read_bytes()
    assert sha256(content).hexdigest() == REVIEWED_DIGESTS[name]


def make_counting_core(calls: Counter[str]) -> type[SyncObj]:
    """Return a stock core class that counts the calls of the overridden methods."""

    def wrap_method(name: str) -> Any:
        original = getattr(Recorder, name)

        def method(self: SyncObj, *arguments: Any) -> Any:
            calls[name] += 1
            return original(self, *arguments)

        return method

    return type("Counting", (Recorder,), {name: wrap_method(name) for name in OVERRIDDEN})


@pytest.mark.parametrize("name", OVERRIDDEN)
def test_overridden_method_is_called(bench: Bench, name: str) -> None:
    calls: Counter[str] = Counter()
    leader = bench.leader("A", "BC", kind=make_counting_core(calls))
    response = {"type": "next_node_idx", "next_node_idx": 3, "success": True, "reset": False}
    leader.receive("B", response)
    leader.tick()
    leader.propose("x")
    leader.core.addNodeToCluster(Node("D"))
    leader.tick()
    assert calls[name] > 0


def test_adapter_overrides_only_the_listed_methods() -> None:
    overrides = {name for name in vars(pysyncobj_adapter.RaftCore) if hasattr(SyncObj, name)}
    assert {name for name in overrides if not name.endswith("__")} == set(OVERRIDDEN)


@pytest.mark.parametrize("name", USED)
def test_private_name_used_by_the_adapter_exists(bench: Bench, name: str) -> None:
    assert hasattr(bench.start("A", "BC").core, name)


def test_scan_for_private_names_is_not_empty() -> None:
    assert "_SyncObj__raftLog" in USED


def test_assigned_election_deadline_takes_effect(bench: Bench) -> None:
    node = bench.start("A", "BC")
    node.core._SyncObj__raftElectionDeadline = math.inf
    bench.now = FAR_AWAY
    node.tick()
    assert node.take() == []
    node.core._SyncObj__raftElectionDeadline = 0.0
    node.tick()
    assert [m["type"] for m in node.take()] == ["request_vote", "request_vote"]


def test_election_deadline_comes_only_from_the_timeout_method(bench: Bench) -> None:

    class NeverTimesOut(Recorder):
        def _SyncObj__generateRaftTimeout(self) -> float:
            return math.inf

    node = bench.start("A", "BC", kind=NeverTimesOut)
    assert node.core._SyncObj__raftElectionDeadline == math.inf
    node.receive("B", append_entries(1, previous=(1, 0)))
    assert node.core._SyncObj__raftElectionDeadline == math.inf
    bench.campaign(node)
    assert node.core._SyncObj__raftElectionDeadline == math.inf


def test_assigned_journal_takes_effect(bench: Bench) -> None:
    node = bench.start("A", "BC")
    node.core._SyncObj__raftLog = Disk([FIRST, (NOOP, 2, 5)], term=5)
    request = {"type": "request_vote", "term": 6, "last_log_term": 4, "last_log_index": 9}
    node.receive("B", request)
    assert node.take() == []


def test_assigned_term_and_vote_take_effect_and_are_stored(bench: Bench) -> None:
    node = bench.start("A", "BC")
    node.core._SyncObj__raftCurrentTerm = 7
    node.core._SyncObj__votedForNodeId = "C"
    request = {"type": "request_vote", "term": 7, "last_log_term": 0, "last_log_index": 1}
    node.receive("B", request)
    assert node.take() == []
    node.receive("B", request | {"term": 8})
    assert (node.disk.term, node.disk.vote) == (8, "B")


def test_assigned_heartbeat_time_takes_effect(bench: Bench) -> None:
    leader = bench.leader("A", "BC", appendEntriesUseBatch=True)
    leader.core._SyncObj__newAppendEntriesTime = math.inf
    bench.now += 10
    leader.tick()
    assert leader.take(kind="append_entries") == []
    leader.core._SyncObj__newAppendEntriesTime = 0.0
    leader.tick()
    assert len(leader.take(kind="append_entries")) == 2


def test_true_from_apply_log_entries_triggers_a_heartbeat(bench: Bench) -> None:

    class Eager(Recorder):
        def _SyncObj__applyLogEntries(self) -> bool:
            return True

    leader = bench.leader("A", "BC", kind=Eager)
    leader.core._SyncObj__newAppendEntriesTime = math.inf
    leader.tick()
    assert len(leader.take(kind="append_entries")) == 2


def test_commit_rule_uses_assigned_members_and_match_indexes(bench: Bench) -> None:
    leader = bench.leader("A", "BC")
    fourth = Node("D")
    fifth = Node("E")
    leader.core._SyncObj__otherNodes = {Node("B"), Node("C"), fourth, fifth}
    for node in (fourth, fifth):
        leader.core._SyncObj__raftMatchIndex[node] = 0
        leader.core._SyncObj__raftNextIndex[node] = 3
        leader.core._SyncObj__lastResponseTime[node] = math.inf
    leader.core._SyncObj__raftMatchIndex[Node("B")] = 2
    leader.tick()
    assert leader.commit == 1  # Only two of five nodes have the entry.
    leader.core._SyncObj__raftMatchIndex[fourth] = 2
    leader.tick()
    assert leader.commit == leader.disk.commit == 2


def test_infinite_response_time_disables_the_leader_fallback(bench: Bench) -> None:
    leader = bench.leader("A", "BC")
    for name in "BC":
        leader.core._SyncObj__lastResponseTime[Node(name)] = math.inf
    bench.now += FAR_AWAY
    leader.tick()
    assert leader.leads
    for name in "BC":
        leader.core._SyncObj__lastResponseTime[Node(name)] = 0.0
    leader.tick()
    assert not leader.leads


def test_readonly_members_get_entries_but_do_not_count(bench: Bench) -> None:
    leader = bench.leader("A", "BC")
    learner = Node("L")
    leader.core._SyncObj__readonlyNodes = {learner}
    leader.core._SyncObj__raftNextIndex[learner] = 3
    leader.core._SyncObj__raftMatchIndex[learner] = 2
    leader.connect("L")
    bench.now += 1
    leader.tick()
    assert len(leader.take("L", "append_entries")) == 1
    assert leader.commit == 1


def test_assigned_follower_state_demotes_a_leader(bench: Bench) -> None:
    leader = bench.leader("A", "BC")
    assert leader.core._SyncObj__raftState == LEADER
    leader.core._SyncObj__raftState = FOLLOWER
    leader.core._SyncObj__raftLeader = None
    leader.stay_follower()
    bench.now += 1
    leader.tick()
    assert leader.take() == []
    assert leader.core._getLeader() is None


def test_assigned_applied_and_commit_indexes_take_effect(bench: Bench) -> None:
    log = [FIRST, *((command(str(index)), index, 1) for index in range(2, 9))]
    node = bench.start("A", "BC", Disk(log, term=1))
    node.core._SyncObj__raftLastApplied = 4
    node.core._SyncObj__raftCommitIndex = 6
    node.tick()
    assert node.applied == [b"5", b"6"]


def test_noop_index_is_the_new_leaders_first_entry(bench: Bench) -> None:
    leader = bench.leader("A", "BC", Disk([FIRST, (command("a"), 2, 1)], term=1))
    assert leader.core._SyncObj__noopIDx == 3
    assert leader.log[2] == (NOOP, 3, 2)


def test_node_without_connections_does_not_campaign(bench: Bench) -> None:
    node = bench.start("A", "BC")
    for name in "BC":
        node.core._SyncObj__onNodeDisconnected(Node(name))
    bench.campaign(node)
    assert node.term == 0
    node.connect("B")
    bench.campaign(node)
    assert node.term == 1


def test_synthetic_vote_request_makes_a_leader_step_down(bench: Bench) -> None:
    """With an impossibly old log, the request raises the term but gets no vote."""
    leader = bench.leader("A", "BC")
    request = {"type": "request_vote", "term": 9, "last_log_term": -1, "last_log_index": 0}
    leader.receive("X", request)
    assert (leader.term, leader.leads, leader.disk.vote, leader.take()) == (9, False, None, [])


@pytest.mark.parametrize("name", ["createJournal", "createPoller", "monotonicTime"])
def test_bench_patches_the_names_that_the_core_calls(bench: Bench, name: str) -> None:
    assert getattr(pysyncobj.syncobj, name).__module__ == "tests.harness.raft.stock_pysyncobj"
    node = bench.start("A")
    assert node.core._SyncObj__raftLog is node.disk
    assert node.core._SyncObj__startTime == bench.now


def test_election_timeout_is_drawn_from_the_modules_random(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:

    class Highest:
        @staticmethod
        def random() -> float:
            return 1.0

    monkeypatch.setattr(pysyncobj.syncobj, "random", Highest)
    node = bench.start("A", "BC", raftMinTimeout=0.5, raftMaxTimeout=1.25)
    assert node.core._SyncObj__raftElectionDeadline == 1.25
