"""Run a command, and restart it whenever its variables change.

After a signal that stops it, the command is never restarted. As process 1, this also reaps orphans.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from heroctl_core.base import portable

from ..terminal import launch, output, signals
from .changes import ChangeMonitor

Environment = Mapping[bytes, bytes]

STOP_TIMEOUT_S: Final = 30.0  # A command that ignores SIGTERM is killed after this time.
# These are names, because not every platform that imports this module has the signals.
_TERMINAL_SIGNALS: Final = ("SIGINT", "SIGQUIT")
_STOP_SIGNALS: Final = (*_TERMINAL_SIGNALS, "SIGTERM")
_FORWARDED_SIGNALS: Final = (*_STOP_SIGNALS, "SIGHUP", "SIGUSR1", "SIGUSR2")
_ENVIRONMENT_READ: Final = 0  # This shares the queue with signals, whose numbers are positive.
_POLL_INTERVAL_S: Final = 1.0


def _list_changed_variables(old: Environment, new: Environment) -> list[str]:
    return sorted({os.fsdecode(name) for name, _ in old.items() ^ new.items()})


class RestartingCommand:
    """A command that always runs with the latest environment."""

    def __init__(self, command: Sequence[str], environment: Environment) -> None:
        self._command = command
        self._environment = environment
        forwarded = [signal.Signals[name] for name in _FORWARDED_SIGNALS]
        self._ignored = [s for s in forwarded if signal.getsignal(s) is signal.SIG_IGN]
        self._events = signals.create_signal_queue(signal.SIGCHLD, *forwarded)
        # On a terminal, the command stays in our process group so that it can read input.
        self._has_own_group = not sys.stdin.isatty()

    def run(self, monitor: ChangeMonitor, read_environment: Callable[[], Environment]) -> int:
        """Run the command until it exits by itself or on a signal, and return its exit code."""

        def refresh() -> None:
            self._environment = read_environment()
            self._events.put(_ENVIRONMENT_READ)

        fallback = "the command keeps its current values"
        threading.Thread(target=monitor.run, args=(refresh, fallback), daemon=True).start()
        while (code := self._run_once(self._environment)) is None:
            pass
        return code if code >= 0 else 128 - code

    def _run_once(self, environment: Environment) -> int | None:
        """Run the command and return its exit status, or None if it was stopped for a restart."""
        child = self._start(environment)
        kill_at_s = None
        is_stopping = False
        latest = environment
        while (code := child.poll()) is None:
            number = signals.wait_for_signal(self._events, _POLL_INTERVAL_S)
            signals.reap_orphans([child.pid])
            if number and number != signal.SIGCHLD:
                received = signal.Signals(number)
                is_stopping |= received.name in _STOP_SIGNALS
                self._forward_signal(child, received)
            if kill_at_s is None and self._environment != latest:
                previous = latest
                latest = self._environment
                if is_stopping:
                    output.warn("values changed, but a stopping command is not restarted")
                    continue
                names = ", ".join(_list_changed_variables(previous, latest))
                output.print_notice(f"values changed ({names}): restarting the command")
                kill_at_s = time.monotonic() + STOP_TIMEOUT_S
                self._signal_all(child, signal.SIGTERM)
            elif kill_at_s is not None and time.monotonic() >= kill_at_s:
                self._signal_all(child, signal.SIGKILL)
        if kill_at_s is None or is_stopping:
            return code
        self._wait_for_process_group(child, kill_at_s)
        return None

    def _start(self, environment: Environment) -> subprocess.Popen[bytes]:
        """Start the command with the files and ignored signals that it would have without restarts.

        Otherwise, the SIGHUP of a closed terminal would end a command that runs under `nohup`.
        """
        handlers = {number: signal.signal(number, signal.SIG_IGN) for number in self._ignored}
        try:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", launch.__file__, str(os.getpid()), *self._command],
                env=environment,
                process_group=0 if self._has_own_group else None,
                close_fds=False,
            )
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)

    def _forward_signal(self, child: subprocess.Popen[bytes], number: signal.Signals) -> None:
        if not self._has_own_group and number.name in _TERMINAL_SIGNALS:
            return  # The terminal has already sent it to the whole group.
        if number.name in _STOP_SIGNALS:
            self._signal_all(child, number)
        else:  # A server passes a request to reload on to its workers itself.
            child.send_signal(number)

    def _signal_all(self, child: subprocess.Popen[bytes], number: int) -> None:
        with suppress(ProcessLookupError):
            (portable.signal_group if self._has_own_group else os.kill)(child.pid, number)

    def _wait_for_process_group(self, child: subprocess.Popen[bytes], kill_at_s: float) -> None:
        """Wait for the children of a wrapper script, which may still hold the service's port."""
        while self._has_own_group:
            with suppress(ChildProcessError):  # As process 1, this adopts the orphans.
                os.waitpid(-child.pid, os.WNOHANG)
            if time.monotonic() >= kill_at_s:
                portable.signal_group(child.pid, signal.SIGKILL)
                return
            if not portable.signal_group(child.pid, 0):
                return
            time.sleep(0.05)
