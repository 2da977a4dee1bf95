"""Connections to a real node's Raft port that send garbage instead of a TLS handshake."""

from __future__ import annotations

import random
import socket
import ssl
import struct
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heroctl_core.raft.network.channel import FRAME_HEAD

_OPEN_CONNECTIONS_MAX: Final = (
    200  # More open connections than a node allows unauthenticated clients.
)
_TIMEOUT_S: Final = 10.0


@dataclass
class ConnectionFuzzer:
    """A seeded source of malformed connections. `count` is the number made so far."""

    address: str
    rng: random.Random
    count: int = 0
    _open_sockets: deque[socket.socket] = field(default_factory=deque)
    _client_hello: bytes = b""

    def __post_init__(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        outgoing = ssl.MemoryBIO()
        with suppress(ssl.SSLWantReadError):
            context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
        self._client_hello = outgoing.read()

    def connect_once(self) -> None:
        """Open a connection, send garbage, and then keep it open, close it or reset it."""
        host, _, port = self.address.rpartition(":")
        sock = socket.create_connection((host, int(port)), timeout=_TIMEOUT_S)
        self.count += 1
        with suppress(OSError):  # The node may disconnect while the data is being sent.
            sock.sendall(self._generate_garbage())
            if self.rng.random() < 0.3:
                sock.setblocking(False)
                sock.recv(1 << 16)
        self._open_sockets.append(sock)
        while len(self._open_sockets) > self.rng.choice(
            (0, _OPEN_CONNECTIONS_MAX, _OPEN_CONNECTIONS_MAX)
        ):
            self._close_socket(self._open_sockets.popleft())

    def close_all(self) -> None:
        """Close all connections."""
        while self._open_sockets:
            self._close_socket(self._open_sockets.popleft())

    def _close_socket(self, sock: socket.socket) -> None:
        if self.rng.random() < 0.3:  # Reset the connection instead of closing it cleanly.
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.close()

    def _generate_garbage(self) -> bytes:
        rng = self.rng
        hello = bytearray(self._client_hello)
        kind = rng.randrange(8)
        if kind == 0:
            return b""
        if kind == 1:
            return rng.randbytes(rng.randrange(1, 2000))
        if kind == 2:
            return bytes(hello[: rng.randrange(len(hello))])
        if kind == 3:  # A complete ClientHello, then nothing or garbage instead of a certificate.
            return bytes(hello) + rng.randbytes(rng.choice((0, 0, 5, 500)))
        if kind == 4:
            for _ in range(rng.choice((1, 2, 20))):
                hello[rng.randrange(len(hello))] ^= 1 << rng.randrange(8)
            return bytes(hello)
        if kind == 5:
            return b"\x16\x03\x01" + struct.pack(">H", rng.randrange(1 << 16)) + rng.randbytes(300)
        if kind == 6:
            return FRAME_HEAD.pack(rng.choice((10, 2**31)), bytes(8)) + rng.randbytes(50)
        return b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"


def read_resident_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * 4096


def count_descriptors(pid: int) -> int:
    """Return the number of open file descriptors of a process."""
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))
