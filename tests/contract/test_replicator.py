"""The contract of every replicator (raft/interface.py).

To test another adapter, add it to FACTORIES. A factory returns a single-voter replicator that
becomes leader within DEADLINE_S.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import CommandRejected, HeroctlError
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.interface import Mode, Renewal, Replicator, Waiter
from heroctl_core.raft.leases.waiter_ids import SESSION_BYTES, make_turn_request, make_waiter_id
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.runtime import RaftSettings, Runtime
from heroctl_core.state.commands import Command, DeleteJob, PutJob
from heroctl_core.state.envelope import Envelope, encode, new_request_id
from heroctl_core.state.lock_commands import DropLocks, TakeLock
from heroctl_core.state.outcome import Applied, Outcome, Rejected
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.polling import wait

DEADLINE_S = 10.0


def in_memory(_folder: Path) -> Replicator:
    return InMemoryReplicator()


def engine(directory: Path) -> Replicator:
    """Start the real replicator, with disk, thread and pysyncobj."""
    data = DataDirectory.open(directory / "data", node_name="node-1", cluster_name="test")
    settings = RaftSettings("node-1", "test", "key", expect=1)
    runtime = Runtime(data, settings, SystemClock(), PeerCredentials(b"key"))
    runtime.start()
    return runtime


FACTORIES = [in_memory, pytest.param(engine, marks=pytest.mark.process)]


@pytest.fixture(params=FACTORIES, ids=lambda factory: factory.__name__)
def replicator(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Replicator]:
    instance: Replicator = request.param(tmp_path)
    deadline_s = time.monotonic() + DEADLINE_S
    while instance.status().role != "leader":
        assert time.monotonic() < deadline_s, instance.status()
        instance.call(lambda: None).result(DEADLINE_S)
    yield instance
    instance.close()


_sent = iter(range(1, 1_000_000))


def propose(
    replicator: Replicator, command: Command, request_id: bytes | None = None
) -> Future[Outcome]:
    now_ms = time.time_ns() // 1_000_000
    request_id = request_id or new_request_id(now_ms, next(_sent).to_bytes(10))
    envelope = Envelope(request_id, now_ms, "operator", "test", command)
    return replicator.propose(encode(envelope), request_id)


def put(name: str, expect: int | None = None) -> PutJob:
    return PutJob(name, b"\x80", {}, expect)


def test_write_is_visible_when_its_future_completes(replicator: Replicator) -> None:
    outcome = propose(replicator, put("web")).result(DEADLINE_S)
    assert isinstance(outcome, Applied)
    assert replicator.machine.get("jobs", "web") is not None
    assert replicator.machine.revision == outcome.revision


def test_blocking_write_and_propose_give_the_same_outcome(replicator: Replicator) -> None:

    def write(name: str) -> Outcome:
        now_ms = time.time_ns() // 1_000_000
        request_id = new_request_id(now_ms, next(_sent).to_bytes(10))
        envelope = encode(Envelope(request_id, now_ms, "operator", "test", put(name, 0)))
        outcome = replicator.write(envelope, request_id, DEADLINE_S)
        assert replicator.propose(envelope, request_id).result(DEADLINE_S) == outcome
        return outcome

    with ThreadPoolExecutor(8) as pool:
        outcomes = list(pool.map(write, ["web", "db", "web", "cache"] * 10))
    assert sum(isinstance(item, Applied) for item in outcomes) == 3
    assert {item.reason for item in outcomes if isinstance(item, Rejected)} == {"conflict"}
    assert replicator.machine.count("jobs") == 3


def test_rejection_is_a_result_not_an_exception(replicator: Replicator) -> None:
    outcome = propose(replicator, DeleteJob("ghost")).result(DEADLINE_S)
    assert isinstance(outcome, Rejected)
    assert outcome.reason == "not_found"


def test_repeated_request_id_is_applied_once(replicator: Replicator) -> None:
    request_id = new_request_id(time.time_ns() // 1_000_000, b"same-retry")
    first = propose(replicator, put("web", 0), request_id)
    second = propose(replicator, put("web", 0), request_id)
    outcome = first.result(DEADLINE_S)
    assert isinstance(outcome, Applied)
    assert second.result(DEADLINE_S) == outcome
    assert propose(replicator, put("web", 0), request_id).result(DEADLINE_S) == outcome
    assert replicator.machine.count("jobs") == 1


def test_writes_of_one_thread_are_applied_in_order(replicator: Replicator) -> None:
    futures = [propose(replicator, put(f"job-{i}")) for i in range(500)]
    outcomes = [future.result(DEADLINE_S) for future in futures]
    revisions = [item.revision for item in outcomes if isinstance(item, Applied)]
    assert len(revisions) == 500
    assert revisions == sorted(set(revisions))


def test_concurrent_writes_each_get_their_own_outcome(replicator: Replicator) -> None:

    def write(thread: int) -> list[Outcome]:
        own = [propose(replicator, put(f"own-{thread}-{i}")) for i in range(20)]
        raced = [propose(replicator, put(f"raced-{i}", 0)) for i in range(20)]
        return [future.result(DEADLINE_S) for future in own + raced]

    with ThreadPoolExecutor(8) as pool:
        outcomes = [item for result in pool.map(write, range(8)) for item in result]
    applied = [item for item in outcomes if isinstance(item, Applied)]
    assert len(applied) == 8 * 20 + 20
    assert len({item.revision for item in applied}) == len(applied)
    assert {item.reason for item in outcomes if isinstance(item, Rejected)} == {"conflict"}


def test_read_barrier_covers_acknowledged_writes(replicator: Replicator) -> None:
    """The status is published only a few times a second, so it follows later."""
    before = replicator.read_barrier().result(DEADLINE_S)
    propose(replicator, put("web")).result(DEADLINE_S)
    after = replicator.read_barrier().result(DEADLINE_S)
    assert after > before
    assert replicator.machine.get("jobs", "web") is not None
    deadline_s = time.monotonic() + DEADLINE_S
    while replicator.status().applied_index < after:
        assert time.monotonic() < deadline_s
        replicator.call(lambda: None).result(DEADLINE_S)


def test_call_runs_between_entries(replicator: Replicator) -> None:
    """Views that are taken during writes are therefore consistent."""
    views = []
    futures = []
    for i in range(200):
        futures.append(propose(replicator, put(f"job-{i}")))
        if i % 20 == 0:
            views.append(replicator.call(replicator.machine.view))
    for future in futures:
        future.result(DEADLINE_S)
    base = replicator.machine.revision - 200
    for waiting in views:
        view = waiting.result(DEADLINE_S)
        assert view.count("jobs") == view.revision - base == len(list(view.items("jobs")))


def test_exception_in_call_reaches_only_its_caller(replicator: Replicator) -> None:

    def fail() -> None:
        raise LookupError("of the caller")

    with pytest.raises(LookupError, match="of the caller"):
        replicator.call(fail).result(DEADLINE_S)
    assert isinstance(propose(replicator, put("web")).result(DEADLINE_S), Applied)


def test_listener_is_notified_of_writes_and_loads(replicator: Replicator) -> None:
    notified = threading.Event()
    replicator.on_change(notified.set)
    propose(replicator, put("web"))
    assert notified.wait(DEADLINE_S)
    deadline_s = time.monotonic() + DEADLINE_S
    while not replicator.machine.history.read_after(0, 1):
        assert time.monotonic() < deadline_s
        assert notified.wait(DEADLINE_S)
        notified.clear()
    notified.clear()
    machine = replicator.machine
    replicator.call(lambda: machine.load([], revision=90, epoch=1, time_ms=1)).result(DEADLINE_S)
    assert notified.wait(DEADLINE_S)


def test_heartbeats_are_reported_with_their_age(replicator: Replicator) -> None:
    assert replicator.heartbeat().result(DEADLINE_S).ages == {}
    replicator.heartbeat("machine").result(DEADLINE_S)
    heartbeats = replicator.heartbeat().result(DEADLINE_S)
    assert heartbeats.ages.keys() == {"machine"}
    assert 0 <= heartbeats.ages["machine"] <= heartbeats.listening_s


def test_lease_renewal_writes_nothing_and_admits_waiters(replicator: Replicator) -> None:
    one = b"1" * 16
    other = b"2" * 16
    taken = propose(replicator, TakeLock("invoices", one, "web-1", 5_000)).result(DEADLINE_S)
    assert isinstance(taken, Applied)
    assert replicator.renew_leases([one, other]).result(DEADLINE_S) == Renewal(frozenset([one]))
    assert replicator.machine.revision == taken.revision
    with pytest.raises(CommandRejected, match="lock invoices is held by web-1"):
        propose(replicator, TakeLock("invoices", other, "web-2", 5_000)).result(DEADLINE_S)
    waiter = Waiter(other, "invoices", "web-2")
    assert replicator.renew_leases((), [waiter]).result(DEADLINE_S).may_try == frozenset()
    assert replicator.renew_leases().result(DEADLINE_S).waiting == (waiter,)
    propose(replicator, DropLocks([["invoices", one]])).result(DEADLINE_S)
    assert replicator.renew_leases([one], [waiter]).result(DEADLINE_S) == Renewal(
        frozenset(), frozenset([other])
    )


def test_long_poll_ends_when_a_waiter_of_its_session_has_its_turn(replicator: Replicator) -> None:
    lease = b"1" * 16
    session = b"s" * SESSION_BYTES
    propose(replicator, TakeLock("invoices", lease, "web-1", 60_000)).result(DEADLINE_S)
    waiter = Waiter(make_waiter_id(session, 0), "invoices", "web-2")
    marker = make_turn_request(session)
    poll = replicator.renew_leases([marker], [waiter])
    wait(lambda: replicator.renew_leases().result(DEADLINE_S).waiting == (waiter,))
    assert not poll.done()
    propose(replicator, DropLocks([["invoices", lease]])).result(DEADLINE_S)
    assert poll.result(DEADLINE_S) == Renewal(frozenset([marker]), frozenset([waiter.waiter]))


def test_single_voter_reports_itself_as_leader(replicator: Replicator) -> None:
    propose(replicator, put("web")).result(DEADLINE_S)
    status = replicator.status()
    assert status.mode is Mode.NORMAL
    assert status.role == "leader"
    assert status.leader_id == status.member_id
    assert [member.voter for member in status.members] == [True]
    assert status.first_index <= status.applied_index <= status.commit_index <= status.last_index


def test_closed_replicator_fails_writes_and_barriers(replicator: Replicator) -> None:
    replicator.close()
    replicator.close()
    with pytest.raises(HeroctlError):
        propose(replicator, put("web")).result(DEADLINE_S)
    with pytest.raises(HeroctlError):
        replicator.read_barrier().result(DEADLINE_S)
