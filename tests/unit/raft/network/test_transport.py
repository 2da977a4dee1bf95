"""Tests for the peer transport over real loopback sockets."""

from __future__ import annotations

import os
import socket
import threading
import time
from dataclasses import replace
from importlib.util import find_spec, module_from_spec
from typing import Any
from unittest.mock import Mock

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import Busy, ConfigError
from heroctl_core.raft.generations.neighbours import PeerTracker
from heroctl_core.raft.network.handshake import (
    OLDEST_PROTOCOL,
    PROTOCOL,
    Hello,
    Relation,
    compute_frame_tag,
)
from heroctl_core.raft.network.transport import Transport
from tests.harness.clock import ManualClock
from tests.harness.raft.transport_ends import (
    CLUSTER_ID,
    DEADLINE_S,
    LINEAGE,
    TRUST,
    End,
    Make,
    Raw,
    connect,
    hello,
    make,
    other,
    pair,
    run,
    still_works,
)

__all__ = ["make", "pair"]  # fixtures


# Peers


def test_peers_exchange_frames_in_order(pair: tuple[End, End]) -> None:
    one, two = pair
    sent = [["ae", number, bytes(size)] for number, size in enumerate((0, 1, 1 << 20, 70_000, 3))]
    for frame in sent:
        one.transport.send("b", frame)
    run([one, two], lambda: len(two.frames) == len(sent))
    assert two.frames == [("a", frame) for frame in sent]
    assert still_works((one, two))


def test_backlog_is_read_without_a_poll(pair: tuple[End, End]) -> None:
    one, two = pair
    sent = [["ping", number] for number in range(20)]
    for frame in sent:
        one.transport.send("b", frame)
        one.transport.flush()  # Each frame gets its own TLS record.
    run([one], lambda: two.transport.read_backlog(DEADLINE_S) or len(two.frames) == len(sent))
    assert two.frames == [("a", frame) for frame in sent]


def test_missing_tcp_notsent_lowat_constant_is_tolerated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some Python builds, such as conda-forge's, use old headers."""
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    spec = find_spec("heroctl_core.raft.network.channel")
    assert spec is not None and spec.loader is not None
    channel = module_from_spec(spec)
    spec.loader.exec_module(channel)
    with socket.socket() as sock:
        channel.PeerStream(sock)
        assert sock.getsockopt(socket.IPPROTO_TCP, 25) == 128 * 1024


def test_refused_frame_from_a_peer_keeps_the_connection(pair: tuple[End, End]) -> None:
    """The handshake has a frame with the same name."""
    one, two = pair
    one.transport.send("b", ["refused"])
    run([one, two], lambda: two.frames or two.refusals)
    assert (two.frames, two.refusals) == ([("a", ["refused"])], [])


def test_callers_can_be_served_before_incoming_frames(pair: tuple[End, End]) -> None:
    one, two = pair
    two.transport.send("a", ["ping"])
    two.transport.flush()
    one.transport.wake()
    one.transport.poll(DEADLINE_S, callers_first=True)
    assert not one.frames
    run([one], lambda: one.transport.poll(0.001, callers_first=True) or one.frames)


def test_returning_peer_is_redialed_before_its_backoff_ends(make: Make) -> None:
    """The leader sends only on connections that it dialed."""
    clock = ManualClock()
    one = make(hello("a"), clock)
    gone = make(hello("b"))
    address = gone.address
    gone.transport.close()
    one.transport.set_dial_addresses({address})
    for tries in range(1, 7):
        clock.advance(1.0)
        run([one], lambda tries=tries: len(one.unreached) == tries)
    clock.advance(0.06)
    back = make(other(hello("b"), address=address), listen=address)
    back.transport.set_dial_addresses({one.address})
    run([one, back], lambda: one.peers)
    assert one.peers == ["b"]


def test_disconnect_before_tls_ends_only_that_connection(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ssl closes the socket in this case, so the engine must not use it again."""
    tries = []

    def reset(stream: Any, *_: object, **__: object) -> None:
        stream.detach_socket().close()
        tries.append(stream)
        raise ConnectionResetError

    monkeypatch.setattr("heroctl_core.raft.network.transport.TlsStream", reset)
    one = make(hello("a"), trust=replace(TRUST, credentials=Mock()))
    two = make(hello("b"))
    one.transport.set_dial_addresses({two.address})
    run([one, two], lambda: len(tries) >= 2)
    assert not one.peers


def test_frame_for_an_unknown_peer_is_dropped(pair: tuple[End, End]) -> None:
    pair[0].transport.send("nobody", ["ping"])
    assert still_works(pair)


@pytest.mark.parametrize(
    ("mine", "theirs", "relations"),
    [
        (hello("a", ()), hello("b", ()), (Relation.BOTH_EMPTY, Relation.BOTH_EMPTY)),
        (hello("a"), hello("b", ()), (Relation.JOINER, Relation.HOST)),
        (hello("a"), hello("b", (*LINEAGE, (2, "x"))), (Relation.NEWER, Relation.OLDER)),
        (
            hello("a"),
            other(hello("b"), suspended=True),
            (Relation.SUSPENDED_PEER, Relation.SUSPENDED_PEER),
        ),
    ],
    ids=["both empty", "joiner", "newer", "aside"],
)
def test_non_peers_exchange_hellos_but_no_raft_frames(
    make: Make, mine: Hello, theirs: Hello, relations: tuple[Relation, Relation]
) -> None:
    one = make(mine)
    two = make(theirs)
    one.transport.set_dial_addresses({two.address})
    run([one, two], lambda: len(one.relations) >= 3 and len(two.relations) >= 3)
    assert {r for _, r in one.relations} == {relations[0]}
    assert {r for _, r in two.relations} == {relations[1]}
    assert not one.peers
    assert not two.peers


@pytest.mark.parametrize(
    ("theirs", "reason"),
    [
        (other(hello("b"), cluster_name="dev"), "cluster 'dev'"),
        (hello("b", cluster_id="d" * 32), "cluster id is dddddddd"),
        (other(hello("b"), key_id="other"), "cluster key is other"),
        (hello("b", ((1, "another"),)), "fork: node-b"),
        (other(hello("a"), boot_nonce="a copy"), "a data directory was copied"),
    ],
    ids=["name", "cluster id", "key", "fork", "copied folder"],
)
def test_incompatible_node_is_refused_with_a_reason(make: Make, theirs: Hello, reason: str) -> None:
    one = make(hello("a"))
    two = make(theirs)
    one.transport.set_dial_addresses({two.address})
    run([one, two], lambda: one.refusals and two.refusals)
    assert reason in one.refusals[0]
    if "heroctl cluster join" in one.refusals[0]:
        assert "for an embedded node, pass that address in peers" in one.refusals[0]
    assert {r for _, r in one.relations + two.relations} <= {Relation.REFUSED, Relation.FORK}
    assert not one.peers
    assert not two.peers


def test_two_live_processes_with_one_member_id_are_disconnected(make: Make) -> None:
    clock = ManualClock()
    one = make(hello("a"), clock)
    two = make(hello("b"))
    copy = make(other(hello("b"), boot_nonce="copied"))
    known = PeerTracker()
    one.judge = lambda theirs, judged: known.record_hello(None, theirs, judged, clock.monotonic_s())
    two.transport.set_dial_addresses({one.address})
    one.transport.set_dial_addresses({two.address, copy.address})
    run([one, two], lambda: one.peers and two.peers)
    copy.transport.set_dial_addresses({one.address})
    run([one, two, copy], lambda: any("was copied" in reason for reason in one.refusals))
    run([one, two, copy], lambda: not one.peers)
    copy.transport.close()
    clock.advance(10.0)
    run([one, two], lambda: one.peers == ["b"] and two.peers)
    two.transport.send("a", ["ping"])
    run([one, two], lambda: one.frames)
    assert one.frames == [("b", ["ping"])]
    assert any("was copied" in reason for reason in one.refusals)


def test_incompatible_protocol_is_refused(make: Make, pair: tuple[End, End]) -> None:
    raw = Raw(pair[0])
    raw.say_hello(other(hello("c"), protocol=99, oldest_protocol=99))
    run([pair[0]], raw.look)
    assert f"protocol 99, this node speaks {OLDEST_PROTOCOL} to {PROTOCOL}" in pair[0].refusals[0]
    assert still_works(pair)


def test_node_detects_dialing_itself(make: Make) -> None:
    one = make(hello("a"))
    one.transport.set_dial_addresses({one.address})
    run([one], lambda: one.relations)
    assert one.refusals == ["itself"] * len(one.refusals)
    assert not one.peers


# Disconnects and reconnects


def test_restarted_peer_is_detected_and_redialed(make: Make) -> None:
    one = make(hello("a"))
    two = make(hello("b"))
    connect(one, two)
    address = two.address
    two.transport.close()
    run([one], lambda: not one.peers and one.gone == ["b"])
    run([one], lambda: (address, True) in one.unreached)
    again = Transport(address, two, SystemClock(), TRUST)
    two.transport = again
    two.peers.clear()
    again.accept_connections()
    run([one, two], lambda: one.peers == ["b"])
    assert still_works((one, two))


def test_member_at_two_addresses_is_one_peer(pair: tuple[End, End]) -> None:
    one, two = pair
    port = two.address.rpartition(":")[2]
    one.transport.set_dial_addresses({two.address, f"localhost:{port}"})
    run([one, two], lambda: len(two.relations) >= 3)
    run([one, two], lambda: one.peers == ["b"])
    assert still_works(pair)


def test_removed_dial_address_is_disconnected(pair: tuple[End, End]) -> None:
    one, two = pair
    one.transport.set_dial_addresses(set())
    run([one, two], lambda: two.gone == ["a"])
    assert one.peers == []


def test_accepted_peer_is_reported_by_address(pair: tuple[End, End]) -> None:
    """This matches refusals before the hello, when the member id is unknown."""
    one, two = pair
    assert set(one.accepted_from) == {two.address, "a peer at 127.0.0.1"}


def test_close_all_drops_queued_frames_and_reconnects(pair: tuple[End, End]) -> None:
    one, two = pair
    one.transport.send("b", ["old"])
    one.transport.close_all()
    assert one.peers == []
    run([one, two], lambda: one.peers == ["b"] and two.peers == ["a"])
    assert ("a", ["old"]) not in two.frames
    assert still_works(pair)


def test_invalid_address_is_unreachable_rather_than_refused(make: Make) -> None:
    one = make(hello("a"))
    wrong = {"127.0.0.1:raft", "nothing", "127.0.0.1:99999", "x" * 70 + ".example:1", ""}
    one.transport.set_dial_addresses(wrong)
    run([one], lambda: {address for address, _ in one.unreached} == wrong)
    assert not any(refused for _, refused in one.unreached)


def test_slow_name_lookup_delays_no_other_peer(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    answer = threading.Event()
    asked: list[str] = []
    real = socket.getaddrinfo

    def getaddrinfo(host: str, *more: object, **named: object) -> object:
        asked.append(host)
        if host == "slow.example":
            answer.wait(DEADLINE_S)
            return real("127.0.0.1", *more, **named)  # type: ignore[arg-type]
        return real(host, *more, **named)  # type: ignore[arg-type]

    one = make(hello("a"))
    two = make(hello("b"))
    slow = make(hello("c"))
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    port = slow.address.rpartition(":")[2]
    one.transport.set_dial_addresses({two.address, f"slow.example:{port}"})
    run([one, two], lambda: one.peers == ["b"])
    assert asked.count("slow.example") == 1, "it is asked once until it answers"
    answer.set()
    run([one, two, slow], lambda: one.peers == ["b", "c"])


def test_heartbeat_overtakes_snapshot_chunks(make: Make) -> None:
    one = make(hello("a"))
    two = make(hello("b"))
    connect(one, two)
    for number in range(16):
        one.transport.send("b", ["inst", number, bytes(1 << 20)])
    one.transport.flush()
    one.transport.send("b", ["ae", "a heartbeat"])
    run([one, two], lambda: len(two.frames) == 17)
    kinds = [frame[0] for _, frame in two.frames]
    assert kinds.index("ae") < 8
    chunks = [frame[1] for _, frame in two.frames if frame[0] == "inst"]
    assert chunks == list(range(16))


# Wakeups

LOST_S = 20.0  # This is far above any scheduling delay.


@pytest.mark.slow
def test_wakeup_is_never_lost_under_contention(make: Make) -> None:
    one = make(hello("a"))
    rounds = 2_000
    threads = 8
    done = [0] * threads
    work = [0] * threads
    ended = threading.Event()

    def produce(number: int) -> None:
        for _ in range(rounds):
            work[number] += 1
            one.transport.wake()
            while done[number] < work[number] and not ended.is_set():
                os.sched_yield()

    producers = [threading.Thread(target=produce, args=(n,)) for n in range(threads)]
    for thread in producers:
        thread.start()
    waited_s = 0.0
    while done != [rounds] * threads and waited_s < LOST_S:
        began = time.monotonic()
        one.transport.poll(2 * LOST_S)  # A wakeup ends this immediately.
        waited_s = time.monotonic() - began
        done[:] = work[:]
    ended.set()
    for thread in producers:
        thread.join(DEADLINE_S)
    assert waited_s < LOST_S, "a wake-up was lost"


def test_wakeup_during_another_wakeup_is_not_lost(make: Make) -> None:
    """The descriptor is never read, so each write must produce a new event."""
    one = make(hello("a"))
    epoll = one.transport._poller

    class OthersWakeMeanwhile:
        def poll(self, timeout_s: float) -> list[tuple[int, int]]:
            events = epoll.poll(timeout_s)
            one.transport.wake()
            return events

        def __getattr__(self, name: str) -> Any:
            return getattr(epoll, name)

    one.transport._poller = OthersWakeMeanwhile()  # type: ignore[assignment]
    began = time.monotonic()
    for _ in range(3):
        one.transport.wake()
        one.transport.poll(LOST_S)
    assert time.monotonic() - began < LOST_S
    one.transport._poller = epoll
    one.transport.poll(0)
    one.transport.poll(0.001)  # No wakeup is pending, so this waits.
    assert not epoll.poll(0)


def test_waking_a_closed_transport_does_nothing() -> None:
    """Its descriptor numbers may have been reused."""
    one = End(hello("a"))
    one.transport.close()
    others = [os.eventfd(0, os.EFD_NONBLOCK) for _ in range(8)]  # These reuse the numbers.
    one.transport.wake()
    for fd in others:
        with pytest.raises(BlockingIOError):
            os.eventfd_read(fd)
        os.close(fd)


# Listening


@pytest.mark.parametrize("address", ["0.0.0.0:0", "192.0.2.1:7101", "[::]:0"])
def test_non_loopback_listener_needs_tls(address: str) -> None:
    with pytest.raises(ConfigError, match="not a loopback address") as caught:
        Transport(address, End.__new__(End), SystemClock(), TRUST)
    assert "127.0.0.1:7101" in str(caught.value.hint)


@pytest.mark.parametrize("address", ["", "nothing", "127.0.0.1:raft", "127.0.0.1:70000"])
def test_invalid_listen_address_is_rejected(address: str) -> None:
    with pytest.raises(ConfigError, match=r"raft\.listen"):
        Transport(address, End.__new__(End), SystemClock(), TRUST)


def test_address_in_use_raises_busy_with_a_hint(make: Make) -> None:
    one = make(hello("a"))
    with pytest.raises(Busy, match=f"another process listens at {one.address}") as caught:
        Transport(one.address, one, SystemClock(), TRUST)
    assert "ss -ltnp" in str(caught.value.hint)


def test_connections_are_refused_until_accepting_starts(make: Make) -> None:
    end = End.__new__(End)
    transport = Transport("127.0.0.1:0", end, SystemClock(), TRUST)
    host, _, port = transport.address.rpartition(":")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, int(port)), timeout=DEADLINE_S)
    transport.close()


def test_frame_tag_depends_on_cluster_and_latest_restore() -> None:
    tags = {
        compute_frame_tag(CLUSTER_ID, LINEAGE),
        compute_frame_tag("d" * 32, LINEAGE),
        compute_frame_tag(CLUSTER_ID, ((1, "second"),)),
        compute_frame_tag(CLUSTER_ID, ((2, "first"),)),
    }
    assert len(tags) == 4


def test_stopped_member_with_a_host_name_is_not_blamed_on_the_name_server(make: Make) -> None:
    end = make(hello("a"), ManualClock())
    stopped = make(hello("b"))
    address = stopped.address.replace("127.0.0.1", "localhost")
    stopped.transport.close()
    end.transport.set_dial_addresses({address})
    run([end], lambda: end.unreached)
    assert end.unreached == [(address, True)]
