"""I/O primitives of the blocking client. aio/backend.py has the same names for asyncio.

scripts/generate writes the rest of this package, except coordination.py, from aio/.
"""

from __future__ import annotations

import math
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from ...base import portable
from ...base.threads.forks import detect_fork, register_fork_cleanup
from ...base.threads.library_threads import create_library_thread
from .. import local_socket
from ..dialing import NodeAddress, SocketAddresses

if TYPE_CHECKING:
    from concurrent.futures import Future
    from ssl import SSLContext

_READ_BYTES: Final = 65536
_TIMEOUT_SLACK_S: Final = 0.005
_WORKER_IDLE_S: Final = 1.0

sleep = time.sleep


def get_connection_owner() -> object:
    """Return an identity of the current process, which owns its connections."""
    return detect_fork()


class SocketStream:
    """An open connection for one thread. Its methods raise OSError, including TimeoutError."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._unsent: bytes | memoryview = b""
        register_fork_cleanup(self)

    def queue(self, data: bytes) -> None:
        """Queue `data`, which the next `drain` or `receive` sends. Nothing else may be queued."""
        self._unsent = data

    def drain(self, timeout_s: float) -> None:
        """Send the queued data. After a timeout, another call sends the rest."""
        until_s = time.monotonic() + timeout_s
        try:
            self._set_timeout(max(timeout_s, 0.001))
            while (count := self._socket.send(self._unsent)) < len(self._unsent):
                self._unsent = memoryview(self._unsent)[count:]
                self._set_timeout(max(until_s - time.monotonic(), 0.001))
        except (BrokenPipeError, ConnectionResetError):
            pass  # A node that rejects a body early has already responded, so read that response.
        self._unsent = b""

    def receive(self, timeout_s: float) -> bytes:
        """Return the next bytes, or empty bytes if the peer has closed the connection."""
        if self._unsent:
            started_s = time.monotonic()
            self.drain(timeout_s)
            timeout_s -= time.monotonic() - started_s
        # A timeout of 0 would make the socket non-blocking, which raises a different error.
        self._set_timeout(max(timeout_s, 0.001))
        return self._socket.recv(_READ_BYTES)

    def _set_timeout(self, timeout_s: float) -> None:
        """Set the timeout unless it is only slightly longer, since that is a system call."""
        if not timeout_s <= (self._socket.gettimeout() or -1) <= timeout_s + _TIMEOUT_SLACK_S:
            self._socket.settimeout(timeout_s)

    def __del__(self) -> None:
        self._socket.close()  # Do not shut it down: after a fork, the parent still uses it.

    def get_ack_age_s(self) -> float:
        """Return the seconds since the peer last acknowledged data, or infinity if unknown."""
        info = portable.get_tcp_info(self._socket)
        return math.inf if info is None else info.ack_age_s

    def abort(self) -> None:
        """Let a waiting thread see end-of-file, and make `close` drop unsent data. Thread-safe."""
        portable.drop_unsent_on_close(self._socket)
        with suppress(OSError):  # The peer has already closed it.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket, which no thread may still be using."""
        self._socket.close()

    # Under gevent, a reader survives a fork, and would take data that is meant for the parent.
    reset_after_fork = close


def wait_for_thread(future: Future[Any], timeout_s: float) -> None:
    """Wait a limited time for the future of a thread, which keeps running."""
    with suppress(TimeoutError):
        future.exception(timeout_s)


def dial(
    target: NodeAddress, addresses: SocketAddresses, context: SSLContext | None, timeout_s: float
) -> SocketStream:
    """Connect to one of the `addresses` of `target`, including TLS, or raise OSError."""
    if target.is_local:
        return SocketStream(local_socket.connect(target.socket_path, timeout_s))
    until_s = time.monotonic() + timeout_s
    sock = _connect_tcp(addresses, until_s)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            sock.settimeout(max(until_s - time.monotonic(), 0.001))
            sock = context.wrap_socket(sock, server_hostname=target.host_and_port[0])
    except BaseException:
        sock.close()
        raise
    return SocketStream(sock)


def _connect_tcp(addresses: SocketAddresses, until_s: float) -> socket.socket:
    """Try each address in turn, dividing the remaining time among them."""
    untried = list(addresses)
    while True:
        family, kind, protocol, _, address = untried.pop(0)
        sock = socket.socket(family, kind, protocol)
        try:
            sock.settimeout(max((until_s - time.monotonic()) / (len(untried) + 1), 0.001))
            sock.connect(address)
            return sock
        except OSError:
            sock.close()
            if not untried:
                raise


class RequestSlots:
    """A semaphore with a timeout, which limits the number of concurrent requests.

    Slots are granted in order. With `threading.Semaphore`, a thread that releases a slot can take
    it again at once, so that a waiting thread may never get one.
    """

    def __init__(self, count: int) -> None:
        self._lock = threading.RLock()
        self._free = count
        self._waiting: deque[Gate] = deque()

    def acquire(self, timeout_s: float) -> None:
        """Wait for a free slot, or raise TimeoutError."""
        with self._lock:
            if self._free:
                self._free -= 1
                return
            self._waiting.append(turn := Gate())
        try:
            if not turn.wait(timeout_s):
                raise TimeoutError("timed out")
        except BaseException:
            with self._lock:
                if turn in self._waiting:
                    self._waiting.remove(turn)
                else:
                    self.release()  # The slot was granted in the meantime.
            raise

    def release(self) -> None:
        """Release a slot."""
        with self._lock:
            if self._waiting:
                self._waiting.popleft().open()
            else:
                self._free += 1


class Gate:
    """A signal for which one thread waits once. It stays open after `open`."""

    __slots__ = ("_closed", "successor")

    def __init__(self) -> None:
        self._closed = threading.Lock()  # An Event costs ten times as much.
        self._closed.acquire()
        self.successor: Gate | None = None  # The waiting thread opens it when it resumes.

    def open(self) -> None:
        """Let the waiting thread continue."""
        try:
            self._closed.release()
        except RuntimeError:
            pass  # It is already open.

    def wait(self, timeout_s: float) -> bool:
        """Wait until the gate is open, and return False if the time ran out first."""
        is_open = self._closed.acquire(timeout=timeout_s)
        if self.successor is not None:
            self.successor.open()
        return is_open

    # A signal handler that writes can hold a lock that the worker needs, so the wait has a limit.
    wait_for_worker = wait


def resume_in_turn(gates: list[Gate], timeout_s: float) -> None:
    """Wake the threads at the gates one after another, and wait a limited time for the last.

    Threads that are woken together go back to sleep on the GIL, which doubles the context switches.
    The caller must open all gates afterward, because a thread that was interrupted wakes no other.
    """
    chain = [*gates, Gate()]
    for gate, successor in pairwise(chain):
        gate.successor = successor
    chain[0].open()
    chain[-1].wait(timeout_s)


class Workers:
    """Runs each function at once on a daemon thread. A thread is reused, and ends when idle."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._idle: list[Gate] = []
        self._assigned: dict[Gate, Callable[[], None]] = {}

    def start(self, work: Callable[[], None], on_abort: Callable[[], None]) -> None:
        """Start `work`, and call `on_abort` if it fails.

        Raises:
            RuntimeError: No thread can be started.
        """

        def run_work() -> None:
            try:
                work()
            except BaseException:
                on_abort()
                raise

        with self._lock:
            if self._idle:
                gate = self._idle.pop()
                self._assigned[gate] = run_work
                gate.open()
                return
        create_library_thread(self._run, args=(run_work,), name="heroctl-client").start()

    def cancel(self) -> None:
        """Do nothing, because a thread cannot be canceled. Its work ends at its own timeout."""

    def _run(self, work: Callable[[], None] | None) -> None:
        while work is not None:
            work()
            gate = Gate()
            with self._lock:
                self._idle.append(gate)
            gate.wait(_WORKER_IDLE_S)
            with self._lock:
                if gate in self._idle:
                    self._idle.remove(gate)
                work = self._assigned.pop(gate, None)


def create_future() -> Future[Any]:
    """Return a future for the caller, whose callbacks cannot end a worker."""
    from ...base.callbacks import GuardedFuture  # It loads concurrent.futures and logging.

    return GuardedFuture()


def start_future(future: Future[Any]) -> bool:
    """Return whether the work of a future may start. It cannot be canceled afterwards."""
    return future.set_running_or_notify_cancel()
