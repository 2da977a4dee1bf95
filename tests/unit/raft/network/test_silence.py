"""Silent peer connections are replaced, and healthy ones are left alone."""

from __future__ import annotations

import socket
import sys
from contextlib import closing
from unittest.mock import Mock

import pytest

from heroctl_core.base.portable import set_silence_timeout
from heroctl_core.raft.network.channel import PeerChannel
from heroctl_core.raft.network.silence import SilenceDetector, compute_silence_timeout_s
from tests.harness.clock import ManualClock
from tests.harness.raft.transport_ends import (
    TAG,
    End,
    Make,
    Raw,
    connect,
    framed,
    hello,
    make,
    pair,
    run,
)

__all__ = ["make", "pair"]


class Peers:
    """Two connected transports on a manual clock that have heard from each other."""

    def __init__(self, make: Make) -> None:
        self.clock = ManualClock()
        self.a, self.b = make(hello("a"), self.clock), make(hello("b"), self.clock)
        connect(self.a, self.b)
        self.talk(1, self.a, self.b)

    def talk(self, seconds: int, *senders: End) -> None:
        """Let each sender send one frame per second, and let all handshakes finish."""
        ends = [self.a, self.b]
        for _ in range(seconds):
            self.clock.advance(1.0)
            for end in ends:
                end.transport.poll(0.0)
            run(ends, lambda: all(len(end.transport._channels) == 2 for end in ends))
            for sender in senders:
                receiver = self.b if sender is self.a else self.a
                sender.transport.send(receiver.hello.member_id, ["ping"])
                sender.transport.flush()
                receiver.frames.clear()
                run([receiver], receiver.frames.copy)

    def get_outgoing(self) -> set[PeerChannel]:
        return {self.a.transport._outgoing["b"], self.b.transport._outgoing["a"]}


@pytest.mark.parametrize(("election_s", "expected_s"), [(0.1, 5), (1, 5), (3, 15)])
def test_timeout_grows_with_the_election_timeout(election_s: float, expected_s: float) -> None:
    assert compute_silence_timeout_s(election_s) == expected_s


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_USER_TIMEOUT")
def test_dialed_and_accepted_sockets_time_out(pair: tuple[End, End]) -> None:
    first, second = (channel.stream._sock for channel in pair[0].transport._channels.values())
    for sock in (first, second):
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 5000
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 2
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


def test_macos_gets_its_own_options_and_may_reject_them(monkeypatch: pytest.MonkeyPatch) -> None:
    sock = Mock(setsockopt=Mock(side_effect=OSError))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.delattr(socket, "TCP_USER_TIMEOUT", raising=False)
        set_silence_timeout(sock, 5.0)
    sock.setsockopt.assert_any_call(socket.IPPROTO_TCP, 0x80, 5)
    sock.setsockopt.assert_any_call(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def test_connections_in_use_are_kept(make: Make) -> None:
    peers = Peers(make)
    original = peers.get_outgoing()
    peers.talk(20, peers.a, peers.b)
    assert peers.get_outgoing() == original


@pytest.mark.parametrize("is_one_way", [True, False])
def test_connections_are_replaced_until_the_silence_ends(make: Make, is_one_way: bool) -> None:
    """A replacement may have died as silently as the original."""
    peers = Peers(make)
    senders = [peers.a] if is_one_way else []
    for _ in range(2):
        original = peers.get_outgoing()
        peers.talk(13, *senders)
        assert peers.get_outgoing().isdisjoint(original)
    peers.talk(3, peers.a, peers.b)
    replacements = peers.get_outgoing()
    peers.talk(20, peers.a, peers.b)
    assert peers.get_outgoing() == replacements
    assert not peers.a.gone and not peers.b.gone  # A replacement does not look like a crash.


def test_connection_is_replaced_if_the_member_has_never_sent_anything() -> None:
    detector = SilenceDetector(1.0)
    outgoing = Mock(opened_s=100.0)
    assert not detector.is_suspect("b", outgoing, 104.0)
    assert detector.is_suspect("b", outgoing, 106.0)


def test_connection_to_paused_peer_is_kept_while_its_address_is_needed(make: Make) -> None:
    peers = Peers(make)
    for _ in range(20):
        peers.clock.advance(1.0)
        peers.a.transport.poll(0.0)
    assert peers.a.peers == ["b"]
    peers.a.transport.set_dial_addresses(set())
    assert not peers.a.peers


def test_abandoned_connection_is_closed_so_that_a_crash_is_noticed(make: Make) -> None:
    clock = ManualClock()
    end = make(hello("a"), clock)
    with closing(Raw(end)) as abandoned:
        abandoned.say_hello(hello("b"))
        clock.advance(1.0)
        with closing(Raw(end)) as current:
            current.say_hello(hello("b"))
            run([end], lambda: len(end.relations) == 2)
            clock.advance(6.0)
            current.send(current.seal(framed(["ping"], TAG)))
            run([end], lambda: end.frames)
            clock.advance(1.0)
            run([end], abandoned.look)
            assert not end.gone
        run([end], lambda: end.gone)
