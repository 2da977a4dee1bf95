"""Run a command under a lock, and stop it before another process can acquire the lock."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from heroctl_core import Lock
from heroctl_core.base import portable
from heroctl_core.base.portable import seconds_since_boot
from heroctl_core.errors import LockLost

from . import launch, output, signals

_KILL_MARGIN_S: Final = 0.5  # SIGKILL is sent this long before the lease can expire.
_POLL_INTERVAL_S: Final = 1.0
_EXIT_POLL_INTERVAL_S: Final = 0.05
# This program kills a process or process group when the other end of its stdin pipe is closed.
_GUARD_PROGRAM: Final = "import os, sys; sys.stdin.read(1); os.kill(int(sys.argv[1]), 9)"


def start_command(
    lock: Lock, command: Sequence[str], *, own_process_group: bool, **extra_env: str
) -> subprocess.Popen[bytes]:
    """Start `command` with the lock's fencing token and `extra_env` in its environment.

    If `own_process_group` is set, the command runs in a new process group. It is killed when the
    calling thread exits.
    """
    return subprocess.Popen(
        [sys.executable, "-I", "-S", launch.__file__, str(os.getpid()), *command],
        env={**os.environ, "HEROCTL_LOCK_FENCE": str(lock.fence), **extra_env},
        process_group=0 if own_process_group else None,
    )


def build_signal_sender(
    child: subprocess.Popen[bytes], *, own_process_group: bool
) -> Callable[[int], bool]:
    """Return a function that signals the command's processes, and returns whether any is left."""
    if own_process_group:
        return partial(portable.signal_group, child.pid)
    from heroctl_core.orchestration.drivers.launcher import list_descendants

    # A process is no longer a descendant once its parent has exited, so it is remembered.
    processes = {child.pid}

    def send(number: int) -> bool:
        due = processes.union(pid for pid, _ in list_descendants(*processes))
        processes.clear()
        for pid in due:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)
                processes.add(pid)
        return bool(processes)

    return send


def supervise_command(
    child: subprocess.Popen[bytes],
    lock: Lock,
    send: Callable[[int], bool],
    wait: Callable[[float], object],
) -> int:
    """Wait for the command to exit and return its exit code, stopping it if the lock is lost.

    Processes that outlive a stopped command may run until the current lease ends, and are killed.

    Args:
        child: The running command.
        lock: The lock that the command runs under.
        send: The result of `build_signal_sender`.
        wait: Blocks for at most the given number of seconds, and may return early.

    Raises:
        LockLost: The command was stopped because the lock could not be renewed.
    """
    guard = _start_guard_process(child)
    # SIGTERM is sent this long before the lease expires.
    terminate_margin_s = lock.renewal_interval_s
    is_terminating = False
    while (code := child.poll()) is None:
        remaining_s = lock.until_s - seconds_since_boot()
        if remaining_s <= _KILL_MARGIN_S:
            send(signal.SIGKILL)
        elif not is_terminating and (remaining_s <= terminate_margin_s or not lock.is_held):
            output.warn(f"lock {lock.name} was lost: stopping the command")
            send(signal.SIGTERM)
            is_terminating = True
        next_check_s = remaining_s - (_KILL_MARGIN_S if is_terminating else terminate_margin_s)
        wait(min(_POLL_INTERVAL_S, max(0.01, next_check_s)))
        signals.reap_orphans([child.pid])
    if is_terminating or code < 0:  # A signal ends a shell at once, but maybe not its children.
        deadline_s = lock.until_s - _KILL_MARGIN_S
        while seconds_since_boot() < deadline_s and send(0):
            time.sleep(_EXIT_POLL_INTERVAL_S)
            signals.reap_orphans([])
        if send(signal.SIGKILL):
            output.warn("killed the processes that outlived the command")
    if guard is not None:
        guard.kill()
        guard.communicate()
    if is_terminating:
        raise LockLost(f"lock {lock.name} was lost: the command was stopped")
    return code if code >= 0 else 128 - code


def _start_guard_process(child: subprocess.Popen[bytes]) -> subprocess.Popen[bytes] | None:
    """Start a helper that kills the command's process group if this process is killed.

    Linux would kill only the command itself, but a script does its work in child processes. If the
    command shares our process group, the helper kills just the command; Linux needs none for that.
    """
    try:
        has_own_group = os.getpgid(child.pid) == child.pid
    except ProcessLookupError:  # macOS reports this for a child that has already exited.
        return None
    if portable.IS_LINUX and not has_own_group:
        return None
    target = -child.pid if has_own_group else child.pid
    return subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _GUARD_PROGRAM, str(target)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
