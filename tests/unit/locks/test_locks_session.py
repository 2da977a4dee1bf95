"""The locks of one process: its own clock ends them first, and one message renews them all."""

from __future__ import annotations

import os
import threading
from asyncio import CancelledError
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core.errors import CommandRejected, LockLost, NotApplied, OutcomeUnknown, UsageError
from heroctl_core.locks import election, lock, session
from heroctl_core.locks.election import Election
from heroctl_core.locks.lock import Lock
from heroctl_core.locks.session import LockSession
from heroctl_core.raft.interface import Renewal, Waiter
from tests.harness.clock import ManualClock
from tests.harness.polling import wait

HELD = CommandRejected("conflict", "lock a is held by web-2")


class Desk:
    """Gives locks as the test says, and notes what it was asked."""

    poll_interval_s = 0.01

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.answers: list[Exception | float] = []  # of takes: an error, or how long one takes
        self.taken: list[tuple[str, bytes, bytes]] = []  # name, lease, request
        self.asked: list[tuple[Mapping[bytes, str], Collection[Waiter], Future[Renewal]]] = []
        self.released: list[bytes] = []
        self.takes_s = 0.0  # each time
        self.seen = 0

    def take(
        self, name: str, lease: bytes, holder: str, ttl_s: float, note: str, request_id: bytes
    ) -> int:
        self.taken.append((name, lease, request_id))
        self.clock.advance(self.takes_s)
        answer = self.answers.pop(0) if self.answers else 0.0
        if isinstance(answer, Exception):
            raise answer
        self.clock.advance(answer)
        return len(self.taken)

    def renew(self, leases: Mapping[bytes, str], waiting: Collection[Waiter]) -> Future[Renewal]:
        future: Future[Renewal] = Future()
        self.asked.append((leases, waiting, future))
        return future

    def release(self, name: str, lease: bytes) -> Future[Any]:
        self.released.append(lease)
        future: Future[Any] = Future()
        future.set_result(None)
        return future

    def new_request_id(self) -> bytes:
        return os.urandom(16)

    def count_changes(self) -> int:
        return self.seen


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    found = ManualClock()
    for module in (lock, session):
        monkeypatch.setattr(module, "seconds_since_boot", found.monotonic_s)
    return found


@pytest.fixture
def desk(clock: ManualClock) -> Desk:
    return Desk(clock)


@pytest.fixture
def locks(desk: Desk) -> Iterator[LockSession]:
    found = LockSession(desk, "web-1")
    yield found
    found.close()


def later(locks: LockSession, clock: ManualClock, seconds: float) -> None:
    """Lets time go by, which the session's thread notices."""
    clock.advance(seconds)
    locks._wake.set()


def test_one_message_renews_all_locks(desk: Desk, locks: LockSession, clock: ManualClock) -> None:
    """From the moment when it was sent, not when the answer came."""
    held = [locks.acquire(name) for name in ("a", "b", "c")]
    later(locks, clock, 3.0)
    wait(lambda: desk.asked)
    leases, _, answer = desk.asked[0]
    assert (sorted(leases.values()), len(desk.asked)) == (["a", "b", "c"], 1)
    clock.advance(5.0)
    answer.set_result(Renewal(frozenset(leases)))
    assert {each.until_s for each in held} == {3.0 + 12.0}


def test_the_holders_own_clock_ends_a_lock(
    desk: Desk, locks: LockSession, clock: ManualClock
) -> None:
    """A fifth before its ttl is over; what is confirmed later does not bring it back."""
    held = locks.acquire("a")
    later(locks, clock, 11.9)
    wait(lambda: desk.asked)
    assert held.is_held and not held.lost.is_set()
    clock.advance(0.1)
    with pytest.raises(LockLost, match="lock a is not held any more: it could not be renewed"):
        held.check()
    leases, _, answer = desk.asked[0]
    answer.set_result(Renewal(frozenset(leases)))
    assert not held.is_held and held.lost.is_set()


def test_who_waits_for_the_loss_is_told(desk: Desk, locks: LockSession, clock: ManualClock) -> None:
    """Without asking; also when the cluster says that it is gone."""
    held = locks.acquire("a"), locks.acquire("b")
    later(locks, clock, 3.0)
    wait(lambda: desk.asked)
    leases, _, answer = desk.asked[0]
    answer.set_result(Renewal(frozenset(key for key in leases if leases[key] == "a")))
    assert held[1].lost.is_set() and held[0].is_held
    later(locks, clock, 12.0)
    assert held[0].lost.wait(10)


def test_a_lost_answer_is_asked_for_again(desk: Desk, locks: LockSession) -> None:
    """By the same lease and request: it is one attempt."""
    desk.answers = [OutcomeUnknown("lost"), OutcomeUnknown("lost")]
    assert locks.acquire("a").fence == 3
    assert len(set(desk.taken)) == 1 and not desk.released


def test_an_answer_that_comes_too_late_is_worth_nothing(
    desk: Desk, locks: LockSession, clock: ManualClock
) -> None:
    """The lock could be another's by then. It is let go, and the next attempt has its own lease."""
    desk.answers = [12.0]
    with pytest.raises(NotApplied, match="lock a was granted too late"):
        locks.acquire("a", wait_s=0)
    assert locks.acquire("a").is_held
    (_, first, request), (_, second, other) = desk.taken
    assert desk.released == [first] and first != second and request != other


def test_who_waits_tries_when_it_is_his_turn(desk: Desk, locks: LockSession) -> None:
    """The leader says so; nobody hammers at it."""
    desk.answers = [HELD, HELD]
    found: list[Lock] = []
    thread = threading.Thread(target=lambda: found.append(locks.acquire("a")))
    thread.start()
    for turn in (1, 2):
        wait(lambda turn=turn: len(desk.asked) == turn)  # type: ignore[misc]
        _, [waiter], answer = desk.asked[-1]
        assert (waiter.lock, waiter.holder, len(desk.taken)) == ("a", "web-1", turn)
        answer.set_result(Renewal(frozenset(), frozenset([waiter.waiter])))
        wait(lambda turn=turn: len(desk.taken) == turn + 1)  # type: ignore[misc]
        desk.seen += 1  # this node saw a lock go: the next question comes at once
    thread.join(10)
    assert found[0].is_held


def test_who_may_not_have_the_lock_any_more_waits_no_more(desk: Desk, locks: LockSession) -> None:
    """A token can lose its right, or end, while somebody waits with it."""
    denied = CommandRejected("denied", "web-1 may not write lock a")
    desk.answers = [HELD, denied]
    ended: list[CommandRejected] = []

    def take() -> None:
        try:
            locks.acquire("a")
        except CommandRejected as error:
            ended.append(error)

    thread = threading.Thread(target=take)
    thread.start()
    wait(lambda: desk.asked)
    desk.asked[0][2].set_exception(denied)
    thread.join(3)
    assert ended == [denied]


def test_a_question_that_is_dropped_at_the_end_is_no_defect(
    desk: Desk, locks: LockSession, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    """Whoever ends while he waits saw a traceback."""
    locks.acquire("a")
    later(locks, clock, 3.0)
    wait(lambda: desk.asked)
    assert desk.asked[0][2].cancel()
    assert caplog.text == ""


def test_the_wait_ends_with_the_holders_name(desk: Desk, locks: LockSession) -> None:
    """After one last try."""
    desk.answers, desk.takes_s = [HELD, HELD], 1.0
    with pytest.raises(CommandRejected, match="lock a is held by web-2"):
        locks.acquire("a", wait_s=1.01)
    assert len(desk.taken) == 2
    with pytest.raises(UsageError, match="wait_s is -1"):
        locks.acquire("a", wait_s=-1)
    desk.answers = [CommandRejected("invalid", "no")]
    with pytest.raises(CommandRejected, match="no"):
        locks.acquire("a")  # waiting would not help


def test_a_lock_is_given_back_once(desk: Desk, locks: LockSession) -> None:
    """By the end of the block, whatever ended it."""
    with pytest.raises(KeyError), locks.acquire("a") as held:
        raise KeyError
    held.release()
    assert len(desk.released) == 1 and not held.is_held and not held.lost.is_set()
    with pytest.raises(LockLost, match="it was released"):
        held.check()


def test_a_closed_session_has_no_locks(desk: Desk, locks: LockSession) -> None:
    """They are not given back: what was begun under them may still go on."""
    held = locks.acquire("a")
    desk.answers = [HELD] * 9
    ended: list[BaseException] = []

    def take() -> None:
        try:
            locks.acquire("a")
        except CommandRejected as error:
            ended.append(error)

    thread = threading.Thread(target=take)
    thread.start()
    wait(lambda: locks._queue)
    locks.close()
    thread.join(10)
    assert ended and held.lost.is_set() and not desk.released


def test_a_fork_has_no_locks(locks: LockSession) -> None:
    """Its parent has them still."""
    held = locks.acquire("a")
    if not (child := os.fork()):
        os._exit(0 if held.lost.is_set() and not held.is_held else 1)
    assert os.waitpid(child, 0)[1] == 0
    assert held.is_held


@pytest.mark.parametrize("error", [ValueError("a mistake"), SystemExit(3), CancelledError()])
def test_an_elected_process_works_until_it_loses(
    desk: Desk, locks: LockSession, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    """Work that fails or returns is begun anew, under another lock, also when it would end a
    program; closing ends it."""
    monkeypatch.setattr(election, "_PAUSE_S", 0.0)
    begun: list[Lock] = []

    def work(held: Lock) -> None:
        begun.append(held)
        if len(begun) == 1:
            raise error
        held.lost.wait(10)

    candidate = Election(locks, "boss", work)
    wait(lambda: len(begun) == 2)
    assert begun[1].is_held and desk.released == [begun[0].lease]
    candidate.close()
    assert not begun[1].is_held and len(desk.released) == 2 and len(begun) == 2
