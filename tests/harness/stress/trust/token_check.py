"""Check that no node accepts a write that is sent well after its token's revocation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from .verdict import Verdict

REVOCATION_LIMIT_S: Final = 2.0


class WriteOutcome(StrEnum):
    """What the sender of a write learned."""

    ACCEPTED = "accepted"
    DENIED = "denied"
    NOT_APPLIED = "not applied"
    UNKNOWN = "unknown"
    UNREACHABLE = "unreachable"


@dataclass(frozen=True, slots=True)
class TokenWrite:
    """A write to one node. With a revoked token, nothing else writes its `key`.

    `revoked_s` is taken after the revocation was acknowledged, and is infinite before that.
    `sent_s` is taken before the request, so a delay in the checker cannot cause a violation.
    """

    node: str
    key: str
    revoked_s: float
    sent_s: float
    outcome: WriteOutcome


def check_tokens(
    writes: Sequence[TokenWrite], stored_keys: Container[str], began_s: float
) -> Verdict:
    """Report each late write that was acknowledged, or is stored whatever its response was."""
    late = [write for write in writes if write.sent_s - write.revoked_s > REVOCATION_LIMIT_S]
    violations = [
        f"[{write.sent_s - began_s:.1f} s] {write.node} applied {write.key}, which was sent "
        f"{write.sent_s - write.revoked_s:.1f} s after its token's revocation "
        f"(outcome: {write.outcome})"
        for write in late
        if write.outcome is WriteOutcome.ACCEPTED or write.key in stored_keys
    ]
    outcomes = Counter(write.outcome for write in late)
    valid = Counter(write.outcome for write in writes if write.sent_s < write.revoked_s)
    observations = {
        "accepted writes with valid tokens": valid[WriteOutcome.ACCEPTED],
        "writes with revoked tokens": len(late) - outcomes[WriteOutcome.UNREACHABLE],
    }
    reached = [outcome for outcome in WriteOutcome if outcome is not WriteOutcome.UNREACHABLE]
    details = ", ".join(f"{outcomes[outcome]} {outcome}" for outcome in reached)
    return Verdict("tokens", observations, details, violations)
