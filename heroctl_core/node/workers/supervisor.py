"""Start the node process from a worker, and start it again whenever it is gone.

Every worker supervises the node, because any of them may exit at any time. They need no agreement:
if several start a process concurrently, all but one of those find the node's lock taken and exit.
If a failed deploy has deleted the new node's virtual environment, the remaining workers start a
node from their own.
"""

from __future__ import annotations

import _thread
import logging
import os
import subprocess
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...base.threads.forks import register_fork_cleanup
from ...client.wire import parse_problem
from ...errors import HeroctlError, NodeFault
from .callers import complete_request
from .request import drop_deleted_extensions
from .run_directory import RETRY_DELAY_S, Caller, NodeRequest, RunDirectory

NODE_PROGRAM: Final = "heroctl_core.node_process"
_CHECK_INTERVAL_S: Final = 0.5
_REGISTER_INTERVAL_S: Final = 0.001

log = logging.getLogger("heroctl.workers")


def _choose_working_directory(request: NodeRequest) -> str | None:
    """Return None for the current one, which a user may be unable to enter again after `su`."""
    with suppress(FileNotFoundError):  # A deployment has deleted the current directory.
        if str(Path.cwd()) == request.working_directory:
            return None
    return request.working_directory


def _is_installed(request: NodeRequest) -> bool:
    try:
        return Path(request.python).exists()
    except PermissionError:  # The environment belongs to another user.
        return True


class NodeSupervisor:
    """One user of the node, which keeps it running until `close`, also in forked children."""

    def __init__(self, directory: RunDirectory, caller: Caller) -> None:
        """Register as a user, which keeps a running node from exiting. Needs `lock_callers`."""
        self._directory = directory
        self._caller = caller
        self._user_fds = [directory.register_caller(caller)]
        while (fd := directory.try_register_user()) is None:
            time.sleep(_REGISTER_INTERVAL_S)
        self._user_fds.append(fd)
        self._closed = threading.Event()

    def launch(self, request: NodeRequest) -> None:
        """Start a node process, and return when it or another one holds the node's lock.

        Raises:
            NodeFault: The interpreter could not run the node's program.
        """
        # -P keeps the working directory off sys.path, unless the caller has it there itself.
        command = [request.python, "-P", "-m", NODE_PROGRAM, str(self._directory.path)]
        try:
            with self._directory.log_file.open("ab") as output:
                # Output to a pipe of the caller would keep its reader waiting until the node exits.
                code = subprocess.call(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    cwd=_choose_working_directory(request),
                    env={**os.environ, "PYTHONPATH": os.pathsep.join(request.import_path)},
                    start_new_session=True,  # Ctrl-C must not stop the node before its users.
                )
        except OSError as error:
            raise NodeFault(f"cannot start the node's process: {error}") from error
        if code:
            message = f"the node's process exited with status {code}"
            raise NodeFault(message, hint=f"see {self._directory.log_file}")

    def start(self) -> None:
        register_fork_cleanup(self)
        # Thread.start would wait. Under gevent, that lets other greenlets run in a child that was
        # forked only to execute a program.
        _thread.start_new_thread(self._supervise, (self._closed,))

    def reset_after_fork(self) -> None:
        """Supervise in a forked child too, because its parent may exit first."""
        if self._user_fds:
            self._closed = threading.Event()
            self.start()

    def close(self) -> None:
        """Stop supervising and using the node. Idempotent."""
        self._closed.set()
        while self._user_fds:
            os.close(self._user_fds.pop())

    def _supervise(self, closed: threading.Event) -> None:
        pause_s = _CHECK_INTERVAL_S
        # Under gevent this thread survives a fork, and then leaves the work to its successor.
        while not closed.wait(pause_s) and closed is self._closed:
            try:
                self._restart_if_gone()
                self._replace_deleted_release()
                pause_s = _CHECK_INTERVAL_S
            except (OSError, HeroctlError) as error:
                log.error("cannot restart the node in %s: %s", self._directory.path.parent, error)  # noqa: TRY400
                pause_s = RETRY_DELAY_S

    def _replace_deleted_release(self) -> None:
        """Request this process's release if a failed deployment has deleted that of the node.

        Such a node can neither import boto3 nor start a restore test. It must not exit by itself,
        because no worker could restart it while their common environment is being rebuilt.
        """
        request = self._directory.read_request()
        if request is None or _is_installed(request) or not _is_installed(self._caller.request):
            return
        with self._directory.lock_callers() as callers:
            is_in_use = any(caller.request.python == request.python for caller in callers)
            if not is_in_use and self._directory.read_request() == request:
                log.warning("replacing the node, because %s was deleted", request.python)
                self._request_own_release(callers)

    def _request_own_release(self, callers: Iterable[Caller]) -> NodeRequest:
        request = complete_request(self._caller, list(map(drop_deleted_extensions, callers)))
        self._directory.write_request(request)
        return request

    def _restart_if_gone(self) -> None:
        if self._directory.has_node():
            return
        self._directory.check_owner()
        request = self._directory.read_request()
        outcome = self._directory.read_outcome()
        if outcome is not None and outcome.problem is not None:
            if outcome.is_recent_failure(time.time()):
                return
            log.error("the node has failed: %s", parse_problem(outcome.problem))
            if request is not None and request.fingerprint == outcome.fingerprint:
                request = None  # A failed deployment must not take the node from older workers.
        log.warning("starting the node in %s again", self._directory.path.parent)
        if request is not None:
            try:
                self.launch(request)
                return
            except NodeFault as error:  # The newest caller's release may have been uninstalled.
                log.warning("%s; starting this process's release instead", error)
        with self._directory.lock_callers() as callers:
            request = self._request_own_release(callers)
        self.launch(request)
