"""Parked lock waiters keep their places through one long poll, without reports."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from heroctl_core.raft.interface import TURN_WAIT_S, Renewal, Waiter
from heroctl_core.raft.leases.lock_queues import PARKING_SESSIONS_MIN, TURN_S, WAITER_TIMEOUT_S
from heroctl_core.raft.leases.waiter_ids import (
    PARK_OFFER,
    PARK_S,
    make_turn_request,
    make_waiter_id,
)
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from tests.harness.in_memory.raft_bench import RaftBench

LEASE = b"1" * 16


class Cluster(RaftBench):
    """Three nodes, led by a, with a held lock for which sessions wait through b."""

    def __init__(self) -> None:
        super().__init__()
        self.start_cluster()
        for node in self.nodes.values():
            node.schemas.update(dict.fromkeys("abc", SCHEMA))
        self.send(TakeLock("invoices", LEASE, "holder", 60_000))

    def send(self, command: TakeLock | DropLocks) -> None:
        request_id = command.kind.to_bytes(16)
        envelope = Envelope(request_id, 1_700_000_000_000, "ci", "test", command)
        self.nodes["a"].propose(encode(envelope), request_id)
        self.run(0.1)

    def poll(self, number: int, *, parks: bool = True) -> Future[Renewal]:
        session = number.to_bytes(8)
        waiter = Waiter(make_waiter_id(session, 0), "invoices", f"web-{number}", 1000 - number)
        marker = make_turn_request(session)
        return self.nodes["b"].admin_requests.renew_leases([marker], [waiter] * parks)

    def list_waiters(self) -> list[str]:
        listed = self.nodes["a"].admin_requests.renew_leases((), ())
        self.run(0.05)
        return [waiter.holder for waiter in listed.result(0).waiting]


def test_parking_is_offered_only_while_many_sessions_wait() -> None:
    bench = Cluster()
    polls = [bench.poll(number, parks=False) for number in range(PARKING_SESSIONS_MIN + 1)]
    bench.run(TURN_WAIT_S + 0.3)
    assert [PARK_OFFER in poll.result(0).alive for poll in polls[-2:]] == [False, True]


def test_parked_waiter_stays_in_line_until_its_poll_ends() -> None:
    bench = Cluster()
    poll = bench.poll(1)
    bench.run(PARK_S - 0.5)
    assert not poll.done() and bench.list_waiters() == ["web-1"]
    bench.run(1.0 + WAITER_TIMEOUT_S)
    assert not poll.result(0).may_try and bench.list_waiters() == []


def test_missed_turn_makes_all_parked_waiters_report() -> None:
    """Otherwise each dead waiter would keep the lock unused for a whole turn."""
    bench = Cluster()
    first, *others = (bench.poll(number) for number in range(10))
    bench.run(0.1)
    bench.send(DropLocks([["invoices", LEASE]]))
    assert first.result(0).may_try and not any(poll.done() for poll in others)
    bench.run(TURN_S + 0.3)
    assert all(poll.done() for poll in others)
    bench.run(WAITER_TIMEOUT_S + 0.1)
    assert bench.list_waiters() == []


def test_new_leader_ends_parked_polls_so_that_their_waiters_report() -> None:
    bench = Cluster()
    poll = bench.poll(1)
    bench.run(0.1)
    bench.elect("c")
    assert not poll.result(0).may_try and PARK_OFFER not in poll.result(0).alive


@pytest.mark.parametrize("direction", ["incoming", "outgoing"])
def test_dropped_connection_to_the_leader_ends_parked_polls(direction: str) -> None:
    """The connection may have lost the poll or its response."""
    bench = Cluster()
    poll = bench.poll(1)
    follower = bench.nodes["b"]
    bench.run(0.1)
    follower.on_peer_disconnected("c")
    assert not poll.done()
    if direction == "incoming":
        follower.on_peer_disconnected("a")
    else:
        follower.set_connected("a", connected=False)
        follower.set_connected("a", connected=True)
    assert not poll.result(0).may_try and PARK_OFFER not in poll.result(0).alive
