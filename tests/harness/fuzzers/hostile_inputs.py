"""Inputs that a hostile peer could send to the frame decoder, handshake and engine.

Valid greetings, hellos and frames of every kind are corrupted in their bytes or fields. Some get a
valid proof afterwards, which only a holder of the key could produce. For every input, the receiver
must raise ValueError, give a refusal reason, or return a value; anything else is a bug.
"""

from __future__ import annotations

import random
import struct
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from heroctl_core.base import codec
from heroctl_core.errors import NodeFault
from heroctl_core.raft.consensus.inbound import _FRAMES
from heroctl_core.raft.datadir.header import Header, validate_hello_header
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.network.authentication import NONCE_BYTES, PeerHandshake
from heroctl_core.raft.network.channel import FRAME_HEAD, NO_TAG, PeerChannel, PeerStream
from heroctl_core.raft.network.handshake import Hello, classify_peer

from ..injectors.crash_disk import PowerCut
from ..simulation.simulator import World

KEY: Final = b"derived from the cluster's secrets key"
_WORLD_INPUTS: Final = 2_000  # The simulated cluster is replaced after this many inputs.
_ODD_VALUES: Final[tuple[Any, ...]] = (
    *(None, True, False, 0, -1, 1, 2**31, 2**63 - 1, 2**64 - 1, -(2**63), 0.5, float("nan")),
    *("", "a", "../../etc", "x" * 600, "\x00", b"", b"\x80", bytes(64), [], [[]], {}, {"a": 1}),
    *([[1, "first"]], [["a", b"b"]], {"format": 1}, [None] * 40),
)


def make_hello(member_id: str) -> Hello:
    """Return the hello of a member of a small cluster."""
    members = Configuration({member_id: MemberSpec("node", "127.0.0.1:7101", voter=True)})
    lineage = (Generation(1, "first"),)
    header = Header("c" * 32, "prod", lineage, members, "bootstrap", "2026-01-01T00:00:00Z")
    return Hello(
        cluster_name="prod",
        cluster_id=header.cluster_id,
        lineage=((1, "first"),),
        member_id=member_id,
        boot_nonce=f"boot of {member_id}",
        name=f"node-{member_id[:4]}",
        address="127.0.0.1:7101",
        key_id="key",
        expect=3,
        header=header.to_value(),
    )


class _FixedStream(PeerStream):
    """A stream that returns fixed data."""

    def __init__(self, data: bytes) -> None:
        self._data: bytes | None = data

    def fileno(self) -> int:
        return 0

    def receive(self) -> bytes | None:
        data = self._data
        self._data = None
        return data


@dataclass
class PeerInputFuzzer:
    """A seeded source of corrupted inputs. `outcomes` counts how they were handled."""

    rng: random.Random
    outcomes: Counter[str] = field(default_factory=Counter)
    _acceptor_hello: Hello = field(default_factory=lambda: make_hello("a" * 32))
    _dialer_hello: Hello = field(default_factory=lambda: make_hello("b" * 32))
    _world: World | None = None
    _world_inputs: int = 0

    def send_input(self) -> None:
        """Send one input of a random kind. Unexpected exceptions propagate."""
        kinds: tuple[Callable[[], None], ...] = (
            self._send_garbage,
            self._send_corrupt_greeting,
            self._send_corrupt_proof,
            self._send_corrupt_hello,
            self._send_authenticated_garbage,
            self._send_unauthenticated_frames,
            self._send_peer_frame,
        )
        self.rng.choice(kinds)()

    # -- Unauthenticated clients: nothing that they send may be trusted

    def _send_garbage(self) -> None:
        self._send_unauthenticated(self.rng.randbytes(self.rng.randrange(200)))

    def _send_corrupt_greeting(self) -> None:
        self._send_unauthenticated(
            self._corrupt_bytes(
                _encode_frame(self._create_handshake(dialed=True).build_greeting_frame())
            )
        )

    def _send_corrupt_proof(self) -> None:
        greeting, hello_frame = self._build_dialer_frames(self._dialer_hello.to_value())
        self._send_unauthenticated(
            greeting + self._corrupt_bytes(hello_frame), genuine=self._dialer_hello
        )

    def _send_unauthenticated_frames(self) -> None:
        self._send_unauthenticated(
            b"".join(_encode_frame(self._generate_frame()) for _ in range(self.rng.randrange(1, 4)))
        )

    def _send_unauthenticated(self, data: bytes, genuine: Hello | None = None) -> None:
        """Feed data to an acceptor and fail if it accepts any hello other than `genuine`."""
        hello = self._run_acceptor(data)
        if hello is not None and (genuine is None or hello.to_value() != genuine.to_value()):
            raise AssertionError(f"an unauthenticated hello was accepted: {data.hex()}")

    # -- Key holders: they are trusted, but must not be able to break anything

    def _send_corrupt_hello(self) -> None:
        value = self._dialer_hello.to_value()
        for _ in range(self.rng.randrange(1, 4)):
            self._corrupt_field(value)
        self._run_acceptor(b"".join(self._build_dialer_frames(value)))

    def _send_authenticated_garbage(self) -> None:
        body = self._corrupt_bytes(codec.pack_frame(self._dialer_hello.to_value()))
        greeting, hello_frame = self._build_dialer_frames(body)
        self._run_acceptor(greeting + hello_frame)

    def _send_peer_frame(self) -> None:
        if self._world is None or self._world_inputs >= _WORLD_INPUTS:
            self._world = _create_world_with_leader(self.rng.randrange(2**32))
            self._world_inputs = 0
        self._world_inputs += 1
        node = self.rng.choice(self._world.nodes)
        data = codec.pack_frame(self._generate_frame())
        try:
            frame = codec.unpack(self._corrupt_bytes(data) if self.rng.random() < 0.5 else data)
            if isinstance(frame, list) and frame:
                sender = self.rng.choice(sorted(node.configuration.members))
                self.outcomes["cut off" if node.receive(sender, frame) else "taken"] += 1
        except ValueError:
            self.outcomes["refused"] += 1
        except PowerCut:  # The simulated machine has its own injected faults.
            self._world = None
        except NodeFault:  # A frame that contradicts Raft itself stops the node with an error.
            self.outcomes["node stopped"] += 1
            self._world = None

    # -- Building blocks

    def _create_handshake(self, *, dialed: bool, nonce: bytes | None = None) -> PeerHandshake:
        hello = self._dialer_hello if dialed else self._acceptor_hello
        return PeerHandshake(
            lambda: hello,
            KEY,
            dialed=dialed,
            certificate=None,
            nonce=nonce or self.rng.randbytes(NONCE_BYTES),
        )

    def _build_dialer_frames(self, value: object) -> tuple[bytes, bytes]:
        """Return a dialer's greeting and authenticated hello for an all-zero acceptor nonce.

        If `value` is bytes, it is used as the packed hello.
        """
        dialer = self._create_handshake(dialed=True)
        greeting = dialer.build_greeting_frame()
        acceptor = self._create_handshake(dialed=False, nonce=bytes(NONCE_BYTES))
        dialer.handle_frame(list(acceptor.build_greeting_frame()))
        body = value if isinstance(value, bytes) else codec.pack_frame(value)
        return _encode_frame(greeting), _encode_frame(
            ["hello", body, dialer.compute_hello_hmac(body)]
        )

    def _run_acceptor(self, data: bytes) -> Hello | None:
        """Run the acceptor's side of the handshake and return the hello that it accepts."""
        channel = PeerChannel(_FixedStream(data), None, 0.0, "a peer")
        channel.handshake = self._create_handshake(dialed=False, nonce=bytes(NONCE_BYTES))
        try:
            channel.fill_read_buffer()
            while (frame := channel.next_frame()) is not None:
                value = codec.unpack(frame[1])
                if not isinstance(value, list) or not value:
                    raise ValueError("the frame is not a list")
                result = channel.handshake.handle_frame(value)
                if result.hello is not None:
                    validate_hello_header(result.hello)
                    relation = classify_peer(self._acceptor_hello, result.hello).relation
                    self.outcomes[f"met: {relation.value}"] += 1
                    return result.hello
                if result.refusal:
                    self.outcomes["refused"] += 1
                    return None
        except ValueError:
            self.outcomes["cut off"] += 1
            return None
        self.outcomes["waits for more"] += 1
        return None

    def _generate_frame(self) -> list[object]:
        kind = self.rng.choice(sorted(_FRAMES))
        _, schemas = _FRAMES[kind]
        return [kind, *(self._generate_value(schema) for schema in schemas)]

    def _generate_value(self, schema: object) -> object:
        """Generate a value that usually matches the schema."""
        rng = self.rng
        if rng.random() < 0.1:
            return rng.choice(_ODD_VALUES)
        if isinstance(schema, list):
            return [self._generate_value(schema[0]) for _ in range(rng.randrange(4))]
        if isinstance(schema, tuple):
            return [self._generate_value(item) for item in schema]
        if schema is bool:
            return rng.random() < 0.5
        if schema is bytes:
            return rng.randbytes(rng.randrange(40))
        if schema is str:
            return rng.choice(["", "a" * 32, "b" * 64, "ü"])
        return rng.choice([0, 1, 2, 3, 5, 100, 2**40, 2**63 - 1])

    def _corrupt_field(self, value: dict[str, Any]) -> None:
        """Replace one field of a map, or of a nested map, with an odd value, or remove it."""
        name = self.rng.choice(sorted(value))
        if isinstance(value[name], dict) and value[name] and self.rng.random() < 0.7:
            value[name] = dict(value[name])
            if all(isinstance(key, str) for key in value[name]):
                self._corrupt_field(value[name])
        elif self.rng.random() < 0.1:
            del value[name]
            value["another"] = 1
        else:
            value[name] = self.rng.choice(_ODD_VALUES)

    def _corrupt_bytes(self, data: bytes) -> bytes:
        """Corrupt data by flipping, truncating, duplicating, inserting or changing its length."""
        rng = self.rng
        corrupted = bytearray(data)
        for _ in range(rng.choice((1, 1, 1, 2, 8))):
            at = rng.randrange(len(corrupted) or 1)
            mutation = rng.randrange(5)
            if mutation == 0 and corrupted:
                corrupted[at] ^= 1 << rng.randrange(8)
            elif mutation == 1:
                del corrupted[at:]
            elif mutation == 2:
                corrupted[at:at] = rng.randbytes(rng.randrange(1, 9))
            elif mutation == 3:
                corrupted[at:at] = corrupted[: rng.randrange(64)]
            elif len(corrupted) >= FRAME_HEAD.size:
                struct.pack_into(">I", corrupted, 0, rng.choice((0, 1, 2**16, 2**31, 2**32 - 1)))
        return bytes(corrupted)


def _encode_frame(frame: list[object]) -> bytes:
    body = codec.pack_frame(frame)
    return FRAME_HEAD.pack(len(body), NO_TAG) + body


def _create_world_with_leader(seed: int) -> World:
    """Return a simulated three-node cluster that has elected a leader."""
    world = World(seed=seed, voters=3)
    for _ in range(20_000):
        world.step()
        if any(node.leading for node in world.nodes):
            return world
    raise AssertionError("no leader was elected")
