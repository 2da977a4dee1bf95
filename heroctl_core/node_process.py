"""The process that runs the node for the callers of `connect`.

Usage: `python -m heroctl_core.node_process DATA_DIR/workers`. The command returns as soon as a
node process holds the lock in that directory. The node continues in the background.

After SIGTERM, it exits when its last client has gone or TERMINATION_GRACE_S has passed. It stays
longer while a client is closing, so that the client's tasks can finish.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import TYPE_CHECKING, Final

from . import limits
from .base import portable
from .base.files.ownership import chown_to_match_owner
from .base.interpreter import dedicate_process, freeze_gc, suspend_gc
from .base.redaction import redact
from .errors import HeroctlError, NodeFault
from .node.workers.environment import describe_environment
from .node.workers.run_directory import NodeOutcome, NodeRequest, RunDirectory

if TYPE_CHECKING:
    from .node.control_plane import ControlPlane

LINGER_S: Final = 30.0  # A server may recycle all of its workers at the same time.
# Workers that read at startup fail until the state is restored, and their server may then give up.
# If the node exited too, each start would begin the wait for the old cluster's silence again.
RECOVERY_LINGER_S: Final = 600.0
TERMINATION_GRACE_S: Final = 10.0  # Workers that are stopped too need the node to release locks.
_POLL_S: Final = 0.25
_LOG_BYTES: Final = 10 * limits.MIB

log = logging.getLogger("heroctl.workers")


class _RedactingFormatter(logging.Formatter):
    """A formatter that hides keys, tokens and URL credentials, as the log of a server does."""

    def format(self, record: logging.LogRecord) -> str:
        return redact(super().format(record))


def decide_exit(
    unused_s: float, since_signal_s: float | None, since_empty_s: float = math.inf
) -> str | None:
    """Return the reason for the node to exit, or None if it must keep running.

    Args:
        unused_s: The time for which the node has had no user, or 0 while it has one.
        since_signal_s: The time since it was asked to stop, or None if it was not.
        since_empty_s: The time since a node with `recover` last had no state.
    """
    if since_signal_s is not None and (unused_s > 0 or since_signal_s >= TERMINATION_GRACE_S):
        return "it received a signal"
    linger_s = RECOVERY_LINGER_S if since_empty_s < LINGER_S else LINGER_S
    return f"it has had no user for {linger_s:g} s" if unused_s >= linger_s else None


def _detach_as_node(directory: RunDirectory) -> bool:
    """Fork, and return True only in a child that has taken the node's lock.

    The parent exits, so the node is not the child of a worker, which would have to reap it.
    """
    read_fd, write_fd = os.pipe()
    if os.fork():
        os.close(write_fd)
        os.read(read_fd, 1)  # This returns when the child has tried the lock.
        return False
    is_node = directory.try_become_node()
    os.close(read_fd)
    os.close(write_fd)
    return is_node


def _open_node(directory: RunDirectory, request: NodeRequest) -> ControlPlane:
    # A process that loses the race for the lock exits without these slow imports.
    with suspend_gc():
        from .node.control_plane import ControlPlane
        from .node.workers.request import load_extensions
        from .node.workers.sealed_arguments import unseal_arguments

        portable.raise_open_file_limit()
        dedicate_process()
        extensions = load_extensions(request.extensions)
        arguments = unseal_arguments(directory, request)
        node = ControlPlane.open(**arguments, socket=True, extensions=extensions, wait_s=0)
        freeze_gc()
    return node


def _serve(directory: RunDirectory, request: NodeRequest, signals_s: list[float]) -> None:
    """Run the node until it is no longer needed, or raise the error that stopped it."""
    from .node.workers.request import list_new_modules

    with _open_node(directory, request) as node:
        directory.write_modules(
            modules := list_new_modules({}) if request.imports_user_code else {}
        )
        module_count = len(sys.modules)
        directory.write_outcome(NodeOutcome(request.fingerprint, time.time()))
        log.info("the node has started, pid %d", os.getpid())
        used_s = time.monotonic()
        reason = None
        empty_s = -math.inf
        while reason is None:
            time.sleep(_POLL_S)
            if node.fault is not None:
                raise node.fault
            if request.imports_user_code and module_count != (module_count := len(sys.modules)):
                modules |= list_new_modules(modules)  # A function may import a module when it runs.
                directory.write_modules(modules)
            now_s = time.monotonic()
            used_s = now_s if directory.has_users() else used_s
            if node._runtime.generations.may_need_recovery:
                empty_s = now_s
            since_signal_s = now_s - signals_s[0] if signals_s else None
            if signals_s and directory.has_closing_users():
                # A worker's task is finishing. If the node exited, the worker would start another,
                # which would miss the signal and keep the service from stopping.
                since_signal_s = None
            reason = decide_exit(now_s - used_s, since_signal_s, now_s - empty_s)
            if (directory.read_request() or request).fingerprint != request.fingerprint:
                reason = "a caller needs another release, other arguments or newer code"
        log.info("the node is stopping, because %s", reason)


def _record_failure(directory: RunDirectory, request: NodeRequest, error: Exception) -> None:
    from .server.wire import build_problem_document

    if not isinstance(error, HeroctlError):
        message = f"the node's process failed: {type(error).__name__}: {error}"
        error = NodeFault(message, hint=f"see {directory.log_file}")
    problem = build_problem_document(error)
    directory.write_outcome(NodeOutcome(request.fingerprint, time.time(), problem))


@contextmanager
def _hand_over_files_on_exit(data_dir: Path) -> Iterator[None]:
    """After the block, give root's files to the user who has meanwhile received `data_dir`."""
    # That user may be able to replace a part of the path with a link, so resolve it beforehand.
    fd = os.open(data_dir, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield
    finally:
        if os.fstat(fd).st_uid != os.geteuid():
            os.fchdir(fd)
            chown_to_match_owner(os.curdir, os.curdir)
        os.close(fd)


def _handle_signals() -> list[float]:
    """Return a list that receives the time of each request to stop."""
    signals_s: list[float] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: signals_s.append(time.monotonic()))
    # Blocked and ignored signals are inherited. Ignoring SIGCHLD hides a restore test's exit code.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    return signals_s


def _main() -> None:
    directory = RunDirectory(Path(sys.argv[1]))
    if not _detach_as_node(directory) or (request := directory.read_request()) is None:
        return
    signals_s = _handle_signals()
    directory.clear_outcome()
    handler = RotatingFileHandler(directory.log_file, maxBytes=_LOG_BYTES, backupCount=1)
    handler.setFormatter(_RedactingFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    # A launcher may have configured logging through `sitecustomize`.
    logging.basicConfig(handlers=[handler], level=logging.WARNING, force=True)
    log.setLevel(logging.INFO)
    with _hand_over_files_on_exit(directory.path.parent):
        try:
            directory.write_environment(describe_environment(request))
            _serve(directory, request, signals_s)
        except Exception as error:
            _record_failure(directory, request, error)
            raise


if __name__ == "__main__":
    _main()
