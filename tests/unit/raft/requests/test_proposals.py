"""Tests for the queue of pending writes and their outcomes."""

from __future__ import annotations

import math
import threading
from concurrent.futures import Future

import pytest

from heroctl_core import limits
from heroctl_core.errors import NodeFault, NoLeader, OutcomeUnknown, Overloaded, ReadOnly
from heroctl_core.raft.consensus.leadership import COMMIT_WAIT_S, UNAPPLIED_ENTRIES_MAX
from heroctl_core.raft.interface import COMMIT_BOUNDS_S, WRITE_TIMEOUT_S
from heroctl_core.raft.log.entries import REGULAR
from heroctl_core.raft.requests.proposals import ENTRY_COMMANDS_MAX, Proposals
from heroctl_core.state.outcome import Applied, Outcome
from tests.harness.clock import ManualClock
from tests.harness.in_memory.raft_bench import RaftBench, job
from tests.harness.polling import DEADLINE_S


def make_queue() -> tuple[Proposals, ManualClock]:
    """Return an empty queue and its clock."""
    clock = ManualClock()
    return Proposals(clock, lambda: None), clock


def submit_writes(proposals: Proposals, *names: str) -> list[Future[Outcome]]:
    """Submit writes that use their names as command and id, and drain the inbox."""
    futures = [proposals.submit(name.encode(), name.encode(), Future()) for name in names]
    proposals.drain_inbox()
    return futures


def test_batches_are_ordered_and_bounded_by_size() -> None:
    proposals, _ = make_queue()
    submit_writes(proposals, "a" * 100, "b" * 100, "c" * 100)
    assert proposals.take_batch(216) == [b"a" * 100, b"b" * 100]
    assert proposals.take_batch(1) == [b"c" * 100]
    assert proposals.take_batch(1000) == []


def test_commit_latency_is_recorded() -> None:
    proposals, clock = make_queue()
    for name, seconds in (("quick", 0.002), ("slow", 0.3), ("lost", 9.0)):
        submit_writes(proposals, name)
        clock.advance(seconds)
        if name != "lost":
            proposals.resolve(name.encode(), Applied(1))
        proposals.notify_callers()
    times = proposals.get_commit_times()
    found = dict(zip((*COMMIT_BOUNDS_S, math.inf), times.counts, strict=True))
    assert {bound: n for bound, n in found.items() if n} == {0.0025: 1, 0.5: 1}
    assert times.sum_s == pytest.approx(0.302)


def test_entries_in_flight_are_bounded() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    committed = leader.core.commit_index
    written = []
    for number in range(UNAPPLIED_ENTRIES_MAX + 10):
        written.append(bench.write("a", number + 1))
        bench.run_iteration("a")
        bench.clock.advance(COMMIT_WAIT_S)
        bench.run_iteration("a")
    assert leader.log.entries[-1][1] == committed + UNAPPLIED_ENTRIES_MAX
    bench.run(0.5)
    assert all(isinstance(future.result(0), Applied) for future in written)


def test_commands_per_entry_are_bounded() -> None:
    proposals, _ = make_queue()
    submit_writes(proposals, *(str(n) for n in range(ENTRY_COMMANDS_MAX + 1)))
    assert len(proposals.take_batch(10**6)) == ENTRY_COMMANDS_MAX
    assert len(proposals.take_batch(10**6)) == 1


def test_all_callers_of_an_id_complete_on_notification() -> None:
    proposals, _ = make_queue()
    one, two, again = submit_writes(proposals, "one", "two", "one")
    proposals.resolve(b"one", Applied(7))
    assert not one.done()
    assert proposals.undelivered_count == 2
    proposals.notify_callers()
    assert proposals.undelivered_count == 0
    assert one.result(0) == again.result(0) == Applied(7)
    assert not two.done()


def test_absent_caller_delays_the_others_by_one_iteration() -> None:
    proposals, _ = make_queue()
    replies = [proposals.submit(b"one", b"one", proposals.new_reply()) for _ in range(5)]
    proposals.drain_inbox()
    proposals.resolve(b"one", Applied(7))
    proposals.notify_callers()  # This wakes the first caller.
    with pytest.raises(TimeoutError):
        replies[1].result(0)
    proposals.notify_callers()
    assert replies[1].result(0) == Applied(7)
    proposals.close(lambda: NodeFault("stopped"))
    assert replies[4].result(0) == Applied(7)


def test_timed_out_callers_delay_no_other_caller() -> None:
    """A machine pause leaves many of them, and an idle engine iterates only twice a second."""
    proposals, _ = make_queue()
    gone = [proposals.submit(b"one", b"one", proposals.new_reply()) for _ in range(50)]
    for reply in gone:
        with pytest.raises(TimeoutError):
            reply.result(0)
    last = proposals.submit(b"one", b"one", proposals.new_reply())
    proposals.drain_inbox()
    proposals.resolve(b"one", Applied(7))
    proposals.notify_callers()
    assert last.result(0) == Applied(7)


def test_applied_write_is_reported_on_close() -> None:
    proposals, _ = make_queue()
    [one] = submit_writes(proposals, "one")
    proposals.resolve(b"one", Applied(7))
    proposals.close(lambda: NodeFault("stopped"))
    assert one.result(0) == Applied(7)


def test_sent_write_fails_as_unknown_with_the_close_reason() -> None:
    proposals, _ = make_queue()
    [one] = submit_writes(proposals, "one")
    proposals.take_batch(1000)
    proposals.close(lambda: ReadOnly("no space for the log"))
    with pytest.raises(OutcomeUnknown, match="no space for the log"):
        one.result(0)


def test_resolved_write_is_neither_resent_nor_failed() -> None:
    proposals, _ = make_queue()
    one, two = submit_writes(proposals, "one", "two")
    proposals.take_batch(1000)
    proposals.resend()
    proposals.resolve(b"one", Applied(7))
    assert proposals.take_batch(1000) == [b"two"]
    proposals.resend()
    proposals.resolve(b"two", Applied(8))
    proposals.fail_unsent(lambda: ReadOnly("no quorum"))
    proposals.notify_callers()
    assert (one.result(0), two.result(0)) == (Applied(7), Applied(8))


def test_new_leader_does_not_append_its_forwarded_writes_again() -> None:
    bench = RaftBench()
    bench.start_cluster()
    futures = [bench.write("b", number) for number in range(1, 41)]
    bench.run_iteration("b")
    bench.deliver(cut="c")
    bench.sent.clear()
    last = bench.nodes["b"].log.entries[-1][1]
    bench.stop("a")
    bench.elect("b")
    assert all(isinstance(future.result(0), Applied) for future in futures)
    entries = bench.nodes["b"].log.entries
    later = [data for data, index, _ in entries if index > last and data[0] == REGULAR]
    assert later == []


def test_deferred_wakeup_waits_for_enough_submissions() -> None:
    woken: list[int] = []
    proposals = Proposals(ManualClock(), lambda: woken.append(proposals.unsent_count))
    proposals.submit(b"1", b"1", Future())
    assert woken == [1]
    proposals.drain_inbox()
    proposals.accept_forwarded([b"2"])
    assert proposals.defer_wakeup_until(5)
    for name in (b"3", b"4", b"5"):
        proposals.submit(name, name, Future())
    assert woken == [1, 5]
    assert not proposals.defer_wakeup_until(5), "they are there already"
    proposals.drain_inbox()
    proposals.submit(b"6", b"6", Future())
    assert woken == [1, 5, 6]


def test_queued_bytes_stay_accurate_through_all_operations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_BYTES", 64 + 100)
    proposals, _ = make_queue()
    submit_writes(proposals, "a" * 60)
    assert not proposals.has_full_batch()
    proposals.accept_forwarded([b"b" * 40])
    assert proposals.has_full_batch()
    proposals.take_batch(1000)
    assert not proposals.has_full_batch()
    submit_writes(proposals, "c" * 50)
    proposals.accept_forwarded([b"d" * 90])
    proposals.resend()
    assert proposals.has_full_batch(), "60 and 50 are there again"
    proposals.take_batch(60 + 8)
    assert not proposals.has_full_batch()
    proposals.accept_forwarded([b"e" * 90])
    proposals.fail_sent("gone")
    proposals.fail_unsent(lambda: ReadOnly("no quorum"))
    assert proposals._queued_bytes == 0


@pytest.mark.parametrize("sent", [True, False])
def test_expired_write_is_unknown_only_if_it_was_sent(sent: bool) -> None:
    proposals, clock = make_queue()
    [future] = submit_writes(proposals, "one")
    if sent:
        proposals.take_batch(1000)
    clock.advance(WRITE_TIMEOUT_S - 0.001)
    proposals.fail_expired()
    assert not future.done()
    clock.advance(0.001)
    proposals.fail_expired()
    assert isinstance(future.exception(0), OutcomeUnknown if sent else NoLeader)
    assert proposals.take_batch(1000) == []


def test_write_that_expires_on_the_leader_is_overloaded() -> None:
    proposals, clock = make_queue()
    [future] = submit_writes(proposals, "one")
    clock.advance(WRITE_TIMEOUT_S)
    proposals.fail_expired(leading=True)
    assert isinstance(future.exception(0), Overloaded)


def test_leadership_loss_fails_only_sent_writes() -> None:
    proposals, _ = make_queue()
    [sent] = submit_writes(proposals, "sent")
    proposals.take_batch(1000)
    [waits] = submit_writes(proposals, "waits")
    proposals.accept_forwarded([b"other"])
    proposals.fail_sent("gone")
    assert isinstance(sent.exception(0), OutcomeUnknown)
    assert not waits.done()
    assert proposals.take_batch(1000) == [b"waits"]


def test_read_only_mode_fails_only_unsent_writes() -> None:
    proposals, _ = make_queue()
    [sent] = submit_writes(proposals, "sent")
    proposals.take_batch(1000)
    fresh = proposals.submit(b"fresh", b"fresh", Future())
    proposals.fail_unsent(lambda: ReadOnly("no quorum"))
    assert isinstance(fresh.exception(0), ReadOnly)
    assert not sent.done()


def test_expired_writes_free_their_queue_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROPOSAL_QUEUE", 3)
    proposals, clock = make_queue()
    for _ in range(2):
        futures = submit_writes(proposals, "a", "b", "c")
        clock.advance(WRITE_TIMEOUT_S)
        proposals.fail_expired()
        for future in futures:
            with pytest.raises(NoLeader):
                future.result(0)


def test_full_queue_refuses_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROPOSAL_QUEUE", 3)
    proposals, _ = make_queue()
    for name in "abc":
        proposals.submit(name.encode(), name.encode(), Future())
        proposals.drain_inbox()
    with pytest.raises(Overloaded, match=r"too many pending writes \(the limit is 3\)"):
        proposals.submit(b"d", b"d", Future())
    assert proposals.accept_forwarded([b"1", b"2", b"3", b"4"]) == 3


def test_close_completes_every_write() -> None:
    proposals, _ = make_queue()
    [sent] = submit_writes(proposals, "sent")
    proposals.take_batch(1000)
    [waits] = submit_writes(proposals, "waits")
    fresh = proposals.submit(b"fresh", b"fresh", Future())
    proposals.close(lambda: NodeFault("stopped"))
    late = proposals.submit(b"late", b"late", Future())
    assert isinstance(sent.exception(0), OutcomeUnknown)
    for future in (waits, fresh, late):
        assert isinstance(future.exception(0), NodeFault)


def test_submit_racing_with_close_never_hangs() -> None:
    for _ in range(50):
        proposals, _ = make_queue()
        futures: list[Future[Outcome]] = []
        go = threading.Barrier(2)

        def submit(
            proposals: Proposals = proposals,
            futures: list[Future[Outcome]] = futures,
            go: threading.Barrier = go,
        ) -> None:
            go.wait()
            for number in range(100):
                futures.append(proposals.submit(b"x", bytes([number]), Future()))

        thread = threading.Thread(target=submit)
        thread.start()
        go.wait()
        proposals.close(lambda: NodeFault("stopped"))
        thread.join()
        assert all(isinstance(future.exception(DEADLINE_S), NodeFault) for future in futures)


def test_refused_write_goes_to_the_next_leader() -> None:
    bench = RaftBench()
    bench.start_cluster()
    future = bench.write("b", 1)
    bench.run_iteration("b")
    bench.nodes["a"].lose_leadership("the test says so")
    bench.deliver()
    assert not future.done()
    bench.run(3.0)
    assert future.result(0) == Applied(1)
    assert {node.machine.revision for node in bench.nodes.values()} == {1}


def test_resend_keeps_order_and_does_not_duplicate() -> None:
    proposals, _ = make_queue()
    submit_writes(proposals, "one", "two")
    proposals.take_batch(1000)
    submit_writes(proposals, "three")
    proposals.resend()
    proposals.resend()
    assert proposals.take_batch(1000) == [b"one", b"two", b"three"]
    assert proposals.take_batch(1000) == []


def test_requeued_write_is_never_reported_as_not_applied() -> None:
    """It may already be in some log."""
    proposals, _ = make_queue()
    [sent] = submit_writes(proposals, "one")
    proposals.take_batch(1000)
    proposals.resend()
    [fresh] = submit_writes(proposals, "two")
    proposals.fail_unsent(lambda: ReadOnly("no quorum"))
    assert isinstance(sent.exception(0), OutcomeUnknown)
    assert isinstance(fresh.exception(0), ReadOnly)


def test_resend_to_an_overloaded_leader_is_delayed() -> None:
    proposals, clock = make_queue()
    submit_writes(proposals, "one")
    assert proposals.take_batch_to_forward(1000) == [b"one"]
    proposals.resend(after_s=0.1)
    assert proposals.take_batch_to_forward(1000) == []
    clock.advance(0.1)
    assert proposals.take_batch_to_forward(1000) == [b"one"]


def test_one_entry_holds_all_pending_writes() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    last = leader.log.entries[-1][1]
    futures = [bench.write("a", number) for number in range(20)]
    bench.run(0.1)
    assert leader.log.entries[-1][1] == last + 1
    assert [future.result(0) for future in futures] == [Applied(n) for n in range(1, 21)]


def test_oversized_forwarded_command_disconnects_the_peer() -> None:
    bench = RaftBench()
    bench.start_cluster()
    with pytest.raises(ConnectionError, match="exceeds the size limit"):
        bench.receive("a", "b", ["prop", [job(1)[0], bytes(limits.ENTRY_BYTES + 1)]])
