"""Probe addresses for live nodes without joining their cluster.

A restore uses this to learn whether the cluster that it replaces is still running. The probe
presents itself as an empty node with a random member id, reads the response and disconnects. It
causes no change on the probed node.
"""

from __future__ import annotations

import logging
import secrets
import socket
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import Any, Final

from ... import limits
from ...base import codec
from ...base.deferred import dataclass
from ...base.threads.pool import DaemonThreadPool
from ...errors import WrongKey
from .authentication import NONCE_BYTES, Greeting, HandshakeResult, PeerHandshake
from .channel import FRAME_HEAD, NO_TAG
from .credentials import TlsCredentials, parse_certificate_subject
from .handshake import Hello, describe_key_mismatch
from .inspection import inspect_address, retry_if_disconnected

_TIMEOUT_S: Final = 2.0
_CONCURRENT_PROBES_MAX: Final = 8

log = logging.getLogger("heroctl.raft")


@dataclass(frozen=True, slots=True)
class ProbeIdentity:
    """The identity and credentials with which a probe connects.

    `proof_keys` maps key ids to handshake keys, most likely key first. With `tls.auto`,
    `derived` maps the same ids to the certificates that are derived from each key.
    """

    cluster_name: str
    node_name: str
    proof_keys: Mapping[str, bytes]
    credentials: TlsCredentials | None = None
    derived: Mapping[str, TlsCredentials] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ProbeFailure:
    """The reason why an address that accepted the connection could not be asked for its state."""

    reason: str
    is_silent: bool = False


def probe_addresses(
    addresses: Sequence[str], identity: ProbeIdentity
) -> list[tuple[str, Hello | ProbeFailure]]:
    """Return the result for each address that accepts a connection within two seconds, in order.

    Raises:
        WrongKey: A node of this cluster uses a key that is not available, so it may be serving.
    """
    with DaemonThreadPool(_CONCURRENT_PROBES_MAX) as pool:
        hellos = pool.map(lambda address: _probe_address(address, identity), addresses)
        return [(a, h) for a, h in zip(addresses, hellos, strict=True) if h is not None]


def _probe_address(address: str, identity: ProbeIdentity) -> Hello | ProbeFailure | None:
    """Return None if the address is down, or its node says that it is not of this cluster."""

    def query(key_id: str | None) -> HandshakeResult | None:
        return retry_if_disconnected(lambda: _connect_and_handshake(address, identity, key_id))

    try:
        result = query(next(iter(identity.proof_keys), None))
        if result and result.other_key and result.other_key.key_id in identity.proof_keys:
            result = query(result.other_key.key_id)
    except TimeoutError:  # The kernel accepts connections even for a frozen process.
        return ProbeFailure(f"it was silent for {_TIMEOUT_S:g} s", is_silent=True)
    except (OSError, ValueError) as error:
        return ProbeFailure(f"the Raft handshake failed: {error}")
    if result is None or result.is_other_cluster:
        return None
    if result.other_key is not None:
        if result.other_key.has_cluster:
            raise _make_wrong_key_error(address, result.other_key)
        return None
    return result.hello or ProbeFailure(result.refusal)


def _make_wrong_key_error(address: str, remote: Greeting) -> WrongKey:
    return WrongKey(
        f"node {remote.name} at {address} uses the cluster key {remote.key_id}, which was not "
        "provided, so its state cannot be checked",
        hint="provide that key too, or stop that node",
    )


def _connect_and_handshake(
    address: str, identity: ProbeIdentity, key_id: str | None
) -> HandshakeResult | None:
    """Return the result of a handshake with `address`, or None if it accepts no connection.

    Raises:
        OSError, ValueError: The handshake did not finish.
    """
    host, _, port = address.rpartition(":")
    try:
        plain = socket.create_connection((host.strip("[]"), int(port)), _TIMEOUT_S)
    except (OSError, ValueError) as error:
        if isinstance(error, socket.gaierror):
            log.warning("cannot resolve %s, so it is assumed to be down: %s", address, error)
        elif not isinstance(error, ConnectionRefusedError | TimeoutError):
            log.warning("cannot connect to %s, so it is assumed to be down: %s", address, error)
        return None
    with plain:
        if key_id is None:
            return HandshakeResult(refusal="no key was given")
        plain.settimeout(_TIMEOUT_S)
        credentials = identity.derived.get(key_id, identity.credentials)
        if credentials is None:
            return run_handshake(plain, identity, key_id)
        try:
            with credentials.contexts.client.wrap_socket(plain) as sock:
                return run_handshake(sock, identity, key_id)
        except ssl.SSLCertVerificationError:
            remote = inspect_address(address, _TIMEOUT_S) if identity.derived else None
            if (
                not remote
                or remote.cluster_name != identity.cluster_name
                or remote.key_id == key_id
            ):
                raise
            return HandshakeResult(
                refusal=describe_key_mismatch(remote.key_id, key_id), other_key=remote
            )


def run_handshake(
    sock: socket.socket, identity: ProbeIdentity, key_id: str, *, dialed: bool = True
) -> HandshakeResult:
    """Shake hands as an empty node until the peer has sent its hello or is refused."""
    local = Hello(
        cluster_name=identity.cluster_name,
        cluster_id="",
        lineage=(),
        member_id=secrets.token_hex(16),
        boot_nonce=secrets.token_hex(8),
        name=identity.node_name,
        address="",
        key_id=key_id,
        expect=0,
    )
    certificate = (
        parse_certificate_subject(sock.getpeercert() or {})
        if isinstance(sock, ssl.SSLSocket)
        else None
    )
    handshake = PeerHandshake(
        lambda: local,
        identity.proof_keys[key_id],
        dialed=dialed,
        certificate=certificate,
        nonce=secrets.token_bytes(NONCE_BYTES),
    )
    if dialed:
        _send_frame(sock, handshake.build_greeting_frame())
    while True:
        result = handshake.handle_frame(_receive_frame(sock))
        if result.hello is not None or result.refusal:
            return result
        for reply in result.replies:
            _send_frame(sock, reply)


def _send_frame(sock: socket.socket, frame: list[object]) -> None:
    body = codec.pack_frame(frame)
    sock.sendall(FRAME_HEAD.pack(len(body), NO_TAG) + body)


def _receive_frame(sock: socket.socket) -> list[Any]:
    length, _ = FRAME_HEAD.unpack(_read_exactly(sock, FRAME_HEAD.size))
    if length > limits.FRAME_BYTES:
        raise ValueError("the peer sent an invalid response: a frame is too long")
    frame = codec.unpack(_read_exactly(sock, length))
    if not isinstance(frame, list) or not frame:
        raise ValueError("the peer sent an invalid response: a frame is not a list")
    return frame


def _read_exactly(sock: socket.socket, length: int) -> bytes:
    data = bytearray()
    while len(data) < length:
        chunk = sock.recv(length - len(data))
        if not chunk:
            raise ConnectionResetError("the connection was closed in the middle of a frame")
        data += chunk
    return bytes(data)
