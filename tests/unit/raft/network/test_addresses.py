"""Redial backoff, pausing a listener that cannot accept, and name resolution."""

from __future__ import annotations

import resource
import select
import socket
import threading

import pytest

from heroctl_core.raft.network import addresses
from heroctl_core.raft.network.addresses import DialScheduler, ListeningSocket, Resolver, Target
from heroctl_core.raft.network.channel import PeerChannel
from tests.harness.injectors.refused_threads import refuse_threads
from tests.harness.polling import wait


class AtAddress(PeerChannel):
    """A channel that has an address but no socket."""

    def __init__(self, address: str) -> None:
        self.address = address


def dial_due_addresses(dials: DialScheduler, now_s: float) -> list[str]:
    """Record an attempt for each address that is due, and return those addresses."""
    found = []
    for address, dial in dials.iter_due_dials(now_s):
        dial.record_attempt(now_s)
        found.append(address)
    return found


def measure_delays_ms(dials: DialScheduler, tries: int) -> list[int]:
    """Return the delays between successive attempts."""
    found = []
    now_s = 0.0
    for _ in range(tries):
        assert dial_due_addresses(dials, now_s) == ["b:1"]
        found.append(round(dials.seconds_until_next_dial(now_s) * 1000))
        now_s += found[-1] / 1000 + 1e-6
    return found


def test_backoff_doubles_up_to_a_cap_and_can_be_reset() -> None:
    dials = DialScheduler()
    dials.set_addresses({"b:1"})
    assert measure_delays_ms(dials, 6) == [50, 100, 200, 400, 500, 500]
    dials.reset_all_backoff()
    assert measure_delays_ms(dials, 2) == [50, 100]


def test_redial_soon_keeps_a_minimum_delay() -> None:
    """Otherwise two peers whose connections keep breaking would dial without pause."""
    dials = DialScheduler()
    dials.set_addresses({"b:1"})
    for now_s in range(6):
        assert dial_due_addresses(dials, now_s) == ["b:1"]
    dials.redial_soon("c:1")
    assert dial_due_addresses(dials, 5.4) == []
    dials.redial_soon("b:1")
    assert dial_due_addresses(dials, 5.04) == []
    assert dial_due_addresses(dials, 5.06) == ["b:1"]
    assert dial_due_addresses(dials, 5.5) == []


def test_redundant_address_is_postponed_until_its_member_disconnects() -> None:
    dials = DialScheduler()
    dials.set_addresses({"b:1"})
    dials.postpone_redundant_address(AtAddress("b:1"), "b", 0.0)
    assert dial_due_addresses(dials, 29.9) == []
    dials.on_member_disconnected("c")
    assert dial_due_addresses(dials, 29.9) == []
    dials.on_member_disconnected("b")
    assert dial_due_addresses(dials, 29.9) == ["b:1"]
    dials.postpone_redundant_address(AtAddress("b:1"), "b", 30.0)
    assert dial_due_addresses(dials, 59.9) == []
    assert dial_due_addresses(dials, 60.0) == ["b:1"]


def test_listener_pauses_a_second_when_out_of_descriptors() -> None:
    """Otherwise epoll would wake it continuously while a connection is pending."""
    with select.epoll() as epoll:
        listening_socket = ListeningSocket("127.0.0.1:0", epoll, anywhere=False)
        listening_socket.open()
        _, port = listening_socket.address.split(":")
        most = resource.getrlimit(resource.RLIMIT_NOFILE)
        with socket.create_connection(("127.0.0.1", int(port))):
            assert epoll.poll(10.0)
            resource.setrlimit(resource.RLIMIT_NOFILE, (0, most[1]))
            try:
                assert listening_socket.accept(5.0) is None
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, most)
            listening_socket.resume(5.9)
            assert epoll.poll(0) == []
            listening_socket.resume(6.0)
            assert epoll.poll(10.0)
            accepted = listening_socket.accept(6.0)
            assert accepted is not None
            accepted[0].close()
        listening_socket.close()


DEADLINE_S = 10.0


def test_at_most_sixteen_lookups_run_concurrently(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = threading.Event()
    asked = list[str]()
    answered = threading.Semaphore(0)

    def resolve(address: str) -> list[Target]:
        asked.append(address)
        assert answers.wait(DEADLINE_S)
        return []

    monkeypatch.setattr(addresses, "resolve", resolve)
    resolver = Resolver(answered.release)
    names = [f"node-{number}.example.org:7101" for number in range(20)]
    try:
        assert [resolver.look_up(name) for name in names] == [None] * 20
        assert len(resolver._in_progress) == 16
    finally:
        answers.set()
    for _ in range(16):
        assert answered.acquire(timeout=DEADLINE_S)
    assert sorted(asked) == sorted(names[:16])
    assert [resolver.look_up(name) for name in names[:16]] == [[]] * 16
    assert resolver.look_up(names[16]) is None
    assert answered.acquire(timeout=DEADLINE_S)
    assert resolver.look_up(names[16]) == []


def test_lookup_without_a_thread_fails_and_can_be_repeated() -> None:
    resolver = Resolver(lambda: None)
    with refuse_threads(), pytest.raises(OSError, match="cannot start another thread"):
        resolver.look_up("localhost:1")
    wait(lambda: resolver.look_up("localhost:1"))
