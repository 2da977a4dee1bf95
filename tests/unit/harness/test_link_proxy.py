"""Tests for LinkProxy, which cuts, delays and resets links between real nodes."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterator

import pytest

from tests.harness.injectors.link_proxy import LinkProxy, find_dialing_node

DEADLINE_S = 10.0


class Ends:
    """A connection from node a, which is this process, to the Raft port of node b."""

    def __init__(self) -> None:
        self.server = socket.create_server(("127.0.0.1", 0))
        self.server.settimeout(DEADLINE_S)
        target = f"127.0.0.1:{self.server.getsockname()[1]}"
        self.proxy = LinkProxy({"a": target, "b": target}, lambda: {os.getpid(): "a"})
        self.a = self.dial()
        self.b = self.accept()

    def dial(self) -> socket.socket:
        host, _, port = self.proxy.addresses["b"].rpartition(":")
        return socket.create_connection((host, int(port)), DEADLINE_S)

    def accept(self) -> socket.socket:
        accepted, _ = self.server.accept()
        accepted.settimeout(DEADLINE_S)
        return accepted

    def close(self) -> None:
        for end in (self.a, self.b, self.server):
            end.close()
        self.proxy.close()


def read_until_closed(end: socket.socket) -> bytes:
    received = b""
    try:
        while data := end.recv(100):
            received += data
    except ConnectionResetError:
        pass
    return received


@pytest.fixture
def ends() -> Iterator[Ends]:
    """Provide two connected endpoints."""
    pair = Ends()
    yield pair
    pair.close()


def test_bytes_and_close_pass_in_both_directions(ends: Ends) -> None:
    ends.a.sendall(b"there")
    assert ends.b.recv(100) == b"there"
    ends.b.sendall(b"and back")
    assert ends.a.recv(100) == b"and back"
    ends.a.close()
    assert ends.b.recv(100) == b""


def test_cut_holds_back_one_direction_until_healed(ends: Ends) -> None:
    ends.proxy.cut(["a"], ["b"])
    ends.a.sendall(b"late")
    ends.b.sendall(b"still here")
    assert ends.a.recv(100) == b"still here"
    ends.b.setblocking(False)
    with pytest.raises(BlockingIOError):
        ends.b.recv(100)
    ends.b.settimeout(DEADLINE_S)
    ends.proxy.heal()
    assert ends.b.recv(100) == b"late"


def test_new_connection_over_a_cut_link_waits_until_healed(ends: Ends) -> None:
    ends.proxy.cut(["a"], ["b"])
    ends.a.sendall(b"held")  # The proxy handles calls in order.
    second = ends.dial()
    second.sendall(b"hello")
    ends.server.settimeout(0.1)
    with pytest.raises(TimeoutError):
        ends.server.accept()
    ends.server.settimeout(DEADLINE_S)
    ends.proxy.heal()
    accepted = ends.accept()
    assert accepted.recv(100) == b"hello"
    accepted.close()
    second.close()


def test_delay_keeps_the_order(ends: Ends) -> None:
    ends.proxy.add_delay(["a"], ["b"], 0.2)
    began = time.monotonic()
    ends.a.sendall(b"one ")
    ends.a.sendall(b"two")
    received = b""
    while len(received) < 7:
        received += ends.b.recv(100)
    assert received == b"one two"
    assert time.monotonic() - began >= 0.1


def test_reset_drops_the_data_held_back(ends: Ends) -> None:
    ends.proxy.cut(["a"], ["b"])
    ends.a.sendall(b"lost")
    ends.proxy.reset()
    ends.proxy.heal()
    assert read_until_closed(ends.a) == read_until_closed(ends.b) == b""


def test_dialing_node_is_identified_by_its_local_port(ends: Ends) -> None:
    port = ends.a.getsockname()[1]
    target = ends.a.getpeername()[1]
    assert find_dialing_node(port, target, {os.getpid(): "a"}) == "a"
    assert find_dialing_node(port, target, {1: "init"}) is None
    assert find_dialing_node(port, 1, {os.getpid(): "a"}) is None
    assert find_dialing_node(1, target, {os.getpid(): "a"}) is None
