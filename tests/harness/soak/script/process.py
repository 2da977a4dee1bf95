"""Follow a run of the script through its phases, and kill it when that is due."""

from __future__ import annotations

import math
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Final

from .kills import Kill, Phase, PhaseLength

_STEP: Final = "step"
_CLOSED: Final = "closed"
_EXITED: Final = "exited"
_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class RunOutcome:
    """How a run has ended.

    Attributes:
        lengths: The length of each phase that the run has completed.
        killed_in: The phase that a planned kill has interrupted, if any.
        failure: Why the run has neither closed cleanly nor been killed as planned.
    """

    lengths: Mapping[Phase, PhaseLength]
    killed_in: Phase | None = None
    failure: str | None = None


class RunFollower:
    """The observer of one process. A kill whose phase ends too early does not happen."""

    def __init__(self, process: subprocess.Popen[str], kill: Kill | None) -> None:
        self._process = process
        self._kill = kill
        self._events = SimpleQueue[str]()
        self._lengths: dict[Phase, PhaseLength] = {}
        self._phase: Phase | None = None
        self._began_s = 0.0
        self._step_count = 0
        self._was_killed = False

    def count_step(self) -> None:
        """Count a step that the script does not print. Thread-safe."""
        self._events.put(_STEP)

    def wait_for_exit(self, is_overdue: Callable[[], bool]) -> RunOutcome:
        """Block until the process has exited, and kill it if it is overdue."""
        threading.Thread(target=self._read_events, args=(self._process.stdout,)).start()
        while (event := self._wait_for_event()) != _EXITED:
            if event is not None:
                self._record_event(event)
            if self._compute_time_until_kill_s() <= 0:
                self._process.kill()
                self._was_killed = True
            elif is_overdue():
                self._process.kill()
                return RunOutcome(self._lengths, failure=f"hangs in {self._phase or 'its exit'}")
        code = self._process.wait()
        if self._was_killed and code <= 0:  # The kill may have arrived after `close` returned.
            return RunOutcome(self._lengths, killed_in=self._phase)
        return RunOutcome(self._lengths, failure=f"exits with {code}" if code else None)

    def _read_events(self, lines: Iterable[str]) -> None:
        for line in lines:
            self._events.put(line.strip())
        self._events.put(_EXITED)

    def _wait_for_event(self) -> str | None:
        try:
            return self._events.get(timeout=max(min(self._compute_time_until_kill_s(), _POLL_S), 0))
        except Empty:
            return None

    def _record_event(self, event: str) -> None:
        if event == _STEP:
            self._step_count += 1
            return
        now_s = time.monotonic()
        if self._phase is not None:
            self._lengths[self._phase] = PhaseLength(now_s - self._began_s, self._step_count)
        self._phase = None if event == _CLOSED else Phase(event)
        self._began_s = now_s
        self._step_count = 0

    def _compute_time_until_kill_s(self) -> float:
        kill = self._kill
        if kill is None or self._was_killed or kill.phase is not self._phase:
            return math.inf
        if self._step_count >= kill.step_count:
            return 0
        return self._began_s + kill.delay_s - time.monotonic()
