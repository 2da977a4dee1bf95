"""Refuse the writes of a closing node, so that none is acknowledged after its final upload."""

from __future__ import annotations

from concurrent.futures import Future
from threading import get_ident

from ..errors import NodeFault
from ..raft.interface import Replicator
from ..state.outcome import Outcome


class WriteGate:
    """A path to the Raft engine that can be closed, and knows its pending writes. Thread-safe.

    It has no lock, because a signal handler may close the node in the middle of a write.
    """

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._is_closed = False
        # The thread and request id of each call. It is added before the gate is checked, so that
        # a concurrent `close` cannot miss it.
        self._calls = set[tuple[int, bytes]]()
        self._futures = set[Future[Outcome]]()

    @property
    def has_pending_writes(self) -> bool:
        """Whether a submitted write, or one of another thread, may still be acknowledged."""
        if any(thread != get_ident() for thread, _ in self._calls.copy()):
            return True
        return not all(future.done() for future in self._futures.copy())

    @property
    def has_interrupted_write(self) -> bool:
        """Whether the caller is a signal handler that has interrupted a write of its thread."""
        return any(thread == get_ident() for thread, _ in self._calls.copy())

    def close(self) -> None:
        """Make all further writes fail with NodeFault."""
        self._is_closed = True

    def reopen(self) -> None:
        """Accept writes again. The caller must repeat the final upload."""
        self._is_closed = False

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        """Propose a command and return a future for its outcome; see `Replicator.propose`."""
        call = get_ident(), request_id
        try:
            self._calls.add(call)
            if self._is_closed:
                refused: Future[Outcome] = Future()
                refused.set_exception(build_closing_error(self._replicator))
                return refused
            future = self._replicator.propose(command, request_id)
            self._futures.add(future)
            future.add_done_callback(self._futures.discard)
            return future
        finally:
            self._calls.discard(call)

    def write(self, command: bytes, request_id: bytes, timeout_s: float) -> Outcome:
        """Propose a command and block until its outcome is known; see `Replicator.write`."""
        call = get_ident(), request_id
        try:
            self._calls.add(call)
            if self._is_closed:
                raise build_closing_error(self._replicator)
            return self._replicator.write(command, request_id, timeout_s)
        finally:
            self._calls.discard(call)


def build_closing_error(replicator: Replicator) -> NodeFault:
    """Return the error for a request that a closing or closed node no longer accepts."""
    has_stopped = replicator.status().role == "stopped"
    state = "closed: open it again" if has_stopped else "stopping"
    return NodeFault(f"this node is {state}", hint="send the request to another node")
