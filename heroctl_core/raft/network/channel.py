"""A connection between members: a byte stream that carries frames in both directions.

A frame is `length u32 | tag 8 | msgpack`. This module does not interpret frames or authorize
senders. The stream is a plain socket on loopback and TLS elsewhere. On loopback the frames
themselves are encrypted and authenticated, because any local user could listen on the port of a
stopped node and relay traffic.
"""

from __future__ import annotations

import socket
import ssl
import struct
from collections import deque
from dataclasses import field
from typing import Any, Final

from ... import limits
from ...base.clock import SystemClock, rfc3339
from ...base.deferred import dataclass
from ...base.portable import READABLE, WRITABLE, TcpInfo, get_tcp_info, reduce_tcp_latency
from ...crypto.pem import is_certificate_date_error
from ...crypto.stream import FrameCipher
from .authentication import Certificate, Greeting, PeerHandshake
from .credentials import parse_certificate_subject
from .handshake import Hello, compute_frame_tag
from .inspection import create_inspection_context, read_inspection_result

FRAME_HEAD: Final = struct.Struct(">I8s")
_HEAD_BYTES: Final = FRAME_HEAD.size
HTTP_ON_RAFT_PORT: Final = "it sent an HTTP request to the Raft port: the API is at api.listen"
_HTTP: Final = (b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE")  # Prefixes of HTTP requests.
_TLS_HANDSHAKE: Final = b"\x16\x03"  # The prefix of a TLS handshake record.
NO_TAG: Final = bytes(8)
_HELLO_BYTES: Final = 64 * limits.KIB  # Limits the memory that an unauthenticated peer can use.
RECEIVE_BYTES: Final = 256 * limits.KIB
_OUTBOX_BYTES: Final = 64 * limits.MIB  # A peer that falls further behind is disconnected.
# Limit for the kernel's send queue, where frames can no longer be prioritized.
_UNSENT_BYTES: Final = 128 * limits.KIB
# Larger than a TLS record, so that no data stays in OpenSSL's buffer.
_READ_BYTES: Final = 64 * 1024
_RECORD_BYTES: Final = 16 * 1024  # Payload of a full TLS record (RFC 8446, section 5.1).
_ALERTS: Final = {  # TLS alerts with which the peer rejects this node's certificate.
    "TLSV1_ALERT_UNKNOWN_CA": "it is not signed by that node's CA",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it has expired by that node's clock",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it is not valid",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it is not valid",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "it is not meant for this use",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "no certificate was presented",
}


class UntrustedCertificate(ValueError):
    """The peer's certificate cannot be verified."""


class PeerStream:
    """A non-blocking byte stream over a socket.

    A ValueError from `continue_tls_handshake` or `receive` is a reason to disconnect the peer.
    """

    certificate: Certificate | None = None  # The peer's certificate, if TLS is in use.

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        if sock.family in (socket.AF_INET, socket.AF_INET6):
            reduce_tcp_latency(sock, _UNSENT_BYTES)
        self._sock = sock

    def detach_socket(self) -> socket.socket:
        """Detach and return the socket for use by another stream, closing this one."""
        sock = self._sock
        self._sock = socket.socket()
        self._sock.close()
        return sock

    def fileno(self) -> int:
        """Return the file descriptor, or -1 if the stream is closed."""
        return self._sock.fileno()

    def connect(self, target: Any) -> int:
        """Start connecting. Return 0 or EINPROGRESS if it may succeed, or another errno."""
        return self._sock.connect_ex(target)

    def get_connect_error(self) -> int:
        """Return the result of `connect`: 0 or an errno value."""
        return self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)

    def get_tcp_info(self) -> TcpInfo | None:
        """Return the kernel's view of the connection, if it is available."""
        return get_tcp_info(self._sock)

    def continue_tls_handshake(self) -> int:
        """Advance the TLS handshake. Return 0 when done, or the event to wait for.

        A plain stream returns 0 immediately.

        Raises:
            OSError: The connection was closed.
        """
        return 0

    def receive(self) -> bytes | None:
        """Return the available bytes, b"" at end of stream, or None if there are none yet."""
        try:
            return self._sock.recv(RECEIVE_BYTES)
        except (BlockingIOError, InterruptedError):
            return None
        except OSError:
            return b""

    def send(self, data: bytearray) -> int | None:
        """Return the number of bytes sent, or None if the connection is broken."""
        try:
            return self._sock.send(data)
        except (BlockingIOError, InterruptedError):
            return 0
        except OSError:
            return None

    def shutdown_write(self) -> None:
        """Shut down the sending side. A full close could discard data the peer has not read."""
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # The connection is already closed.

    def close(self) -> None:
        self._sock.close()


@dataclass(slots=True, eq=False)
class PeerChannel:
    """A connection to another node.

    `address` is set only if this node dialed. `remote_label` describes the other end in messages.
    """

    stream: PeerStream
    address: str | None
    opened_s: float
    remote_label: str
    connecting: bool = False
    handshake: PeerHandshake | None = None  # Set once the TLS handshake, if any, is done.
    member_id: str | None = None  # Set once both sides are peers.
    boot_nonce: str = ""  # Identifies the remote process.
    tag: bytes = NO_TAG  # The lineage tag that its frames must carry.
    redial_key_id: str | None = None  # Set if this node presents another key than its usual one.
    proven_key_ids: frozenset[str] = frozenset()  # The keys that the two sides have proved.
    closing: bool = False  # Close once the outbox is empty.
    remote_ip: str = ""  # Only for an accepted connection.
    is_suspect: bool = False  # It is used only until a new connection replaces it.
    wants_write: bool = False
    is_open: bool = True
    _inbox: bytearray = field(default_factory=bytearray)
    _outbox: bytearray = field(default_factory=bytearray)
    _bulk: deque[bytes] = field(default_factory=deque)  # Sent only when the outbox is empty.
    _bulk_bytes: int = 0
    _cipher: FrameCipher | None = None

    @property
    def is_unidentified(self) -> bool:
        """Whether this is an incoming connection that is not yet an accepted peer."""
        return self.address is None and self.member_id is None

    @property
    def has_remote_name(self) -> bool:
        return self.handshake is not None and bool(self.handshake.name)

    def bind_to_peer(self, remote: Hello) -> None:
        """Record the authenticated peer of this connection and the tag its frames must carry.

        Without TLS, this also turns on frame encryption.
        """
        assert self.handshake is not None
        self.member_id = remote.member_id
        self.boot_nonce = remote.boot_nonce
        self.tag = compute_frame_tag(remote.cluster_id, remote.lineage)
        if (key := self.handshake.derive_frame_key()) is not None:
            self._cipher = FrameCipher(key, dialed=self.address is not None)

    def close(self) -> None:
        self.is_open = False
        self.stream.close()

    @property
    def has_output(self) -> bool:
        return bool(self._outbox or self._bulk)

    def fill_read_buffer(self) -> bool:
        """Read the available bytes into the buffer. Return False if the connection closed."""
        data = self.stream.receive()
        if data:
            self._inbox += data
        return data != b""

    def drop_input(self) -> None:
        """Discard buffered input on a connection that is closing."""
        self._inbox.clear()

    def next_frame(self) -> tuple[bytes, bytes] | None:
        """Return the tag and body of the next complete frame, or None.

        Raises:
            ValueError: The frame fails authentication or is too long. The length is checked before
                the body is buffered.
        """
        inbox = self._inbox
        if len(inbox) < _HEAD_BYTES:
            return None
        length, tag = FRAME_HEAD.unpack_from(inbox)
        limit = limits.FRAME_BYTES if self.member_id is not None else _HELLO_BYTES
        if length > limit:
            if self.handshake is not None and inbox.startswith(_TLS_HANDSHAKE):
                raise ValueError("it uses TLS, but this node does not: see tls in server.yaml")
            if self.member_id is None and bytes(inbox[:4]) in _HTTP:
                raise ValueError(HTTP_ON_RAFT_PORT)
            raise ValueError(f"a frame of {length} bytes exceeds the limit of {limit}")
        end = _HEAD_BYTES + length
        if len(inbox) < end:
            return None
        body = bytes(inbox[_HEAD_BYTES:end])
        del inbox[:end]  # This moves the start offset without copying.
        if self._cipher is not None:
            body = self._cipher.open(body, tag)
        return tag, body

    def queue_frame(self, body: bytes, *, bulk: bool = False) -> bool:
        """Queue a frame for sending. Return False if the peer is reading too slowly.

        A `bulk` frame has the lowest priority, so that a snapshot does not delay heartbeats.
        """
        if bulk:
            self._bulk.append(body)
            self._bulk_bytes += len(body)
        else:
            self._append_to_outbox(body)
        return len(self._outbox) + self._bulk_bytes <= _OUTBOX_BYTES

    def flush(self) -> bool:
        """Send as much as the stream accepts. Return False if the connection is broken."""
        while self._outbox or self._bulk:
            if not self._outbox:
                self._bulk_bytes -= len(self._bulk[0])
                self._append_to_outbox(self._bulk.popleft())
            # Send a copy. If a memory profiler held on to a view, resizing the outbox would raise
            # BufferError and stop the engine.
            sent = self.stream.send(self._outbox[:RECEIVE_BYTES])
            if sent is None:
                return False
            if not sent:
                break
            del self._outbox[:sent]
        return True

    def _append_to_outbox(self, body: bytes) -> None:
        """Encrypt a frame if needed and append it to the outbox.

        Encryption happens only here, because the cipher numbers frames in sending order.
        """
        if self._cipher is not None:
            body = self._cipher.seal(body, self.tag)
        self._outbox += FRAME_HEAD.pack(len(body), self.tag)
        self._outbox += body


class TlsStream(PeerStream):
    """A TLS stream that takes ownership of a connected socket."""

    def __init__(self, stream: PeerStream, context: ssl.SSLContext, *, server_side: bool) -> None:
        """Wrap the socket of `stream`, or raise OSError if it is already disconnected."""
        self._tls = context.wrap_socket(
            stream.detach_socket(), server_side=server_side, do_handshake_on_connect=False
        )
        self._sock: socket.socket = self._tls

    def continue_tls_handshake(self) -> int:
        """Advance the TLS handshake. Return 0 when done, or the event to wait for."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return READABLE
        except ssl.SSLWantWriteError:
            return WRITABLE
        except ssl.SSLError as error:
            if self._tls.server_side and self._tls.selected_alpn_protocol():
                # An inspection presents no certificate, which is not worth a warning.
                raise ConnectionError("the inspection has ended") from error
            raise _translate_tls_error(error) from error
        self._read_certificate()
        return 0

    def _read_certificate(self) -> None:
        self.certificate = parse_certificate_subject(self._tls.getpeercert() or {})

    def receive(self) -> bytes | None:
        """Return the available bytes, b"" at end of stream, or None if there are none yet."""
        received = bytearray()
        try:
            while len(received) < RECEIVE_BYTES:
                data = self._tls.recv(_READ_BYTES)
                if 0 < len(data) < _RECORD_BYTES and not received:
                    return data  # The common case is one short record.
                if not data:
                    return bytes(received)  # The next call reports the end of the stream again.
                received += data
                if len(data) < _RECORD_BYTES:
                    break  # The burst has probably ended; if not, the poller reports it again.
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            pass
        except ssl.SSLError as error:
            if not received:
                if isinstance(problem := _translate_tls_error(error), ConnectionError):
                    return b""
                raise problem from error
        except OSError:
            return bytes(received)
        return bytes(received) or None

    def send(self, data: bytearray) -> int | None:
        """Return the number of bytes sent, or None if the connection is broken."""
        try:
            return self._tls.send(data)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            return 0
        except OSError:
            return None


class InspectionStream(TlsStream):
    """A stream that only reads the certificate that the previous dial could not verify.

    Attributes:
        failure: The reason why the verification failed.
        greeting: The claims of the peer, once the handshake is done, if its certificate is derived.
    """

    def __init__(self, stream: PeerStream, failure: str) -> None:
        super().__init__(stream, create_inspection_context(), server_side=False)
        self.failure = failure
        self.greeting: Greeting | None = None

    def _read_certificate(self) -> None:
        self.greeting = read_inspection_result(self._tls)


def _translate_tls_error(error: ssl.SSLError) -> Exception:
    """Convert a TLS error to a readable ValueError, or ConnectionError for a disconnect."""
    if isinstance(error, ssl.SSLCertVerificationError):
        message = f"its certificate is invalid: {error.verify_message}"
        if is_certificate_date_error(error.verify_message):
            # Use only the date, so that repeated refusals have the same text.
            day = rfc3339(SystemClock().time_ms())[:10]
            message += f"; this machine's clock shows {day}"
        return UntrustedCertificate(message)
    reason = error.reason or str(error)
    if reason in _ALERTS:
        return ValueError(f"it refused this node's certificate: {_ALERTS[reason]}")
    if reason == "HTTP_REQUEST":
        return ValueError(HTTP_ON_RAFT_PORT)
    is_closed = isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError)
    # The ssl module does not always raise SSLEOFError for an unexpected end of the stream.
    if is_closed or reason == "UNEXPECTED_EOF_WHILE_READING":
        return ConnectionError("the connection was closed")
    return ValueError(f"the TLS 1.3 connection failed: {reason.lower().replace('_', ' ')}")
