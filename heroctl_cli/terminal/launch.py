"""Execute a command so that the kernel kills it when its parent process exits.

Usage: `python launch.py PID COMMAND...`, where PID is the parent. This is a separate program
because only the child process itself can request the parent-death signal, before it executes the
command. It uses only the standard library. Other systems than Linux have no such signal, and rely
on the guard process of under_lock.py.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    parent, *command = sys.argv[1:]
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != int(parent):  # The parent exited before the signal was requested.
        sys.exit(1)
    # Python ignores these signals, and the command would inherit that.
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)  # noqa: S606 – runs the operator's command without a shell
    except OSError as error:
        sys.stderr.write(f"error: {command[0]}: {str(error.strerror).lower()}\n")
        sys.exit(127 if isinstance(error, FileNotFoundError) else 126)
