"""One lock as its holder sees it."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Protocol, runtime_checkable

from ..base.clock import awake_s
from ..errors import LockLost

# Of the ttl, from when the last renewal was sent. Clocks differ, and the leader's begins later.
USABLE: Final = 0.8
RENEWALS: Final = 5  # in one ttl: three may get lost


@runtime_checkable
class Fenced(Protocol):
    """A lock of this process, as it is: what is written under it needs no more."""

    name: str
    fence: int

    def check(self) -> None: ...


class Lock:
    """A lock that this process has; `cp.lock` takes it. Leaving the `with` block gives it back.

    It ends by this machine's own clock, before anybody else can have it, when it could not be
    renewed in time. `lost` is set soon after that, `is_held` and `check()` know it at once. What no
    program can see is a pause between a look and what follows: for that there is `fence`, a number
    that rises with each holder. Give it along, and let who stores something refuse a lower one;
    `cp.transaction(parts, under=lock)` does. Any thread; after a fork the child has no lock.
    """

    def __init__(
        self,
        name: str,
        lease: bytes,
        ttl_s: float,
        sent_s: float,
        give_back: Callable[[Lock], None],
    ) -> None:
        """`sent_s` is when it was asked for, by `clock.awake_s`."""
        self.name = name
        self.fence = 0
        self.lost = threading.Event()
        self.lease = lease
        self.ttl_s = ttl_s
        self.until_s = sent_s + ttl_s * USABLE
        self.renew_s = sent_s + ttl_s / RENEWALS
        self._give_back = give_back
        self._is_released = False
        self._why = ""

    @property
    def is_held(self) -> bool:
        """Whether it is still this process's; looks at the clock, and waits for nobody."""
        if self._why or self._is_released:
            return False
        if awake_s() >= self.until_s:
            self.lose(f"it could not be renewed within {self.ttl_s * USABLE:g} s")
            return False
        return True

    def check(self) -> None:
        """Raises LockLost unless it is held: before each step that must not be done twice."""
        if not self.is_held:
            why = self._why or "it was given back"
            raise LockLost(f"lock {self.name} is not held any more: {why}")

    def release(self) -> None:
        """Gives it back; the next one can have it when this returns. Idempotent. Without a quorum
        it waits some seconds, and the lock is free after its ttl."""
        if not self._is_released:
            self._is_released = True
            self._give_back(self)

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    # -- for the session

    def renewed(self, sent_s: float) -> None:
        """A renewal that was sent then is confirmed. What was lost by then stays lost: somebody may
        have been told so."""
        if self.is_held:
            self.until_s = max(self.until_s, sent_s + self.ttl_s * USABLE)

    def lose(self, why: str) -> None:
        """It is not held from now on, for this reason."""
        self._why = self._why or why
        self.lost.set()

    def leave_to_parent(self) -> None:
        """In the child of a fork; its copy of `lost` may be in the hands of a thread that is not
        there."""
        self._why, self._is_released = "it belongs to the process that was forked", True
        self.lost = threading.Event()
        self.lost.set()
