"""The handshake in which two nodes prove to each other that they have the cluster's key.

    dialer → acceptor   greet: protocol, cluster name, node name, key id, nonce
    acceptor → dialer   greet: the same fields
    dialer → acceptor   hello and its proof
    acceptor → dialer   hello and its proof

A proof is an HMAC over the sender's role, both nonces and the hello, with a key derived from the
cluster's secrets key. It proves possession of that key, authenticates the hello, is bound to this
connection and cannot be reflected. A greeting is unauthenticated: at most it causes the connection
to be closed with a reason (docs/internals/raft.md). This module is pure.

During a key change the two sides may present different keys, and each proves its own. A hello also
carries proofs of newer keys that its sender has installed. They are only evidence for the change.

Incoming connections never advance a node to a newer key, because a probe may present any key. Only
a node that has never met its cluster steps back to the previous one.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import field, replace
from typing import Any, Final, NamedTuple

from ...base import codec
from ...base.clock import rfc3339
from ...base.deferred import dataclass
from ...base.formatting import shell_quote
from ..members.membership import CERTIFICATE_PREFIX, KEY_PREFIX
from . import frame_types
from .handshake import (
    OLDEST_PROTOCOL,
    PROTOCOL,
    Hello,
    describe_key_mismatch,
    parse_hello,
    require_compatible_protocol,
)

NONCE_BYTES: Final = 32
PROOF_LABEL: Final = "heroctl raft handshake v1"  # The HKDF info for the proof key.
_REASON_LENGTH: Final = 300
_TEXT_LENGTH: Final = 128
_KEY_ID: Final = re.compile(r"[0-9a-f]{16}")


@dataclass(frozen=True, slots=True)
class Certificate:
    """The subject of a certificate: a node of a cluster, or a CA if `node` is empty."""

    cluster: str
    node: str
    issued_s: int = field(default=0, compare=False)  # Unix time.
    key_id: str | None = field(default=None, compare=False)  # The key that derives its CA, if any.


@dataclass(frozen=True, slots=True)
class Greeting:
    """The first, unauthenticated message of the handshake."""

    cluster_name: str
    name: str
    key_id: str
    nonce: bytes
    has_cluster: bool  # False for an empty node.
    protocol: int = PROTOCOL
    oldest_protocol: int = OLDEST_PROTOCOL

    def to_frame(self) -> list[object]:
        value = {name: getattr(self, name) for name in self.__dataclass_fields__}
        return [frame_types.GREETING, value]


class HandshakeResult(NamedTuple):
    """The result of processing one handshake frame.

    At most one of `hello` and `refusal` is set.

    Attributes:
        replies: The frames to send.
        hello: The peer's authenticated hello.
        refusal: The reason to close the connection.
        other_key: The peer's greeting, if it uses a different secrets key.
        is_other_cluster: Whether the peer's greeting names another cluster.
    """

    replies: tuple[list[object], ...] = ()
    hello: Hello | None = None
    refusal: str = ""
    other_key: Greeting | None = None
    is_other_cluster: bool = False


class PeerHandshake:
    """One side of the mutual authentication handshake on a connection."""

    def __init__(
        self,
        get_local_hello: Callable[[], Hello],
        key: bytes,
        *,
        dialed: bool,
        certificate: Certificate | None,
        nonce: bytes,
        also_accepted: Mapping[str, bytes] | None = None,
        newer_ids: Collection[str] = (),
        is_redial: bool = False,
    ) -> None:
        """Prepare the handshake for a new connection.

        Args:
            get_local_hello: Returns this node's current hello.
            key: The key for proofs.
            dialed: Whether this node opened the connection.
            certificate: The peer's certificate, or None without TLS.
            nonce: Fresh random bytes.
            also_accepted: The other keys that the peer may prove instead, by id.
            newer_ids: Those of them that this node proves to have, too.
            is_redial: Whether this node presents another key than its usual one.
        """
        self._get_local_hello = get_local_hello
        self._key = self._remote_key = key
        self._also_accepted = also_accepted or {}
        self._newer_ids = newer_ids
        self._is_redial = is_redial
        self._dialed = dialed
        self._certificate = certificate
        self._nonce = nonce
        self._remote_greeting: Greeting | None = None

    @property
    def name(self) -> str | None:
        """The name that the peer claims, or None before its greeting."""
        return self._remote_greeting.name if self._remote_greeting else None

    @property
    def claimed_key_id(self) -> str | None:
        """The key that the peer's greeting or certificate names, or None if neither has yet."""
        if self._remote_greeting is not None:
            return self._remote_greeting.key_id
        return self._certificate.key_id if self._certificate else None

    def build_greeting_frame(self) -> list[object]:
        local = self._get_local_hello()
        return Greeting(
            local.cluster_name,
            local.name,
            local.key_id,
            self._nonce,
            bool(local.cluster_id),
            local.protocol,
            local.oldest_protocol,
        ).to_frame()

    def handle_frame(self, frame: list[Any]) -> HandshakeResult:
        """Process a handshake frame from the peer. Raise ValueError if it is invalid."""
        match frame:
            case [frame_types.GREETING, greeting] if self._remote_greeting is None:
                return self._handle_greeting(parse_greeting(greeting))
            case [frame_types.HANDSHAKE_REFUSED, reason]:
                return self._handle_refusal(reason)
            case [frame_types.HELLO, body, proof] if self._remote_greeting is not None:
                return self._handle_hello(self._verify_hello(self._remote_greeting, body, proof))
        if self._remote_greeting is None:
            raise ValueError("expected a greeting frame")
        raise ValueError("expected a hello frame")

    def _handle_hello(self, hello: Hello) -> HandshakeResult:
        local = self._get_local_hello()
        if reason := find_revoked_certificate_reason(local, hello.member_id, self._certificate):
            return HandshakeResult(([frame_types.HANDSHAKE_REFUSED, reason],), refusal=reason)
        if self._dialed:
            return HandshakeResult((), hello)
        return HandshakeResult((self._build_hello_frame(),), hello)

    def _handle_greeting(self, remote: Greeting) -> HandshakeResult:
        self._remote_greeting = remote
        local = self._get_local_hello()
        greeting: tuple[list[object], ...] = () if self._dialed else (self.build_greeting_frame(),)
        reason = find_greeting_refusal(local, remote, self._certificate)
        is_accepted = remote.key_id == local.key_id or remote.key_id in self._also_accepted
        self._remote_key = self._also_accepted.get(remote.key_id, self._key)
        other_key = None if reason or is_accepted else remote
        if other_key is not None:
            reason = describe_key_mismatch(remote.key_id, local.key_id)
        if reason:
            refused: list[object] = [frame_types.HANDSHAKE_REFUSED, reason[:_REASON_LENGTH]]
            return HandshakeResult(
                (*greeting, refused),
                refusal=reason,
                other_key=other_key,
                is_other_cluster=remote.cluster_name != local.cluster_name,
            )
        # After this node's hello, an empty node would join with that key. The members would then
        # adopt the key, and cut off those that have not installed it.
        if self._is_redial and not remote.has_cluster:
            return HandshakeResult(refusal=f"it is empty, and key {remote.key_id} may be unused")
        return HandshakeResult((self._build_hello_frame(),) if self._dialed else greeting)

    def _handle_refusal(self, reason: object) -> HandshakeResult:
        """Process the peer's reason for refusing the connection.

        Only a peer that this node dialed, or that presented a certificate, may put text in the log.
        """
        if not isinstance(reason, str) or not (self._dialed or self._certificate):
            raise ValueError("expected a greeting frame")
        sanitized = _replace_unprintable(reason[:_REASON_LENGTH])
        return HandshakeResult(refusal=f"it refused this node: {sanitized}")

    def _build_hello_frame(self) -> list[object]:
        local = self._get_local_hello()
        value = local.to_value()
        if self._newer_ids:
            value["key_proofs"] = {
                key_id: self._compute_key_proof(key_id, local, by_dialer=self._dialed)
                for key_id in self._newer_ids
            }
        body = codec.pack_frame(value)
        return [frame_types.HELLO, body, self.compute_hello_hmac(body)]

    def _compute_key_proof(self, key_id: str, sender: Hello, *, by_dialer: bool) -> bytes:
        purpose = "dialer holds" if by_dialer else "acceptor holds"
        key = self._also_accepted.get(key_id, self._key)
        return self._compute_session_hmac(key, purpose, sender.member_id.encode())

    def _verify_key_proofs(self, proofs: object, sender: Hello) -> tuple[str, ...]:
        """Return the ids of the keys that `proofs` prove, among those that this node accepts."""
        if not isinstance(proofs, dict):
            return ()
        proven = []
        for key_id in (self._get_local_hello().key_id, *self._also_accepted):
            proof = proofs.get(key_id)
            if not isinstance(proof, bytes):
                continue
            expected = self._compute_key_proof(key_id, sender, by_dialer=not self._dialed)
            if hmac.compare_digest(proof, expected):
                proven.append(key_id)
        return tuple(proven)

    def compute_hello_hmac(self, body: bytes) -> bytes:
        """Return the HMAC that authenticates this node's encoded hello message `body`.

        The HMAC covers the peer's nonce, so the peer's greeting must have been received.
        """
        return self._compute_session_hmac(self._key, "dialer" if self._dialed else "acceptor", body)

    def derive_frame_key(self) -> bytes | None:
        """Return the key that encrypts the frames after the handshake, or None with TLS."""
        if self._certificate is not None:
            return None
        keys = (self._key, self._remote_key) if self._dialed else (self._remote_key, self._key)
        dialer_key, acceptor_key = keys
        key = dialer_key if dialer_key == acceptor_key else dialer_key + acceptor_key
        return self._compute_session_hmac(key, "frames", b"")

    def _verify_hello(self, remote: Greeting, body: object, proof: object) -> Hello:
        if not isinstance(body, bytes) or not isinstance(proof, bytes):
            raise ValueError("malformed hello: the body and proof must be bytes")
        role = "acceptor" if self._dialed else "dialer"
        if not hmac.compare_digest(proof, self._compute_session_hmac(self._remote_key, role, body)):
            raise ValueError(f"it does not have the cluster key {remote.key_id}")
        value = codec.unpack(body)
        hello = parse_hello(value)
        claimed = (hello.cluster_name, hello.name, hello.key_id)
        if claimed != (remote.cluster_name, remote.name, remote.key_id):
            raise ValueError("malformed hello: it does not match the greeting")
        proofs = value.get("key_proofs")
        return replace(
            hello,
            proven_keys=self._verify_key_proofs(proofs, hello),
            installed_key_id=_find_newest_key_id(proofs) or "",
        )

    def _compute_session_hmac(self, key: bytes, purpose: str, body: bytes) -> bytes:
        remote = self._remote_greeting
        assert remote is not None
        nonces = (self._nonce, remote.nonce) if self._dialed else (remote.nonce, self._nonce)
        message = codec.pack_frame([purpose, *nonces, body])
        return hmac.digest(key, message, "sha256")


def _find_newest_key_id(proofs: object) -> str | None:
    """Return the first key in a hello's proofs, even if this node cannot verify its proof."""
    key_id = next(iter(proofs), None) if isinstance(proofs, dict) else None
    return key_id if isinstance(key_id, str) and _KEY_ID.fullmatch(key_id) else None


def parse_greeting(value: object) -> Greeting:
    """Parse a greeting from a frame's value. Raise ValueError if it is malformed."""
    value = require_compatible_protocol(value)
    texts = [value.get(name) for name in ("cluster_name", "name", "key_id")]
    if not all(isinstance(text, str) and len(text) <= _TEXT_LENGTH for text in texts):
        raise ValueError("malformed greeting: invalid cluster name, node name or key id")
    nonce = value.get("nonce")
    has_cluster = value.get("has_cluster")
    if not isinstance(nonce, bytes) or len(nonce) != NONCE_BYTES or type(has_cluster) is not bool:
        raise ValueError("malformed greeting: invalid nonce or has_cluster")
    cluster_name, name, key_id = (_replace_unprintable(str(text)) for text in texts)
    return Greeting(cluster_name, name, key_id, nonce, has_cluster)


def _replace_unprintable(text: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in text)


def find_greeting_refusal(local: Hello, remote: Greeting, certificate: Certificate | None) -> str:
    """Return the reason to refuse the sender of a greeting, or "" to accept it."""
    if certificate is not None and certificate.cluster != local.cluster_name:
        return f"its certificate is for cluster {certificate.cluster!r}, not {local.cluster_name!r}"
    if certificate is not None and certificate.node != remote.name:
        return (
            f"its certificate is for node {certificate.node!r}, but it claims to be {remote.name!r}"
        )
    # Otherwise a holder of the old key could end TLS in the middle and relay a new key's handshake.
    if certificate is not None and certificate.key_id not in (None, remote.key_id):
        return f"its certificate is from key {certificate.key_id}, but it presents {remote.key_id}"
    if remote.cluster_name != local.cluster_name:
        return f"it belongs to cluster {remote.cluster_name!r}, not {local.cluster_name!r}"
    # An empty node is not a member, removed or otherwise. It must not receive this node's hello, or
    # it would join.
    return "" if remote.has_cluster else find_revoked_certificate_reason(local, "", certificate)


def find_revoked_certificate_reason(
    local: Hello, member_id: str, certificate: Certificate | None
) -> str:
    """Return the reason to refuse a peer whose certificate is revoked, or "" otherwise.

    Removing a member revokes its certificate. The removed member itself may still finish the
    handshake, because that is how it learns that it must stop.
    """
    removed = dict(local.removed)
    if certificate is None or member_id in removed:
        return ""
    if certificate.key_id is not None:  # It has no date of issue, so only a key change revokes it.
        return find_exposed_key_reason(removed, certificate.key_id)
    until_s = removed.get(CERTIFICATE_PREFIX + certificate.node, -1)
    if certificate.issued_s > until_s:
        return ""
    return (
        f"its certificate issued at {rfc3339(certificate.issued_s * 1000)} was revoked at "
        f"{rfc3339(until_s * 1000)}, when {certificate.node} was removed; to issue a new one, run: "
        f"heroctl tls issue --node {shell_quote(certificate.node)} --address HOST --out DIR"
    )


def find_exposed_key_reason(removed: Mapping[str, int], key_id: str) -> str:
    """Return why certificates derived from this key cannot be trusted, or "" if they can.

    A revoked machine still has the secrets key of that time, and could derive a certificate with
    any name from it. An old revocation does not record that key, so it may be the current one.
    """
    keys = {name: at_s for name, at_s in removed.items() if name.startswith(KEY_PREFIX)}
    revocations = [
        (at_s, name.removeprefix(CERTIFICATE_PREFIX))
        for name, at_s in removed.items()
        if name.startswith(CERTIFICATE_PREFIX) and name not in keys
    ]
    if not revocations:
        return ""
    revoked_s, node = max(revocations)
    if revoked_s > max(keys.values(), default=-1):
        return (
            f"tls.auto cannot be used, because the revoked node {node} may have the cluster key: "
            f"run heroctl cluster remove {shell_quote(node)} --revoke again, then change the key"
        )
    if KEY_PREFIX + key_id in keys:
        return (
            f"tls.auto cannot be used, because the revoked node {node} has the cluster key "
            f"{key_id}: change the key first"
        )
    return ""
