"""The thread that keeps one local copy right, also after a fork."""

from __future__ import annotations

import logging
import random
import threading
from collections.abc import Callable, Iterator
from typing import Final, Generic, Protocol, TypeVar

from ..base.clock import awake_s
from ..base.files import tell_of_forks
from ..errors import CommandRejected, HeroctlError, NodeFault, NotApplied, UsageError
from .contents import Contents

T = TypeVar("T")

FIRST_S: Final = 15.0  # the first rows come within this time, or who asks for them hears why not
_NEWS_S: Final = 2.0  # so long the first read in a fork waits for news; then it takes what is there
_PAUSES_S: Final = (0.1, 5.0)  # random, up to the first number, which doubles up to the second
_LOOKS_S: Final = (0.002, 0.1)  # how often a stream is woken while somebody waits

log = logging.getLogger("heroctl.copies")


class Source(Protocol[T]):
    """Where the rows of a copy come from."""

    def tell(self, contents: Contents[T], told: threading.Event) -> None:
        """Tells the contents all that happens behind their cursor, or every row first, until the
        stream breaks: a HeroctlError says why. `told` is set after each `reach`. Of no use to
        ask again: CommandRejected, but for denied, and UsageError. Returns when nothing will ever
        come any more, and the rows stay."""

    def wake(self) -> None:
        """Somebody waits: `tell` says soon how far it is. Any thread."""

    def close(self) -> None:
        """Has `tell` end soon. Any thread."""


class Follower(Generic[T]):
    """Has a source tell its changes, again whenever the stream breaks. Any thread.

    Who waits does so between the steps of an iterator, which gives the seconds until the next look:
    a thread and a task wait in different ways.
    """

    def __init__(self, noun: str, source: Source[T]) -> None:
        self._noun = noun
        self._source = source
        self._contents: Contents[T] = Contents()
        self._end: HeroctlError | None = None  # why nothing can be read here any more
        self._trouble: HeroctlError | None = None  # why there is no stream at this moment
        self.leave_to_parent()
        tell_of_forks(self)

    def begin(self) -> Iterator[float]:
        """Until the first rows are there; raises why there are none."""
        contents = self._contents
        self._start()
        self._is_followed = True
        come = -1
        while come < contents.coming:  # many rows take as long as they take
            come = contents.coming
            yield from self._looks(
                lambda: contents.cursor or contents.refused or self._end, FIRST_S
            )
        if contents.cursor is None:
            told = f"no {self._noun} was told within {FIRST_S:g} s"
            raise contents.refused or self._end or self._trouble or NotApplied(told)

    def reach(self, revision: int, timeout_s: float) -> Iterator[float]:
        """Until the rows have every change up to there; NotApplied after that time."""
        if type(revision) is not int or revision < 0:
            raise UsageError(f"revision is {revision!r}, not a number from 0")
        if type(timeout_s) not in (int, float) or not timeout_s >= 0:
            raise UsageError(f"timeout_s is {timeout_s!r}, not a number of seconds")
        yield from self._looks(lambda: self.now().revision >= revision, timeout_s)
        if (reached := self.now().revision) < revision:
            raise NotApplied(
                f"the copy of each {self._noun} is at revision {reached}, not yet at {revision}, "
                f"after {timeout_s:g} s",
                hint="wait again, or read what is there: age_s says how old it may be",
            )

    def pause(self, seconds: float) -> None:
        """Waits so long, or until there is news; for a thread."""
        self._told.wait(seconds)

    def now(self) -> Contents[T]:
        """What readers may see; else why they may not."""
        if not self._is_followed:  # in a fork, which may be hours older than its parent
            with self._beginning:
                if not self._is_followed:
                    self._start()
                    for seconds in self._looks(lambda: self._contents.is_current, _NEWS_S):
                        self.pause(seconds)
                    self._is_followed = True
        if (error := self._end or self._contents.refused) is not None:
            raise error.with_traceback(None)  # it would grow with every read
        return self._contents

    def end(self, error: HeroctlError) -> None:
        """Nothing can be read any more, for this reason. Idempotent."""
        self._end = self._end or error
        self._ended.set()
        self._told.set()
        self._source.close()

    def leave_to_parent(self) -> None:
        """In a fork, where no thread runs: the next read begins one, which goes on from here."""
        self._contents.begin_stream()
        self._is_followed = False
        self._beginning = threading.Lock()
        self._told = threading.Event()
        self._ended = threading.Event()

    def _looks(self, is_there: Callable[[], object], timeout_s: float) -> Iterator[float]:
        until_s, look_s = awake_s() + timeout_s, _LOOKS_S[0]
        while not is_there() and (left_s := until_s - awake_s()) > 0:
            self._told.clear()
            self._source.wake()
            yield min(left_s, look_s)
            look_s = min(2 * look_s, _LOOKS_S[1])

    def _start(self) -> None:
        if self._end is None:
            threading.Thread(target=self._run, name="heroctl-copy", daemon=True).start()

    def _run(self) -> None:
        pause_s = _PAUSES_S[0]
        while self._end is None:
            cursor = self._contents.cursor
            self._contents.begin_stream()
            try:
                self._source.tell(self._contents, self._told)
                return
            except HeroctlError as error:
                self._fail(error)
                if cursor != self._contents.cursor:  # it was well in between
                    pause_s = _PAUSES_S[0]
                self._ended.wait(random.uniform(0, pause_s))
                if pause_s < _PAUSES_S[1] <= 2 * pause_s:  # once, when it is more than a moment
                    log.warning("the copy of each %s gets no news: %s", self._noun, error)
                pause_s = min(2 * pause_s, _PAUSES_S[1])
            except Exception as error:  # or readers would take old rows for new ones
                log.exception("the copy of each %s ended", self._noun)
                self.end(NodeFault(f"the copy of each {self._noun} ended: {error!r}"))

    def _fail(self, error: HeroctlError) -> None:
        """The stream broke, for that reason."""
        self._trouble = error
        if error.reason == "denied":  # rights may come back
            self._contents.refuse(error)
            self._told.set()
        elif isinstance(error, CommandRejected | UsageError):
            self.end(error)
        else:
            log.info("the copy of each %s goes on soon: %s", self._noun, error)
