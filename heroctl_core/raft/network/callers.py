"""Listen briefly at a Raft address to learn whether a cluster still expects a member there.

The members of a cluster keep dialing a lost member twice a second. That is the only trace of the
cluster that a machine has after losing its disk.

If one connects, a node without peers refuses to create a cluster, and shows the command that
rejoins. This cannot detect members that are stopped or unreachable, or that know the machine under
another address.
"""

from __future__ import annotations

import socket
import ssl
import time
from dataclasses import dataclass
from typing import Final

from .addresses import bind_listener
from .probe import ProbeIdentity, run_handshake

_LISTEN_S: Final = 0.65  # This exceeds the longest pause between two dials.
_HANDSHAKE_TIMEOUT_S: Final = 1.0
# A health check does not send these, but a node with another CA does.
_CERTIFICATE_ALERTS: Final = ("ALERT_UNKNOWN_CA", "ALERT_BAD_CERTIFICATE", "ALERT_DECRYPT_ERROR")


@dataclass(frozen=True, slots=True)
class Caller:
    """A node that dialed this address.

    Attributes:
        host: The host from which it connected.
        address: Its Raft address, or None if it has another key.
        is_member: Whether it belongs to a cluster of this name. This is false if it rejected the
            certificate before it could say so.
    """

    host: str
    address: str | None = None
    is_member: bool = True


def listen_for_caller(address: str, identity: ProbeIdentity) -> Caller | None:
    """Return a node that dials `address` and is not known to be empty or of another cluster.

    This blocks for less than a second if no peer connects. `identity` must have exactly one key.

    Raises:
        Busy, ConfigError: The address cannot be bound.
    """
    unidentified = None
    with bind_listener(address, anywhere=identity.credentials is not None) as server:
        server.listen()
        deadline_s = time.monotonic() + _LISTEN_S
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            server.settimeout(remaining_s)
            try:
                connection, (host, *_) = server.accept()
            except TimeoutError:
                break
            with connection:
                caller = _identify_caller(connection, host, identity)
            if caller is not None and caller.is_member:
                return caller
            unidentified = unidentified or caller
    return unidentified


def _identify_caller(sock: socket.socket, host: str, identity: ProbeIdentity) -> Caller | None:
    [key_id] = identity.proof_keys
    sock.settimeout(_HANDSHAKE_TIMEOUT_S)
    try:
        if identity.credentials is not None:
            sock = identity.credentials.contexts.server.wrap_socket(sock, server_side=True)
        with sock:
            result = run_handshake(sock, identity, key_id, dialed=False)
    except ssl.SSLError as error:
        has_other_ca = (error.reason or "").endswith(_CERTIFICATE_ALERTS)
        return Caller(host, is_member=False) if has_other_ca else None
    except (OSError, ValueError):  # It is not a node.
        return None
    if result.hello is not None and result.hello.cluster_id:
        return Caller(host, result.hello.address)
    return Caller(host) if result.other_key and result.other_key.has_cluster else None
