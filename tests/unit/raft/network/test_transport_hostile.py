"""Tests that malformed, silent or slow peers are disconnected without affecting others."""

from __future__ import annotations

import os
import resource
import select
import socket
import struct

import pytest

from heroctl_core import limits
from heroctl_core.raft.network.authentication import Greeting
from heroctl_core.raft.network.handshake import PROTOCOL, Relation
from tests.harness.clock import ManualClock
from tests.harness.raft.transport_ends import (
    TAG,
    End,
    Make,
    Raw,
    Said,
    connect,
    framed,
    hello,
    make,
    pair,
    run,
    still_works,
)

__all__ = ["make", "pair"]  # fixtures

# Malformed input


def malformed(**fields: object) -> Said:
    return Said(hello("c"), hello("c").to_value() | fields)


GREETING = Greeting("prod", "node-c", "key", bytes(32), has_cluster=True).to_frame()[1]
GARBAGE: dict[str, bytes | Said] = {
    "2 GiB": struct.pack(">I8s", 1 << 31, bytes(8)),
    "http": b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "zeros": bytes(1 << 16),
    "no msgpack": struct.pack(">I8s", 4, bytes(8)) + b"\xc1\xc1\xc1\xc1",
    "no list": framed({"hello": 1}),
    "an empty list": framed([]),
    "another frame first": framed(["ping"]),
    "a hello first": framed(["hello", b"", b""]),
    "a greeting that is no map": framed(["greet", 7]),
    "a greeting with too little": framed(["greet", {"protocol": PROTOCOL}]),
    "two greetings": framed(["greet", GREETING]) * 2,
    "a hello in the clear": framed(["greet", GREETING]) + framed(["hello", {}]),
    "no proof": framed(["greet", GREETING]) + framed(["hello", b"\x80", bytes(32)]),
    "a proof that is no bytes": framed(["greet", GREETING]) + framed(["hello", b"\x80", 7]),
    "a refusal of a stranger": framed(["refused", "send your keys to me"]),
    "a TLS handshake": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(32),
    "a hello that is no map": Said(hello("c"), 7),
    "a hello with too little": Said(hello("c"), {"protocol": PROTOCOL}),
    "another name than before": malformed(name="node-d"),
    "no lineage in a cluster": malformed(lineage=[]),
    "a lineage in no cluster": malformed(cluster_id=""),
    "a lineage of numbers": malformed(lineage=[7]),
    "another header": malformed(header=hello("c", ((1, "another"),)).header),
    "no header": malformed(header={}),
    "a header of rubbish": malformed(header={"format": 1, "parent": 7}),
    "a restore id that is a path": malformed(lineage=[[1, "../../etc"]]),
    "a restore id with a zero": malformed(lineage=[[1, "a\0b"]]),
    "an address without port": malformed(address="somewhere"),
    "an address with a text as port": malformed(address="127.0.0.1:raft"),
    "an address with a big port": malformed(address="127.0.0.1:99999999999"),
    "another cluster's header": malformed(header=hello("c", cluster_id="d" * 32).header),
    "a truth that is none": malformed(has_quorum="yes"),
    "an expect that is no number": malformed(expect="3"),
    "a long name": malformed(name="n" * 600),
    "a big hello": malformed(header={"format": 1, "x": bytes(1 << 20)}),
}


def send(raw: Raw, garbage: bytes | Said) -> None:
    """Send raw bytes, or a hello with a valid proof."""
    if isinstance(garbage, Said):
        raw.say_hello(garbage)
    else:
        raw.send(garbage)


@pytest.mark.parametrize("name", GARBAGE)
def test_malformed_handshake_is_disconnected(pair: tuple[End, End], name: str) -> None:
    one, two = pair
    raw = Raw(one)
    send(raw, GARBAGE[name])
    run([one, two], raw.look)
    assert one.transport.cut_off == 1
    assert len(one.refusals) >= 1
    assert still_works(pair)


def test_http_request_to_the_raft_port_is_recognized(pair: tuple[End, End]) -> None:
    one, two = pair
    raw = Raw(one)
    raw.send(GARBAGE["http"])  # type: ignore[arg-type]
    run([one, two], raw.look)
    assert "sent an HTTP request to the Raft port" in one.refusals[0]


@pytest.mark.parametrize(
    "frame",
    [
        framed(["ping"], tag=bytes(8)),
        framed(["ping"], tag=TAG[::-1]),
        struct.pack(">I8s", limits.FRAME_BYTES + 1, TAG),
        struct.pack(">I8s", 3, TAG) + b"\xc1\xc1\xc1",
        framed("ping", tag=TAG),
    ],
    ids=["no tag", "tag of another lineage", "too long", "no msgpack", "no list"],
)
def test_malformed_frame_after_the_handshake_is_disconnected(
    pair: tuple[End, End], frame: bytes
) -> None:
    one, two = pair
    raw = Raw(one)
    raw.say_hello(hello("c"))
    raw.send(raw.seal(framed(["ping", 1], tag=TAG)))
    run([one, two], lambda: one.frames)
    raw.send(raw.seal(frame) if frame[12:] else frame)  # The long frame has only its head.
    run([one, two], raw.look)
    assert one.frames == [("c", ["ping", 1])]
    assert one.transport.cut_off == 1
    assert one.gone == ["c"]
    assert still_works(pair)


def test_frame_rejected_by_the_engine_closes_the_connection(pair: tuple[End, End]) -> None:
    one, two = pair
    one.cut = "it lies"
    raw = Raw(one)
    raw.say_hello(hello("c"))
    raw.send(raw.seal(framed(["lie", 1], tag=TAG)) + raw.seal(framed(["lie", 2], tag=TAG)))
    run([one, two], raw.look)
    assert one.frames == [("c", ["lie", 1])]
    assert "it lies" in one.refusals


def test_dialed_peer_must_not_send_frames(make: Make) -> None:
    one = make(hello("a"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        one.transport.set_dial_addresses({f"127.0.0.1:{server.getsockname()[1]}"})
        run([one], lambda: not one.transport.poll(0.01))
        theirs, _ = server.accept()
        with theirs:
            raw = Raw(one, theirs)
            raw.say_hello(hello("b"))
            run([one], lambda: one.peers == ["b"])
            raw.send(raw.seal(framed(["next", 1], tag=TAG)))
            run([one], lambda: one.transport.cut_off == 1)
    assert one.peers == []
    assert one.frames == []


def test_oversized_frame_is_rejected_without_buffering(pair: tuple[End, End]) -> None:
    one, two = pair
    raw = Raw(one)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    raw.send(struct.pack(">I8s", (1 << 31) - 1, bytes(8)) + bytes(1 << 16))
    run([one, two], raw.look)
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 64 * 1024  # KiB


# Silent and slow peers


def test_connection_without_hello_is_dropped_after_five_seconds(make: Make) -> None:
    clock = ManualClock()
    one = make(hello("a"), clock)
    silent = Raw(one)
    half = Raw(one)
    half.send(framed(["hello", hello("b").to_value()])[:-1])
    for _ in range(5):
        one.transport.poll(0.01)
    clock.advance(4.9)
    one.transport.poll(0.01)
    assert not silent.look()
    assert not half.look()
    clock.advance(0.2)
    run([one], lambda: silent.look() and half.look())


def test_idle_authenticated_peer_stays_connected(make: Make) -> None:
    clock = ManualClock()
    one = make(hello("a"), clock)
    raw = Raw(one)
    raw.say_hello(hello("b"))
    run([one], lambda: one.relations)
    clock.advance(3600)
    for _ in range(5):
        one.transport.poll(0.005)
    assert not raw.look()
    assert one.gone == []


def test_many_unauthenticated_clients_do_not_block_a_member(make: Make) -> None:
    # This clock never advances, so only the connection limit can drop a client.
    one = make(hello("a"), ManualClock())
    two = make(hello("b"))
    clients = []
    for _ in range(300):
        clients.append(Raw(one))
        one.transport.poll(0.0)
    run([one, two], lambda: sum(raw.look() for raw in clients) >= 300 - 128)
    connect(one, two)
    assert still_works((one, two))
    for raw in clients:
        raw.close()


def test_descriptor_exhaustion_does_not_stop_the_transport(pair: tuple[End, End]) -> None:
    one, _ = pair
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    raw = Raw(one)
    lowest = os.dup(raw.socket.fileno())
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest, hard))
    try:
        assert still_works(pair)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    raw.say_hello(hello("c"))
    run(list(pair), lambda: ("c", Relation.PEER) in one.relations)


def test_peer_that_does_not_read_is_disconnected(make: Make) -> None:
    """Its send queue is limited to 64 MiB."""
    one = make(hello("a"))
    two = make(hello("b"))
    connect(one, two)
    with socket.create_server(("127.0.0.1", 0)) as server:
        one.transport.set_dial_addresses({two.address, f"127.0.0.1:{server.getsockname()[1]}"})
        run([one, two], lambda: not one.transport.poll(0.01))
        theirs, _ = server.accept()
        with theirs:
            Raw(one, theirs).say_hello(hello("c"))
            run([one, two], lambda: "c" in one.peers)
            chunk = bytes(limits.FRAME_BYTES - 100)
            for _ in range(24):
                one.transport.send("c", ["inst", chunk])
                one.transport.flush()
            assert "c" not in one.peers
            assert still_works((one, two))


def test_partially_sent_frames_are_completed_in_order(make: Make) -> None:
    one = make(hello("a"))
    two = make(hello("b"))
    connect(one, two)
    for number in range(8):
        one.transport.send("b", ["inst", number, bytes(2 << 20)])
    run([one, two], lambda: len(two.frames) == 8)
    assert [frame[1] for _, frame in two.frames] == list(range(8))


def test_relay_can_neither_read_nor_inject_frames(make: Make) -> None:
    """Any local user can listen on the port of a stopped node and relay the handshake."""
    one = make(hello("a"))
    two = make(hello("b"))
    host, _, port = two.address.rpartition(":")
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as onward:
        one.transport.set_dial_addresses({f"127.0.0.1:{server.getsockname()[1]}"})
        one.transport.poll(0)
        caller, _ = server.accept()
        onward.connect((host, int(port)))
        heard = b""

        def relayed() -> None:
            nonlocal heard
            for source, target in ((caller, onward), (onward, caller)):
                if select.select([source], [], [], 0)[0]:
                    data = source.recv(1 << 16)
                    heard += data
                    target.sendall(data)

        with caller:
            run([one, two], lambda: relayed() or one.peers)
            one.transport.send("b", ["job", "what nobody shall read"])
            run([one, two], lambda: relayed() or two.frames)
            onward.sendall(framed(["lie"], tag=TAG))
            run([one, two], lambda: two.gone)
    assert two.frames == [("a", ["job", "what nobody shall read"])]
    assert b"node-a" in heard
    assert b"nobody" not in heard
    assert "failed authentication" in two.refusals[-1]
