"""Tests that ReadIndex reads see every acknowledged write or fail."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from heroctl_core.errors import NodeFault, NoLeader, ReadOnly
from heroctl_core.raft.interface import READ_TIMEOUT_S
from heroctl_core.raft.requests.reads import Reads
from tests.harness.clock import ManualClock
from tests.harness.in_memory.raft_bench import RaftBench, SentFrame, members


def reads(number: int = 100) -> Reads:
    """Return the read queue of one node."""
    return Reads(ManualClock(), lambda: None, number)


def submit_read(pending: Reads) -> Future[int]:
    """Submit a read and drain the inbox."""
    future = pending.submit()
    pending.drain_inbox()
    return future


def test_read_round_needs_responses_to_later_messages() -> None:
    pending = reads()
    future = submit_read(pending)
    assert pending.start_read_round(commit_index=7, seq=5)
    pending.confirm_read_rounds(5, lambda *_: None)
    pending.complete_applied_reads(7)
    assert not future.done()
    pending.confirm_read_rounds(6, lambda *_: None)
    pending.complete_applied_reads(6)
    assert not future.done()
    pending.complete_applied_reads(7)
    assert future.result(0) == 7


def test_follower_matches_the_response_by_request_number() -> None:
    pending = reads(100)
    future = submit_read(pending)
    assert pending.start_read_index_request() == 101
    assert pending.start_read_index_request() is None
    pending.handle_read_index_response(100, 1)
    pending.complete_applied_reads(9)
    assert not future.done()
    pending.handle_read_index_response(101, 9)
    pending.complete_applied_reads(9)
    assert future.result(0) == 9


def test_leader_answers_followers_that_asked_before_the_round() -> None:
    pending = reads()
    pending.add_follower_request("b", 4)
    pending.add_follower_request("c", 5)
    pending.start_read_round(7, 1)
    pending.add_follower_request("b", 6)
    responses: list[tuple[str, int, int]] = []
    pending.confirm_read_rounds(2, lambda *answer: responses.append(answer))
    assert responses == [("b", 4, 7), ("c", 5, 7)]


def test_read_is_retried_with_the_next_leader() -> None:
    pending = reads()
    future = submit_read(pending)
    pending.start_read_index_request()
    pending.requeue_unconfirmed()
    number = pending.start_read_index_request()
    assert number is not None
    pending.handle_read_index_response(number, 3)
    pending.complete_applied_reads(3)
    assert future.result(0) == 3


def test_retry_does_not_extend_the_read_deadline() -> None:
    pending = reads()
    clock = pending.clock
    assert isinstance(clock, ManualClock)
    future = submit_read(pending)
    pending.start_read_index_request()
    clock.advance(4.9)
    pending.requeue_unconfirmed()
    pending.fail_expired()
    assert not future.done()
    clock.advance(0.1)
    pending.fail_expired()
    assert isinstance(future.exception(0), NoLeader)


def test_close_fails_every_read() -> None:
    pending = reads()
    known = submit_read(pending)
    pending.handle_read_index_response(pending.start_read_index_request() or 0, 50)
    fresh = pending.submit()
    pending.close(lambda: NodeFault("stopped"))
    late = pending.submit()
    for future in (known, fresh, late):
        assert isinstance(future.exception(0), NodeFault)


def test_quorum_loss_fails_only_unconfirmed_reads() -> None:
    pending = reads()
    known = submit_read(pending)
    pending.handle_read_index_response(pending.start_read_index_request() or 0, 50)
    refused = submit_read(pending)
    pending.fail_pending(lambda: ReadOnly("no quorum"))
    assert isinstance(refused.exception(0), ReadOnly)
    pending.complete_applied_reads(50)
    assert known.result(0) == 50


def test_read_through_any_node_sees_an_acknowledged_write() -> None:
    bench = RaftBench()
    bench.start_cluster()
    for number, writer in enumerate("abc"):
        bench.write(writer, number)
        bench.run(0.1)
        for reader in "abc":
            seen = bench.nodes[reader].reads.submit()
            bench.run(0.1)
            assert seen.result(0) >= 2
            assert bench.nodes[reader].machine.revision == number + 1


def test_deposed_leader_confirms_no_read() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.elect("b", cut="a")
    bench.write("b", 1)
    bench.run(0.1, cut="a")
    assert bench.nodes["a"].leading  # It has not noticed yet.
    stale = bench.nodes["a"].reads.submit()
    bench.run(0.5, cut="a")
    assert not stale.done()
    bench.run(1.5, cut="a")
    assert isinstance(stale.exception(0), ReadOnly)


def test_unsolicited_response_has_sequence_number_zero() -> None:
    """This applies after a snapshot, or after a message from an older term."""
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    bench.receive("b", "c", ["ae", 2, 900, 1, 0, [[b"\x01", 2, 2]], 2])
    [[kind, _, answered, next_index, success]] = [
        frame for frame in bench.receive("b", "a", ["ae", 3, 4, 2, 2, [], 2]) if frame[0] == "next"
    ]
    assert (kind, answered, next_index, success) == ("next", 4, 3, True)
    assert bench.receive("b", "c", ["ae", 2, 901, 2, 2, [], 2]) == [["stale", 3]]
    answers = bench.receive("b", "a", ["inst", 3, [1, 0, "00", "1-0.dump", 5], 0, b"12345"])
    assert answers == [["next", 3, 0, 3, True]]
    assert node.core.term == 3


def test_response_to_a_request_before_a_restart_is_ignored() -> None:
    bench = RaftBench()
    bench.start_cluster()
    old = bench.nodes["b"].reads
    old.submit()
    bench.run_iteration("b")
    bench.restart("b")
    bench.run(0.2, cut="c")
    assert bench.nodes["b"].leader_id == "a"
    bench.sent.clear()
    future = bench.nodes["b"].reads.submit()
    [question] = [
        sent.frame for sent in _run_and_collect_frames(bench, "b") if sent.frame[0] == "read"
    ]
    bench.receive("b", "a", ["readok", old.number, 1])
    assert not future.done()
    bench.receive("b", "a", ["readok", question[1], 1])
    assert future.done()


def _run_and_collect_frames(bench: RaftBench, letter: str) -> list[SentFrame]:
    """Run one iteration and return the frames that the node sent."""
    bench.run_iteration(letter)
    return [sent for sent in bench.sent if sent.source == letter]


def test_unanswered_request_is_forgotten() -> None:
    """Otherwise memory would leak under a stable leader."""
    pending = reads()
    clock = pending.clock
    assert isinstance(clock, ManualClock)
    for _ in range(3):
        submit_read(pending)
        pending.start_read_index_request()
    clock.advance(READ_TIMEOUT_S)
    pending.fail_expired()
    assert not pending._inbox
    assert not pending._waiting
    assert not pending._rounds
    assert not pending._requested
    assert not pending._confirmed


def test_read_is_retried_after_reconnecting_to_the_leader() -> None:
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["b"]
    future = node.reads.submit()
    bench.run_iteration("b")
    bench.sent.clear()
    node.set_connected("a", connected=False)
    node.set_connected("a", connected=True)
    bench.run(0.1)
    assert future.done()
    assert bench.nodes["a"].core.term == 1


def test_read_is_retried_when_the_same_leader_has_a_new_term() -> None:
    bench = RaftBench()
    bench.start_cluster()
    future = bench.nodes["b"].reads.submit()
    bench.run_iteration("b")
    bench.sent.clear()
    bench.nodes["a"].lose_leadership("the test says so")
    bench.elect("a")
    bench.run(0.2)
    assert bench.nodes["a"].core.term == 2
    assert future.done()


def test_read_index_from_a_non_leader_is_ignored() -> None:
    bench = RaftBench()
    bench.start_cluster()
    read = bench.nodes["b"].reads.submit()
    bench.run_iteration("b")
    [number] = [sent.frame[1] for sent in bench.sent if sent.frame[0] == "read"]
    bench.receive("b", "c", ["readok", number, 0])
    assert not read.done()
    bench.run(0.1)
    assert read.result(0) >= 2


@pytest.mark.parametrize("change", ["learner", "suspension", "stall", "stop"])
def test_only_member_reads_without_a_round_until_anything_changes(change: str) -> None:
    bench = RaftBench()
    node = bench.start_cluster("a")
    write = bench.write("a", 1)
    bench.run(1.0)
    assert write.done() and node.reads.submit().result(0) == node.core.applied_index
    if change == "learner":  # It can acknowledge a write that the leader has yet to apply.
        node.leadership.append_configuration(members("a", "b"))
        assert not node.reads.submit().done()
        bench.run(1.0)
    elif change == "suspension":
        node.suspend("a test")
    elif change == "stall":
        bench.clock.advance(2.0)
    else:
        node.stop(lambda: NodeFault("stopped"))
    read = node.reads.submit()
    assert not read.done() or read.exception() is not None


def test_only_member_applies_its_log_before_it_reads_without_a_round() -> None:
    bench = RaftBench()
    bench.start_cluster("a")
    bench.write("a", 1)
    bench.run(1.0)
    bench.stop("a")
    node = bench.restart("a")
    while not node.reads.submit().done():
        bench.run(0.01)
    assert node.machine.revision == 1
