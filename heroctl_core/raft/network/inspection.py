"""Read the cluster name and key id from the derived certificate of another node.

Nodes with different keys have different CAs, so their TLS handshake fails before they exchange
greetings. An inspection is a TLS handshake that verifies nothing and sends no data. The inspected
node reports through ALPN whether it belongs to a cluster, which its certificate cannot know.

Like a greeting, the result is unauthenticated.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from typing import Final, TypeVar

from ...base.addresses import split_address
from .authentication import NONCE_BYTES, Greeting, parse_greeting

T = TypeVar("T")

_MEMBER: Final = "heroctl-member"
_EMPTY: Final = "heroctl-empty"


def create_inspection_context() -> ssl.SSLContext:
    """Return the client context for an inspection. Never send data through it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([_MEMBER, _EMPTY])
    return context


def set_inspection_response(server: ssl.SSLContext, *, has_cluster: bool) -> None:
    """Set what inspections learn from the next handshakes of the `server` context."""
    server.set_alpn_protocols([_MEMBER if has_cluster else _EMPTY])


def read_inspection_result(sock: ssl.SSLSocket) -> Greeting | None:
    """Return what the inspected node claims, or None if its certificate is not derived.

    Raises:
        ValueError: The claims are malformed, or the code that reads them cannot be loaded.
    """
    try:
        from ...crypto.derived_ca import parse_derived_certificate  # X.509 is slow to import.
    except ImportError as error:  # This runs on the engine thread, which must not stop.
        raise ValueError(f"its certificate cannot be inspected: {error}") from error

    claims = parse_derived_certificate(sock.getpeercert(binary_form=True) or b"")
    if claims is None:
        return None
    greeting = Greeting(*claims, bytes(NONCE_BYTES), sock.selected_alpn_protocol() == _MEMBER)
    _, fields = greeting.to_frame()
    return parse_greeting(fields)  # This sanitizes the text for the log.


def inspect_address(address: str, timeout_s: float) -> Greeting | None:
    """Inspect the node at a Raft address. Return None if its certificate is not derived.

    Raises:
        OSError, ValueError: The address is unreachable, or the TLS handshake failed.
    """
    with (
        socket.create_connection(split_address(address), timeout_s) as plain,
        create_inspection_context().wrap_socket(plain) as sock,
    ):
        return read_inspection_result(sock)


def retry_if_disconnected(query: Callable[[], T]) -> T:
    """Run a query that opens its own connection, and repeat it once if the node closes that.

    A healthy node closes all its connections when the state of its generation or its key changes.
    """
    try:
        return query()
    except (ConnectionResetError, BrokenPipeError, ssl.SSLEOFError, ssl.SSLZeroReturnError):
        return query()
