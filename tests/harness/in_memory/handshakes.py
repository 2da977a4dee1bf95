"""Run the peer handshake between two ends in memory."""

from __future__ import annotations

from collections import deque

from heroctl_core.base import codec
from heroctl_core.raft.network.authentication import NONCE_BYTES, HandshakeResult, PeerHandshake
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.network.handshake import Hello


def open_end(
    hello: Hello, trust: PeerCredentials, *, dialed: bool, is_redial: bool = False
) -> PeerHandshake:
    """Return one end of a connection without TLS."""
    return PeerHandshake(
        lambda: hello,
        trust.key,
        dialed=dialed,
        certificate=None,
        nonce=bytes([dialed]) * NONCE_BYTES,
        also_accepted=trust.also_accepted,
        newer_ids=trust.newer_ids,
        is_redial=is_redial,
    )


def shake_hands(
    dialer: PeerHandshake, acceptor: PeerHandshake
) -> tuple[HandshakeResult, HandshakeResult]:
    """Exchange frames until none is left, and return the last result of each end."""
    results = {dialer: HandshakeResult(), acceptor: HandshakeResult()}
    frames = deque([(acceptor, dialer.build_greeting_frame())])
    while frames:
        end, frame = frames.popleft()
        # Without TLS, an acceptor does not read the reason for a refusal.
        if not (results[end].refusal or (end is acceptor and frame[0] == "refused")):
            results[end] = end.handle_frame(codec.unpack(codec.pack_frame(frame)))
            frames += ((acceptor if end is dialer else dialer, f) for f in results[end].replies)
    return results[dialer], results[acceptor]
