"""HTTP and TCP health checks."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from heroctl_core import Invalid
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.agent.health import run_check
from heroctl_core.values.jobs.spec import parse_job_spec


@pytest.mark.parametrize(
    ("path", "response", "problem"),
    [
        (None, b"220 ready\r\n", None),
        (None, b"", "connection closed"),
        ("/", b"HTTP/1.1 302 Found\r\n\r\n", None),
        ("/", b"HTTP/1.1 404 Not Found\r\n\r\n", "GET / returned 404"),
        ("/", b"HTTP/1.1 200 OK\r\nContent-Length: " + b"9" * 30 + b"\r\n\r\nx", None),
        ("/", b"confidential\r\n", "the response is not HTTP"),
    ],
)
def test_check_judges_the_response(
    path: str | None, response: bytes, problem: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.orchestration.agent.health._CLOSE_WAIT_S", 60)

    def respond() -> None:
        with server.accept()[0] as connection:
            if path is not None:
                connection.recv(4096)
            connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=respond).start()
        assert run_check(*server.getsockname(), path) == problem


def test_check_sends_the_host_of_the_spec() -> None:
    health = {"port": "http", "path": "/", "host": "shop.test"}
    check = parse_job_spec("web", {"image": "web", "ports": {"http": 80}, "health": health}).health
    assert check is not None
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        pool.submit(run_check, *server.getsockname(), check.path, check.host)
        with server.accept()[0] as connection:
            assert b"\r\nHost: shop.test\r\n" in connection.recv(4096)


@pytest.mark.parametrize("keys", [{"host": "shop.test"}, {"path": "/", "host": "a\r\nCookie: b"}])
def test_host_of_a_check_must_fit_into_a_request(keys: dict[str, str]) -> None:
    spec = {"image": "web", "ports": {"http": 80}, "health": {"port": "http", **keys}}
    with pytest.raises(Invalid, match=r"spec\.health\.host"):
        parse_job_spec("web", spec)


def test_check_of_an_endless_response_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("heroctl_core.orchestration.agent.health.CHECK_TIMEOUT_S", 0.1)
    finished = threading.Event()

    def respond() -> None:
        with server.accept()[0] as connection, suppress(OSError):
            connection.sendall(b"HTTP/1.1 200 ")
            while not finished.wait(0.01):  # Each byte arrives well within the timeout.
                connection.sendall(b"O")

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=respond, daemon=True).start()
        assert run_check(*server.getsockname(), "/") == "no response within 0.1 s"
        finished.set()


def test_tcp_check_accepts_a_silent_server_until_it_is_gone() -> None:
    address = ("127.0.0.1", find_free_ports(1)[0])
    with socket.create_server(address):
        assert run_check(*address, None) is None
    assert run_check(*address, None) == "connection refused"
