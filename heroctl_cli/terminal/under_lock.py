"""A command that runs while this process holds a lock, and is ended before another one may."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from typing import Final

from heroctl_core.base.clock import awake_s
from heroctl_core.errors import LockLost
from heroctl_core.locks.lock import RENEWALS, Lock

from . import launch, output

_KILL_S: Final = 0.5  # before the lock could be another's
_LOOK_S: Final = 1.0
# Ends a process group when whoever has the other end of its pipe is gone.
_GUARD: Final = "import os, sys; sys.stdin.read(1); os.killpg(int(sys.argv[1]), 9)"


def begin(
    lock: Lock, command: Sequence[str], *, is_alone: bool, **told: str
) -> subprocess.Popen[bytes]:
    """The command, with the fence and `told` in its environment. `is_alone`: in a process group of
    its own. It ends with the thread that calls this."""
    return subprocess.Popen(
        [sys.executable, "-I", "-S", launch.__file__, str(os.getpid()), *command],
        env={**os.environ, "HEROCTL_LOCK_FENCE": str(lock.fence), **told},
        process_group=0 if is_alone else None,
    )


def code_of(
    child: subprocess.Popen[bytes],
    lock: Lock,
    send: Callable[[int], None],
    wait: Callable[[float], object],
) -> int:
    """The exit code of the command, when it has ended; LockLost when it had to. `send` gives it a
    signal, `wait` returns after so many seconds, or when there may be something to do."""
    guard = _guard_of(child)
    ends_s, is_told = lock.ttl_s / RENEWALS, False  # before the lock does
    while (code := child.poll()) is None:
        left_s = lock.until_s - awake_s()
        if left_s <= _KILL_S:
            send(signal.SIGKILL)
        elif not is_told and (left_s <= ends_s or not lock.is_held):
            output.warn(f"lock {lock.name} is not held any more: the command is ended")
            send(signal.SIGTERM)
            is_told = True
        due_s = left_s - (_KILL_S if is_told else ends_s)
        wait(min(_LOOK_S, max(0.01, due_s)))
    if guard is not None:
        guard.kill()
        guard.communicate()
    if is_told:
        raise LockLost(f"lock {lock.name} is not held any more: the command was ended")
    return code if code >= 0 else 128 - code


def _guard_of(child: subprocess.Popen[bytes]) -> subprocess.Popen[bytes] | None:
    """Ends what the command has begun when this process is killed: the kernel ends the command
    alone, and a script is at work in its children. None for one in our own group."""
    if os.getpgid(child.pid) != child.pid:
        return None
    return subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _GUARD, str(child.pid)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
