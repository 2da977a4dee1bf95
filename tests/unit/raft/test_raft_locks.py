"""Locks in a cluster: renewals that write nothing, drops by the leader, and who may say yes."""

from __future__ import annotations

import math
from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core.errors import CommandRejected, NoLeader, NotApplied
from heroctl_core.raft.interface import Renewal, Waiter
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import OLDEST_SCHEMA, SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import BreakLock, DropLocks, TakeLock
from heroctl_core.state.outcome import Applied, Outcome
from heroctl_core.state.rows import LOCKS
from tests.harness.raft_bench import RaftBench

NOW_MS = 1_700_000_000_000
ONE, OTHER = b"1" * 16, b"2" * 16


class Cluster(RaftBench):
    """Three nodes, led by a, and a lock of 5 s."""

    def __init__(self, letters: str = "abc") -> None:
        super().__init__()
        self.start_cluster(letters)
        for node in self.nodes.values():
            node.schemas.update(dict.fromkeys(letters, SCHEMA))
        self.sends = 0
        assert self.take("a").result(0) == Applied(1)

    def send(self, through: str, command: Command) -> Future[Outcome]:
        self.sends += 1
        request_id = self.sends.to_bytes(16)
        envelope = Envelope(request_id, NOW_MS, "ci", "test", command)
        sent = self.nodes[through].propose(encode(envelope), request_id)
        self.run(0.2)
        return sent

    def take(self, through: str, lease: bytes = ONE, name: str = "invoices") -> Future[Outcome]:
        return self.send(through, TakeLock(name, lease, "web-1", 5_000))

    def ask(self, through: str, *leases: bytes) -> Future[Renewal]:
        return self.nodes[through].admin_requests.renew_leases(leases, ())

    def renew(self, through: str, *leases: bytes) -> frozenset[bytes]:
        asked = self.ask(through, *leases)
        self.run(0.1)
        return asked.result(0).alive

    def holds(self, letter: str = "a", name: str = "invoices") -> bool:
        return self.nodes[letter].machine.get(LOCKS, name) is not None


@pytest.mark.parametrize("through", ["a", "b"], ids=["the leader", "a follower"])
def test_a_renewal_costs_no_log_entry(through: str) -> None:
    """As long as they come the lock is held; without them it is free one ttl later, everywhere."""
    bench = Cluster()
    last = bench.list_log_positions("a")[-1]
    for _ in range(5):
        bench.run(3.0)
        assert bench.renew(through, ONE, OTHER) == {ONE}
    assert bench.list_log_positions("a")[-1] == last
    bench.run(4.5)
    assert bench.holds()
    bench.run(0.8)
    assert not any(bench.holds(letter) for letter in "abc")
    assert bench.renew(through, ONE) == frozenset()


def test_the_next_leader_gives_a_full_ttl_from_its_election() -> None:
    """It heard nobody before; a dead holder's lock is free one ttl later."""
    bench = Cluster()
    bench.run(4.0)
    bench.elect("b")
    bench.run(4.5)
    assert bench.holds("b")
    bench.run(0.8)
    assert not bench.holds("b")


def test_a_leader_that_was_replaced_says_no_yes() -> None:
    """It noted the renewal; whoever leads now did not, and could drop the lock by its own memory.
    So that one is asked."""
    bench = Cluster()
    asked = bench.ask("a", ONE)
    bench.run_iteration("a")  # noted, and a majority is asked
    bench.sent.clear()
    bench.elect("b", cut="a")
    assert not asked.done()
    bench.run(0.5)
    assert bench.nodes["b"].leading
    assert asked.result(0).alive == {ONE}
    bench.run(4.7)
    assert bench.holds("b")  # for it was heard there


def test_the_answer_to_an_old_question_counts_for_nothing() -> None:
    """Its round is confirmed by the next leader; and the same node may lead again by then."""
    bench = Cluster()
    told: list[Renewal] = []
    bench.nodes["a"].locks.renew_leases([ONE], [], told.append)
    bench.run_iteration("a")
    bench.sent.clear()
    bench.elect("b")
    bench.run(0.5)
    bench.elect("a")
    bench.run(0.5)
    assert bench.nodes["a"].leading and told == []


def test_a_lock_that_is_being_dropped_is_not_renewed() -> None:
    """The row is still there, and no majority has the drop yet."""
    bench = Cluster()
    bench.run(4.9)
    last = bench.list_log_positions("a")[-1]
    while bench.list_log_positions("a")[-1] == last:
        bench.clock.advance(0.01)
        bench.run_iteration("a")
    assert bench.holds()
    assert bench.renew("a", ONE) == frozenset()


def test_a_stopped_leader_drops_nobody() -> None:
    """A single server that was stopped for longer than a ttl has heard nobody meanwhile."""
    bench = Cluster("a")
    bench.clock.advance(60.0)
    bench.run(0.5)
    assert bench.holds()
    assert bench.renew("a", ONE) == {ONE}


def test_many_locks_are_dropped_in_few_entries() -> None:
    """And a second leader finds nothing left to do."""
    bench = Cluster()
    leases = [number.to_bytes(16) for number in range(700)]
    for lease in leases:
        bench.sends += 1
        request_id = bench.sends.to_bytes(16)
        take = TakeLock(f"lock-{lease.hex()}", lease, "web-1", 5_000)
        bench.nodes["a"].propose(encode(Envelope(request_id, NOW_MS, "ci", "t", take)), request_id)
    bench.run(0.2)
    assert bench.nodes["a"].machine.count(LOCKS) == 701
    last = bench.list_log_positions("a")[-1][0]
    bench.run(6.5)
    assert [node.machine.count(LOCKS) for node in bench.nodes.values()] == [0, 0, 0]
    assert bench.list_log_positions("a")[-1][0] - last <= 3


@pytest.mark.parametrize("through", ["a", "b"], ids=["the leader", "a follower"])
def test_a_lock_that_is_held_is_refused_without_a_log_entry(through: str) -> None:
    """With its holder's name. The attempt that took it may be repeated."""
    bench = Cluster()
    last = bench.list_log_positions("a")[-1]
    with pytest.raises(CommandRejected, match="lock invoices is held by web-1") as refused:
        bench.take(through, OTHER).result(0)
    assert refused.value.reason == "conflict"
    assert bench.list_log_positions("a")[-1] == last
    bench.sends = 0
    assert bench.take(through).result(0) == Applied(1)


def test_a_broken_lock_is_free_after_its_ttl() -> None:
    """Its holder hears no yes any more."""
    bench = Cluster()
    bench.run(3.0)
    assert bench.renew("b", ONE) == {ONE}
    assert isinstance(bench.send("b", BreakLock("invoices")).result(0), Applied)
    assert bench.renew("b", ONE) == frozenset()
    bench.run(4.0)
    assert bench.holds()
    bench.run(1.0)
    assert not bench.holds()


def test_who_waits_is_told_when_it_is_his_turn() -> None:
    """Through any node; and everybody can see who waits."""
    bench = Cluster()
    first, second = (Waiter(each, "invoices", "web-2", ms) for each, ms in ((ONE, 900), (OTHER, 5)))

    def ask(through: str, *waiting: Waiter) -> Renewal:
        asked = bench.nodes[through].admin_requests.renew_leases((), waiting)
        bench.run(0.1)
        return asked.result(0)

    assert ask("b", second).may_try == ask("c", first).may_try == frozenset()
    assert ask("a").waiting == ask("b").waiting == (first, second)
    bench.send("a", DropLocks([["invoices", ONE]]))
    assert ask("b", second).may_try == frozenset()
    assert ask("c", first).may_try == {ONE}


def test_nothing_is_asked_of_a_leader_that_knows_no_locks() -> None:
    """It would end the connection; the error says what to do."""
    bench = Cluster()
    bench.nodes["b"].schemas["a"] = OLDEST_SCHEMA
    asked = bench.ask("b", ONE)
    bench.run(0.1)
    with pytest.raises(
        NotApplied, match="the leader, node node-a, runs a release that does not support locks"
    ):
        asked.result(0)


def test_a_renewal_ends_without_a_leader() -> None:
    """Its holder has to know in time, and nothing was done that could be unknown."""
    bench = Cluster()
    bench.stop("a"), bench.stop("c")
    asked = bench.ask("b", ONE)
    bench.run(6.0)
    with pytest.raises(NotApplied):
        asked.result(0)
    alone: Any = Cluster()
    alone.stop("a")
    asked = alone.nodes["b"].admin_requests.renew_leases([ONE], ())
    alone.clock.advance(5.0)
    alone.nodes["b"].admin_requests.send_pending()
    alone.nodes["b"].admin_requests.fail_expired()
    with pytest.raises(NoLeader, match="no leader within 5 s"):
        asked.result(0)


@pytest.mark.parametrize(
    ("left_s", "words"), [(math.inf, "not confirmed yet"), (30.0, "grants locks again in 30 s")]
)
def test_a_restored_cluster_gives_no_locks_at_first(left_s: float, words: str) -> None:
    """Holders from before the restore may still believe in theirs."""
    bench = Cluster()
    bench.nodes["a"].locks.grants_from_s = bench.clock.monotonic_s() + left_s
    for through in "ab":
        with pytest.raises(NotApplied, match=words):
            bench.take(through, OTHER, "reports").result(0)
    bench.run(30.0)
    if left_s < math.inf:
        assert isinstance(bench.take("b", OTHER, "reports").result(0), Applied)


def test_a_take_that_waited_for_a_leader_is_refused_too() -> None:
    """It came before this node led, and nobody has looked at it since."""
    bench = Cluster()
    for letter in "bc":
        bench.nodes[letter].locks.grants_from_s = bench.clock.monotonic_s() + 60.0
    bench.stop("a")
    request_id = b"r" * 16
    take = encode(Envelope(request_id, NOW_MS, "ci", "t", TakeLock("x", OTHER, "web-2", 5_000)))
    waits = bench.nodes["b"].propose(take, request_id)
    bench.elect("b")
    with pytest.raises(NotApplied, match="grants locks again in"):
        waits.result(0)
    assert not bench.holds("b", "x")
