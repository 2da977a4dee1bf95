"""Transport endpoints on real sockets, polled by the test itself.

Test files import the fixtures by name.
"""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import pytest

from heroctl_core.base import codec
from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.crypto.stream import FrameCipher
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.network.authentication import NONCE_BYTES, Greeting, PeerHandshake
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.network.handshake import (
    Hello,
    PeerClassification,
    Relation,
    compute_frame_tag,
)
from heroctl_core.raft.network.transport import Transport
from tests.harness.clock import ManualClock

DEADLINE_S = 10.0
CLUSTER_ID = "c" * 32
LINEAGE = ((1, "first"),)
TRUST = PeerCredentials(b"derived from the cluster's secrets key")


def hello(
    member_id: str, lineage: tuple[tuple[int, str], ...] = LINEAGE, cluster_id: str = CLUSTER_ID
) -> Hello:
    """Return the hello of a member with `lineage`, which is empty for an empty directory."""
    header = Header(
        cluster_id,
        "prod",
        tuple(Generation(n, r) for n, r in lineage),
        Configuration({"a": MemberSpec("node-a", "127.0.0.1:1", voter=True)}),
        "bootstrap",
        "2026-01-01T00:00:00Z",
    )
    return Hello(
        cluster_name="prod",
        cluster_id=cluster_id if lineage else "",
        lineage=lineage,
        member_id=member_id,
        boot_nonce=f"boot of {member_id}",
        name=f"node-{member_id}",
        address="127.0.0.1:7101",
        key_id="key",
        expect=3,
        header=header.to_value() if lineage else {},
    )


class End:
    """A transport and the events that it reported to its listener."""

    def __init__(
        self,
        hello: Hello,
        clock: Clock | None = None,
        *,
        trust: PeerCredentials = TRUST,
        listen: str = "127.0.0.1:0",
    ) -> None:
        self.hello = hello
        self.peers: list[str] = []  # These peers can be sent to.
        self.gone: list[str] = []
        self.frames: list[tuple[str, list[Any]]] = []
        self.partial_frames: list[str] = []
        self.relations: list[tuple[str, Relation]] = []
        self.refusals: list[str] = []
        self.accepted_from: list[str] = []
        self.unreached: list[tuple[str, bool]] = []
        self.cut: str | None = None  # `on_frame_received` returns this.
        self.judge: Callable[[Hello, PeerClassification], PeerClassification] = (
            lambda _, judgement: judgement
        )
        self.adopted: list[str] = []
        self.other_keys: list[Greeting] = []
        self.transport = Transport(listen, self, clock or SystemClock(), trust)  # type: ignore[arg-type]
        self.transport.accept_connections()

    @property
    def address(self) -> str:
        return self.transport.address

    def build_local_hello(self) -> Hello:
        return self.hello

    def on_hello(
        self, address: str | None, theirs: Hello, judgement: PeerClassification
    ) -> PeerClassification:
        judgement = self.judge(theirs, judgement)
        self.relations.append((theirs.member_id, judgement.relation))
        if judgement.reason:
            self.refusals.append(judgement.reason)
        return judgement

    def on_dial_failed(self, address: str, problem: OSError) -> None:
        self.unreached.append((address, isinstance(problem, ConnectionRefusedError)))

    def on_outgoing_opened(self, member_id: str) -> None:
        self.peers.append(member_id)

    def on_outgoing_closed(self, member_id: str) -> None:
        self.peers.remove(member_id)

    def on_incoming_closed(self, member_id: str) -> None:
        self.gone.append(member_id)

    def on_connection_stalled(self, address: str) -> None:
        pass

    def on_partial_frame(self, member_id: str) -> None:
        self.partial_frames.append(member_id)

    def on_frame_received(self, member_id: str, frame: list[Any]) -> str | None:
        self.frames.append((member_id, frame))
        return self.cut

    def on_peer_refused(self, what: str, reason: str) -> None:
        self.refusals.append(reason)

    def on_peer_accepted(self, what: str) -> None:
        self.accepted_from.append(what)

    def on_key_proven(self, key_id: str, address: str) -> None:
        self.adopted.append(key_id)

    def on_key_mismatch(self, theirs: Greeting) -> None:
        self.other_keys.append(theirs)


def run(ends: list[End], condition: Callable[[], object], *, timeout_s: float = DEADLINE_S) -> None:
    """Poll all endpoints in turn until the condition holds."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, [
            (e.hello.member_id, e.relations, e.refusals, e.peers, e.unreached) for e in ends
        ]
        for end in ends:
            end.transport.poll(0.005)
            end.transport.flush()


def connect(one: End, other: End) -> None:
    """Make both endpoints dial each other and wait until they are peers."""
    one.transport.set_dial_addresses({other.address})
    other.transport.set_dial_addresses({one.address})
    run([one, other], lambda: one.peers and other.peers)


@dataclass(frozen=True)
class Said:
    """A hello that serializes to `value`, with a valid proof."""

    hello: Hello
    value: object

    def __getattr__(self, name: str) -> Any:
        return getattr(self.hello, name)

    def to_value(self) -> object:
        return self.value


class Raw:
    """A peer that sends exactly the bytes that the test gives it."""

    def __init__(self, end: End, accepted: socket.socket | None = None) -> None:
        self.end = end
        self.dialed = accepted is None
        host, _, port = end.address.rpartition(":")
        self.socket = accepted or socket.create_connection((host, int(port)), timeout=DEADLINE_S)
        self.socket.setblocking(False)
        self.got = b""
        self.ended = False

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def say_hello(self, local_hello: Hello | Said, key: bytes = TRUST.key) -> None:
        """Perform the handshake."""
        introduction = self._handshake = PeerHandshake(
            lambda: local_hello,  # type: ignore[arg-type, return-value]
            key,
            dialed=self.dialed,
            certificate=None,
            nonce=os.urandom(NONCE_BYTES),
        )
        if self.dialed:
            self.send(framed(introduction.build_greeting_frame()))
        for count in (1,) if self.dialed else (1, 2):
            run([self.end], lambda count=count: self.look() or len(self.frames()) >= count)  # type: ignore[misc]
            if len(self.frames()) >= count:
                for reply in introduction.handle_frame(self.frames()[count - 1]).replies:
                    self.send(framed(reply))

    @cached_property
    def _cipher(self) -> FrameCipher:
        key = self._handshake.derive_frame_key()
        assert key is not None
        return FrameCipher(key, dialed=self.dialed)

    def seal(self, frame: bytes) -> bytes:
        """Return the result of `framed` as it must be sent after the handshake, in this order."""
        tag = frame[4:12]
        body = self._cipher.seal(frame[12:], tag)
        return struct.pack(">I8s", len(body), tag) + body

    def frames(self) -> list[Any]:
        """Return the complete frames received so far."""
        found = []
        at = 0
        while len(self.got) >= at + 12:
            length = struct.unpack_from(">I", self.got, at)[0]
            if len(self.got) < at + 12 + length:
                break
            found.append(codec.unpack(self.got[at + 12 : at + 12 + length]))
            at += 12 + length
        return found

    def look(self) -> bool:
        """Read available data and return whether the other side has closed."""
        try:
            data = self.socket.recv(1 << 16)
        except BlockingIOError:
            return self.ended
        except ConnectionError:
            data = b""
        self.got += data
        self.ended = self.ended or not data
        return self.ended

    def close(self) -> None:
        self.socket.close()


def framed(value: object, tag: bytes = bytes(8)) -> bytes:
    """Encode a frame for the wire."""
    body = codec.pack_frame(value)
    return struct.pack(">I8s", len(body), tag) + body


TAG = compute_frame_tag(CLUSTER_ID, LINEAGE)


def other(local_hello: Hello, **fields: object) -> Hello:
    """Return the hello with `fields` replaced."""
    return replace(local_hello, **fields)  # type: ignore[arg-type]


Make = Callable[..., End]


@pytest.fixture
def make() -> Iterator[Make]:
    """Return a function that creates endpoints, which are closed after the test."""
    with ExitStack() as stack:

        def make_end(local_hello: Hello, clock: ManualClock | None = None, **more: Any) -> End:
            end = End(local_hello, clock, **more)
            stack.callback(end.transport.close)
            return end

        yield make_end


@pytest.fixture
def pair(make: Make) -> tuple[End, End]:
    """Connect two peers in both directions."""
    one = make(hello("a"))
    two = make(hello("b"))
    connect(one, two)
    return one, two


def still_works(pair: tuple[End, End]) -> bool:
    """Return whether frames from the first endpoint still reach the second in order."""
    one, two = pair
    before = len(two.frames)
    for number in range(3):
        one.transport.send("b", ["ping", number])
    run([one, two], lambda: len(two.frames) == before + 3)
    return two.frames[before:] == [("a", ["ping", number]) for number in range(3)]
