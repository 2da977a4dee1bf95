"""HTTP and TCP health checks, and the readiness that follows from their results."""

from __future__ import annotations

import http.client
import socket
import time
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final

CHECK_TIMEOUT_S: Final = 2.0
FAILED_CHECKS: Final = 3  # in a row, after which a replica gets no more traffic
_CLOSE_WAIT_S: Final = 0.1
_BODY_BYTES: Final = 65_536


@dataclass(frozen=True, slots=True)
class Health:
    """The recent health checks of a running instance."""

    is_ready: bool = False
    passing_since_s: float | None = None
    failures: int = 0
    problem: str | None = None  # why the last check failed


def record_check(health: Health, problem: str | None, now_s: float, min_healthy_s: float) -> Health:
    """Return the health after one more check, which passed if `problem` is None."""
    if problem is not None:
        failures = health.failures + 1
        return Health(health.is_ready and failures < FAILED_CHECKS, None, failures, problem)
    since_s = now_s if health.passing_since_s is None else health.passing_since_s
    return Health(health.is_ready or now_s - since_s >= min_healthy_s, since_s)


def run_check(address: str, port: int, path: str | None, host: str | None = None) -> str | None:
    """Request `path` of `host`, or only connect without a path. Return the problem, if any."""
    try:
        return _check_tcp(address, port) if path is None else _check_http(address, port, path, host)
    except TimeoutError:
        return f"no response within {CHECK_TIMEOUT_S:g} s"
    except OSError as error:
        return (error.strerror or "connection closed").lower()
    except http.client.HTTPException:  # Its message would quote the job's output.
        return "the response is not HTTP"


class _DeadlineSocket(socket.socket):
    """A socket with one timeout for all reads, which a trickling response cannot extend."""

    def __init__(self, connected: socket.socket, timeout_s: float) -> None:
        super().__init__(fileno=connected.detach())
        self.settimeout(timeout_s)
        self._deadline_s = time.monotonic() + timeout_s

    def recv_into(self, *args: Any, **kwargs: Any) -> int:
        if (remaining_s := self._deadline_s - time.monotonic()) <= 0:
            raise TimeoutError
        self.settimeout(remaining_s)
        return super().recv_into(*args, **kwargs)


def _check_http(address: str, port: int, path: str, host: str | None) -> str | None:
    with closing(http.client.HTTPConnection(address, port, timeout=CHECK_TIMEOUT_S)) as connection:
        connection.connect()
        connection.sock = _DeadlineSocket(connection.sock, CHECK_TIMEOUT_S)
        headers = {"Connection": "close"} | ({"Host": host} if host else {})
        connection.request("GET", path, headers=headers)
        with connection.getresponse() as response:
            # Unread data would reset the connection, which servers log.
            response.read1(_BODY_BYTES)
            is_healthy = http.client.OK <= response.status < http.client.BAD_REQUEST
            return None if is_healthy else f"GET {path} returned {response.status}"


def _check_tcp(address: str, port: int) -> str | None:
    with socket.create_connection((address, port), CHECK_TIMEOUT_S) as connection:
        # An engine's port forwarder accepts every connection, and closes it if nothing listens.
        connection.settimeout(_CLOSE_WAIT_S)
        try:
            return None if connection.recv(1024) else "connection closed"
        except TimeoutError:
            return None
