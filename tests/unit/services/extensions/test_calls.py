"""Extension calls run on one node, and only their effects are replicated."""

from __future__ import annotations

import itertools
import logging
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core import (
    CallStamp,
    Conflict,
    Extension,
    HeroctlError,
    Invalid,
    NotApplied,
    OutcomeUnknown,
    Refusal,
    Reply,
    TableView,
    TooLarge,
    UnsupportedVersion,
    UsageError,
    Written,
    limits,
)
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.access_control.authorization import Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.audit import describe_action
from heroctl_core.state.commands import CallExtension, CommitEffects
from heroctl_core.state.envelope import decode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.polling import DEADLINE_S
from tests.harness.simulation.machine import load_dump
from tests.harness.watches import actor, take_changes

BIG = {str(number): bytes(100_000) for number in range(3)}


def apply(rows: TableView, payload: bytes, stamp: CallStamp) -> Any:
    """Run the action that the payload names on the key that follows it."""
    action, _, key = payload.decode().partition(" ")
    number = b"%d" % (int(rows.get(key) or 0) + 1) if action in ("add", "bump") else b""
    actions: dict[str, Callable[[], object]] = {
        "add": lambda: Reply({key: number}, number),
        "bump": lambda: {key: number},
        "take": lambda: Reply({key: None}, b"%b" % rows.get(key)),
        "claim": lambda: Refusal("conflict", "taken") if rows.get(key) else {key: b"1"},
        "need": lambda: {} if rows.get(key) else Refusal("not_found", "absent"),
        "count": lambda: Reply({}, b"%d" % rows.count),
        "list": lambda: Reply({}, b"%d" % len(list(rows.by_name()))),
        "probe": lambda: Reply({}, b"%d" % sum(bool(rows.get(str(n))) for n in range(800))),
        "time": lambda: Reply({}, b"%d" % stamp.time_ms),
        "revision": lambda: {key: b"%d" % stamp.revision},
        "revision-reply": lambda: Reply({}, b"%d" % stamp.revision),
        "big": lambda: BIG,
        "big-reply": lambda: Reply(BIG, b""),
        "huge-row": lambda: {key: bytes(limits.ENTRY_BYTES)},
        "result": lambda: Reply({}, bytes(int(key))),
        "text-result": lambda: Reply({}, key),
        "exit": lambda: exit(key),
    }
    return actions[action]()


class Node:
    """A catalogue on a shared replicator. `interfere` runs once, just after the next `apply`."""

    def __init__(self, replicator: InMemoryReplicator, version: int = 1) -> None:
        self.interfere: Callable[[], object] | None = None
        self.runs = 0
        self.extension = Extension("t", self._apply, version)
        self.catalogue = Catalogue(replicator, Keyring.create, extensions=[self.extension])
        self.table = self.catalogue.extensions["t"]
        self.call = self.table.call

    def _apply(self, rows: TableView, payload: bytes, stamp: CallStamp) -> Any:
        assert isinstance(rows, TableView) and isinstance(stamp, CallStamp)
        self.runs += 1
        interfere = self.interfere
        self.interfere = None
        try:
            return apply(rows, payload, stamp)
        finally:
            if interfere is not None:
                interfere()

    def submit(self, payload: bytes) -> Future[Outcome]:
        return self.catalogue.submit(self.table.call_command(payload))


class LoggingReplicator(InMemoryReplicator):
    """A replicator that keeps its log."""

    def __init__(self, clock: ManualClock) -> None:
        super().__init__(clock)
        self.machine.register([Extension("t", apply, 2)])
        self.log: list[tuple[bytes, bytes]] = []
        self.after_proposal: Callable[[], object] = lambda: None

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        self.log.append((command, request_id))
        future = super().propose(command, request_id)
        self.after_proposal()
        return future

    def list_commands(self) -> list[type]:
        return [type(decode(command).command) for command, _ in self.log]


@pytest.fixture
def raft(clock: ManualClock) -> LoggingReplicator:
    return LoggingReplicator(clock)


@pytest.fixture
def start(raft: LoggingReplicator) -> Iterator[Callable[..., Node]]:
    nodes: list[Node] = []

    def start_node(version: int = 1) -> Node:
        nodes.append(Node(raft, version))
        return nodes[-1]

    yield start_node
    for node in nodes:
        node.catalogue.calls.close()


@pytest.fixture
def a(start: Callable[..., Node]) -> Node:
    return start()


@pytest.fixture
def b(start: Callable[..., Node]) -> Node:
    return start()


def test_results_are_consecutive_under_contention(a: Node, b: Node) -> None:
    futures = [node.submit(b"add n") for _ in range(50) for node in (a, b)]
    outcomes: list[Any] = [future.result(DEADLINE_S) for future in futures]
    assert sorted(int(outcome.result) for outcome in outcomes) == list(range(1, 101))
    assert all(int(outcome.result) == outcome.revision for outcome in outcomes)


def test_call_without_a_reply_is_still_a_plain_write(a: Node) -> None:
    called = a.call(b"bump n")
    assert (called.result, called, hash(called)) == (None, Written(1), hash(Written(1)))


def test_stale_attempt_runs_again_and_leaves_no_trace(
    a: Node, b: Node, raft: LoggingReplicator
) -> None:
    watch = b.catalogue.watches.open("ext-t/")
    a.interfere = lambda: b.call(b"add n")
    called = a.call(b"add n")
    assert (called.revision, called.result, a.runs, len(raft.log)) == (2, b"2", 2, 3)
    records = raft.machine.audit.iter_newest_first()
    operations = [describe_action(*record[5:7]) for record in records]
    assert operations == [["call extension t", "put ext-t n"]] * 2
    assert [change.value.row for change in take_changes(watch, 2)] == [b"1", b"2"]


def test_change_of_another_row_does_not_repeat_a_call(a: Node, b: Node) -> None:
    a.interfere = lambda: b.call(b"add other")
    assert (a.call(b"add n").result, a.runs) == (b"1", 1)


@pytest.mark.parametrize("payload", [b"count", b"list", b"probe"])
def test_scan_sees_a_row_that_was_inserted_meanwhile(a: Node, b: Node, payload: bytes) -> None:
    a.interfere = lambda: b.call(b"add 299")
    assert a.call(payload).result == b"1"


def test_absent_row_is_a_condition_too(a: Node, b: Node) -> None:
    a.interfere = lambda: b.call(b"claim seat")
    with pytest.raises(Conflict, match="taken"):
        a.call(b"claim seat")


@pytest.mark.parametrize("payload", [b"need n", b"take n"])
def test_stale_refusal_or_exception_is_not_reported(a: Node, b: Node, payload: bytes) -> None:
    a.interfere = lambda: b.call(b"add n")
    assert a.call(payload).revision == 2


def test_resent_attempt_cannot_commit_after_a_refusal(
    a: Node, b: Node, raft: LoggingReplicator
) -> None:
    a.interfere = lambda: b.call(b"claim seat")
    with pytest.raises(Conflict):
        a.call(b"claim seat")
    first_attempt = raft.log[1]
    b.call(b"take seat")
    assert raft.propose(*first_attempt).result() == Rejected("conflict", "taken", 1)
    assert a.table.get("seat") is None


def test_error_after_a_stale_attempt_means_an_unknown_outcome(
    a: Node, b: Node, raft: LoggingReplicator
) -> None:
    """A resent copy of the first attempt could still commit."""

    def interfere() -> None:
        b.call(b"add n")
        raft.after_proposal = raft.go_read_only

    a.interfere = interfere
    with pytest.raises(OutcomeUnknown) as caught:
        a.call(b"add n", request_id=bytes(16))
    assert caught.value.request_id == bytes(16)


def test_rows_of_a_restore_are_compared_by_value(a: Node, raft: LoggingReplicator) -> None:
    a.call(b"add n")
    a.interfere = lambda: raft.machine.load([("ext-t", "n", b"7")], revision=1, epoch=2, time_ms=0)
    assert a.call(b"add n").result == b"8"


def test_time_lies_between_the_last_used_time_and_the_entry(
    a: Node, b: Node, raft: LoggingReplicator, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def use_later_time() -> None:
        clock.advance(1)
        b.call(b"time")
        raft.machine = load_dump(raft.machine, raft.machine.dump())

    a.interfere = use_later_time
    assert a.call(b"time").result == b"%d" % clock.time_ms()
    monkeypatch.setattr(raft, "time_ms", lambda: clock.time_ms() + 500)
    assert a.call(b"time").result == b"%d" % clock.time_ms()


def test_retry_returns_the_first_result_also_after_a_snapshot(
    a: Node, b: Node, raft: LoggingReplicator
) -> None:
    a.call(b"add n")
    first = a.call(b"take n", request_id="once")
    raft.machine = load_dump(raft.machine, raft.machine.dump())
    again = b.call(b"take n", request_id="once")
    assert (again.revision, again.result, b.runs) == (first.revision, b"1", 0)


def test_evicted_result_raises_when_it_is_read(
    a: Node, raft: LoggingReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "RESULTS_BYTES", 25)
    for key in "123":
        a.call(b"result 10", request_id=key)
    raft.machine = load_dump(raft.machine, raft.machine.dump())
    assert a.call(b"result 10", request_id="2").result == bytes(10)
    evicted = a.call(b"result 10", request_id="1")
    with pytest.raises(HeroctlError, match="applied at revision 1, but its result is no longer"):
        _ = evicted.result


def test_results_leave_with_their_request_ids(
    a: Node, raft: LoggingReplicator, clock: ManualClock
) -> None:
    a.call(b"result 1000")
    clock.advance(limits.REQUEST_AGE_MS / 1000 + 1)
    a.call(b"bump n")
    assert (raft.machine._requests._results, raft.machine._requests._results_bytes) == ({}, 0)


@pytest.mark.parametrize(
    ("payload", "error", "message"),
    [
        (b"exit now", Invalid, "cannot apply this payload: SystemExit"),
        (b"result 65537", TooLarge, "a result of 65537 bytes, the limit is 65536"),
        (b"text-result x", Invalid, "a result that is not bytes"),
        (b"huge-row n", TooLarge, "ext-t n has 262144 bytes"),
        (b"bump ", Invalid, "a key of extension t must be text"),
    ],
)
def test_faulty_call_is_refused_through_the_log(
    a: Node, raft: LoggingReplicator, payload: bytes, error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        a.call(payload)
    assert a.call(b"result 65536").revision == 1
    assert raft.list_commands() == [CommitEffects] * 2


def test_text_of_an_exception_reaches_only_callers_who_may_read(
    a: Node, raft: LoggingReplicator, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(Invalid, match=r"KeyError\('hunter2'\)") as caught:
        a.call(b"hunter2")
    assert isinstance(caught.value.__cause__, KeyError)
    with pytest.raises(Invalid, match=r"payload: KeyError$") as caught:
        a.call(b"hunter2", actor=actor(Rule("extension", "t", ("write",))))
    assert caught.value.__cause__ is None
    assert "KeyError in " in caplog.text and "hunter2" not in caplog.text
    assert not any(b"hunter2" in command for command, _ in raft.log)


def test_log_replays_without_the_extension(
    a: Node, raft: LoggingReplicator, clock: ManualClock
) -> None:
    for payload in (b"add n", b"time", b"take n", b"take n", b"add m"):
        a.submit(payload).result(DEADLINE_S)
    server = InMemoryReplicator(clock, StateMachine())
    for command in raft.log:
        server.propose(*command).result()
    assert server.machine.fingerprints() == raft.machine.fingerprints()
    assert server.machine.audit.head() == raft.machine.audit.head()


def test_submitted_calls_and_later_writes_keep_their_order(a: Node, b: Node) -> None:
    may_continue = threading.Event()
    a.interfere = lambda: may_continue.wait(DEADLINE_S)
    futures = [a.submit(b"add n"), a.submit(b"add m")]
    futures += [a.catalogue.submit(a.catalogue.settings.put_command("s", 1)), a.submit(b"add n")]
    other_caller = threading.Thread(target=b.call, args=(b"add n",))
    other_caller.start()
    other_caller.join()
    may_continue.set()
    last = a.catalogue.settings.put("s", 2)
    assert [future.result().revision for future in futures] + [last.revision] == [2, 3, 4, 5, 6]


def test_long_sequence_of_calls_and_writes_does_not_expire(
    a: Node, raft: LoggingReplicator, clock: ManualClock
) -> None:
    a.catalogue.calls._clock_s, may_continue = clock.monotonic_s, threading.Event()
    a.interfere = lambda: may_continue.wait(DEADLINE_S)
    raft.after_proposal = lambda: clock.advance(1)
    commands = [a.table.call_command(b"add n"), a.catalogue.settings.put_command("s", 1)] * 10
    futures = list(map(a.catalogue.submit, commands))
    may_continue.set()
    assert [future.result(DEADLINE_S).revision for future in futures] == list(range(1, 21))


def test_call_does_not_overtake_a_stale_call_of_its_round(a: Node, b: Node) -> None:
    futures: list[Future[Outcome]] = []

    def queue_round() -> None:
        futures.extend([a.submit(b"add n"), a.submit(b"add m")])
        a.interfere = lambda: b.call(b"add n")

    a.interfere = queue_round
    a.call(b"add first")
    assert [future.result(DEADLINE_S).revision for future in futures] == [3, 4]


def test_calls_that_the_leader_runs_interleave_with_the_others(
    a: Node, raft: LoggingReplicator, caplog: pytest.LogCaptureFixture
) -> None:
    payloads = [b"add n", b"revision n", b"revision m", b"add n", b"big", b"add m"]
    outcomes = [future.result(DEADLINE_S) for future in list(map(a.submit, payloads))]
    results = [b"1", None, None, b"3", None, b"4"]
    assert outcomes == list(itertools.starmap(Applied, enumerate(results, 1)))
    has_payload = [command is CallExtension for command in raft.list_commands()]
    assert has_payload == [result is None for result in results]
    assert not [record for record in caplog.records if record.levelno == logging.WARNING]


def test_slow_stale_call_gets_a_long_turn_and_waits_for_calls_in_flight(
    a: Node, b: Node, raft: LoggingReplicator, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = a.catalogue.calls
    calls._clock_s = clock.monotonic_s
    monkeypatch.setattr(calls, "start", lambda: None)
    a.interfere = lambda: (b.call(b"add n"), clock.advance(1.25))
    scan = a.submit(b"count")
    calls.advance()
    assert 2500 < raft.machine.turns.find_start_ms(b"other") - clock.time_ms() < 3000
    calls.advance()
    assert a.runs == 1
    clock.advance(0.13)
    calls.advance()
    calls.advance()
    assert scan.result(0) == Applied(2, b"1")


def test_older_version_neither_runs_on_newer_rows_nor_reads_them(
    a: Node, start: Callable[..., Node]
) -> None:
    newer = start(2)
    a.call(b"add n")
    a.interfere = lambda: newer.call(b"add other")
    with pytest.raises(OutcomeUnknown):
        a.call(b"add n")
    with pytest.raises(NotApplied, match="version 2 of extension t wrote its rows"):
        a.call(b"add n")
    for read in (lambda: a.table.get("n"), a.table.list, a.table.follow):
        with pytest.raises(UnsupportedVersion, match="version 2 of extension t"):
            read()
    assert newer.table.get("n") == b"1"


def test_apply_cannot_wait_for_another_call(a: Node) -> None:
    a.interfere = lambda: a.call(b"add m")
    with pytest.raises(Invalid) as caught:
        a.call(b"add n")
    assert isinstance(caught.value.__cause__, UsageError)


def test_calls_expire_behind_an_apply_that_hangs(
    a: Node, raft: LoggingReplicator, clock: ManualClock
) -> None:
    calls = a.catalogue.calls
    is_hanging = threading.Event()
    may_continue = threading.Event()
    calls._clock_s = clock.monotonic_s
    a.interfere = lambda: (is_hanging.set(), may_continue.wait(DEADLINE_S))
    futures = [a.submit(b"add n"), a.submit(b"add n")]
    assert is_hanging.wait(DEADLINE_S)
    clock.advance(6)
    calls.fail_expired()
    assert [type(future.exception(0)) for future in futures] == [NotApplied] * 2
    assert a.catalogue.settings.put("s", 1).revision == 1
    may_continue.set()
    assert a.call(b"add n").result == b"1"
