"""Tests for log replication, acknowledgements and frame validation."""

from __future__ import annotations

import math
from typing import Any

import pytest

from heroctl_core.raft.consensus import replication
from heroctl_core.raft.consensus.leadership import COMMIT_WAIT_S
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, entries, members


def take_append_entries(bench: RaftBench, target: str) -> list[list[Any]]:
    """Clear the sent frames and return the AppendEntries among them for `target`."""
    frames = [sent.frame for sent in bench.sent if sent.target == target and sent.frame[0] == "ae"]
    bench.sent.clear()
    return frames


def test_entry_is_sent_before_the_leader_syncs_it() -> None:
    """But the leader's own copy counts only afterwards (docs/internals/raft.md, "Event loop")."""
    bench = RaftBench()
    leader = bench.start_cluster()
    synced: list[int] = []
    send = leader.send

    def watched(target: str, frame: list[object]) -> None:
        synced.append(leader.log.synced_index)
        send(target, frame)

    leader.replication._send = watched
    bench.write("a", 1)
    bench.run_iteration("a")
    last = leader.log.entries[-1][1]
    assert synced[0] == last - 1
    assert leader.log.synced_index == last


def test_lagging_follower_is_probed_before_it_gets_entries() -> None:
    bench = RaftBench()
    bench.start_cluster()
    for number in range(5):
        bench.write("a", number)
        bench.run(0.03, cut="c")
    bench.nodes["a"].set_connected("c", connected=False)
    bench.nodes["a"].set_connected("c", connected=True)
    bench.sent.clear()
    bench.clock.advance(0.2)
    bench.run_iteration("a")
    assert all(frame[5] == [] for frame in take_append_entries(bench, "c"))
    bench.run(0.3)
    assert bench.list_log_positions("c") == bench.list_log_positions("a")


def test_follower_window_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replication, "WINDOW_MESSAGES", 3)
    bench = RaftBench()
    bench.start_cluster()
    bench.sent.clear()
    with_entries = 0
    for number in range(10):
        bench.write("a", number)
        bench.clock.advance(COMMIT_WAIT_S)
        bench.run_iteration("a")
        with_entries += sum(bool(frame[5]) for frame in take_append_entries(bench, "b"))
    assert with_entries == 3


def answer(bench: RaftBench, next_index: int, *, seq: int | None = None, success: bool) -> None:
    """Deliver a response from b to the leader a."""
    node = bench.nodes["a"]
    seq = node.replication.seq if seq is None else seq
    bench.receive("a", "b", ["next", node.core.term, seq, next_index, success])


def test_acknowledgement_beyond_the_log_disconnects_the_peer() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    last = leader.log.entries[-1][1]
    answer(bench, last + 1, success=True)
    with pytest.raises(ConnectionError, match="beyond the leader's log"):
        answer(bench, last + 2, success=True)


def test_response_to_an_unsent_message_disconnects_the_peer() -> None:
    """It could wrongly confirm reads."""
    bench = RaftBench()
    leader = bench.start_cluster()
    with pytest.raises(ConnectionError, match="the peer responded to message"):
        answer(bench, 3, seq=leader.replication.seq + 1, success=True)


def test_late_rejection_does_not_lower_the_match_index() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    matched = leader.core.match_index("b")
    assert matched == 2
    replicator = leader.replication
    assert replicator.handle_append_response("b", 2, replicator.seq, 0.0, success=False) is None
    assert leader.core.match_index("b") == matched
    assert leader.core.next_index("b") == matched + 1


def test_reconnect_resets_the_match_index() -> None:
    """A disk may have lost acknowledged entries. The commit index stays."""
    bench = RaftBench()
    leader = bench.start_cluster()
    commit = leader.core.commit_index
    bench.restart("b")
    assert leader.core.match_index("b") == 0
    assert leader.core.commit_index == commit
    bench.run(0.3)
    assert leader.core.match_index("b") == leader.log.entries[-1][1]


def test_quorum_sequence_number_is_the_median_of_voters() -> None:
    bench = RaftBench()
    replicator = bench.start_cluster().replication
    replicator.on_become_leader("bcd", 0.0)
    replicator.seq = 50
    for member_id, seq in (("b", 10), ("c", 20), ("d", 30)):
        replicator.followers[member_id].record_response(seq, 0.0)
    assert replicator.get_quorum_acked_seq(members("a"), "a") == 51
    assert replicator.get_quorum_acked_seq(members("ab"), "a") == 10
    assert replicator.get_quorum_acked_seq(members("abc"), "a") == 20
    assert replicator.get_quorum_acked_seq(members("abcd"), "a") == 20
    assert replicator.get_quorum_acked_seq(members("abc", learners="d"), "a") == 20


def test_quorum_contact_time_is_the_median_of_voters() -> None:
    bench = RaftBench()
    replicator = bench.start_cluster().replication
    replicator.on_become_leader("bcd", 0.0)
    for member_id, at_s in (("b", 1.0), ("c", 2.0), ("d", 3.0)):
        replicator.followers[member_id].record_response(1, at_s)
    assert replicator.get_last_quorum_contact_s(members("a"), "a") == math.inf
    assert replicator.get_last_quorum_contact_s(members("ab"), "a") == 1.0
    assert replicator.get_last_quorum_contact_s(members("abc"), "a") == 2.0
    assert replicator.get_last_quorum_contact_s(members("abcd"), "a") == 2.0
    assert replicator.get_last_quorum_contact_s(members("abc", learners="d"), "a") == 2.0


def test_batch_is_bounded_but_never_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replication.limits, "APPEND_BATCH_BYTES", 10)
    log = [(bytes(size), index, 1) for index, size in enumerate((1, 6, 4, 5, 99, 1))]
    taken = []
    start = 0
    while start < len(log):
        batch, _ = replication._build_entry_batch(log, start)
        taken.append([index for _, index, _ in batch])
        start += len(batch)
    assert taken == [[0, 1], [2, 3], [4], [5]]


RUBBISH: list[list[Any]] = [
    [],
    [7],
    ["what"],
    ["ae"],
    ["ae", 1, 1, 1, 0, [], 1, 1],
    ["ae", -1, 1, 1, 0, [], 1],
    ["ae", True, 1, 1, 0, [], 1],
    ["ae", 2**63, 1, 1, 0, [], 1],
    ["ae", 1, 1, "1", 0, [], 1],
    ["ae", 1, 1, 1, 0, [[b"", 2]], 1],
    ["ae", 1, 1, 1, 0, [["text", 2, 1]], 1],
    ["ae", 1, 1, 1, 0, [[b"\x01", 3, 1]], 1],
    ["next", 1, 1, 1, 1],
    ["vote", None],
    ["prop", [1]],
    ["inst", 1, [1, 1, "00", "name"], 0, b""],
    ["held", "5"],
    ["ping", 1],
]


@pytest.mark.parametrize("frame", RUBBISH)
def test_malformed_frame_only_disconnects_the_peer(frame: list[Any]) -> None:
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    assert node.receive("a", frame)
    bench.run_iteration("b")
    assert (node.core.term, bench.list_log_positions("b"), bench.sent) == (0, [(1, 0)], [])


def test_acknowledgement_is_sent_only_after_the_sync() -> None:
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    bench.sent.clear()
    node.receive("a", [*append_entries(1, entries(2, 5), previous=(1, 0))])
    assert node.log.synced_index == 1
    assert bench.sent == []
    bench.run_iteration("b")
    assert node.log.synced_index == 5
    assert [sent.frame for sent in bench.sent] == [["next", 1, 1, 6, True]]


def test_vote_is_sent_only_when_it_is_durable() -> None:
    """Otherwise the node could vote twice in one term."""
    bench = RaftBench()
    bench.start("b", members("abc"))
    assert bench.receive("b", "a", ["rv", 3, 0, 1]) == [["vote", 3]]
    node = bench.restart("b")
    assert (node.core.term, node.log.vote) == (3, "a")
    assert bench.receive("b", "c", ["rv", 3, 9, 9]) == []


def test_vote_is_sent_only_at_the_end_of_the_iteration() -> None:
    """A node that is suspended or stops in the same iteration must be able to withhold it."""
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    node.receive("a", ["rv", 3, 0, 1])
    assert bench.sent == []
    bench.run_iteration("b")
    assert [sent.frame for sent in bench.sent] == [["vote", 3]]


@pytest.mark.parametrize(("letters", "calm_s"), [("a", 0.5), ("abc", 0.2)])
def test_idle_leader_wakes_rarely(letters: str, calm_s: float) -> None:
    bench = RaftBench()
    leader = bench.start_cluster(letters)
    bench.run(2.0)
    bench.clock.advance(leader.run_iteration())
    assert leader.run_iteration() == pytest.approx(calm_s)


def test_heartbeats_are_frequent_while_a_caller_waits() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.run(2.0)
    bench.write("a", 1)
    bench.clock.advance(0.2)
    leader.run_iteration()
    assert leader.run_iteration() == pytest.approx(0.1)
