"""The pure rule for everything that expires. `rules.RULES` names it for each kind and stage."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from ..base.clock import DAY_MS
from ..base.formatting import format_age
from ..crypto.renewal import Renewal
from ..values.alerts import AlertProblem, ProblemsBySubject
from .acknowledgements import TOKEN_ALERTS
from .facts import AlertFacts

NOTICE_MS: Final = 14 * DAY_MS
# A program that renews a token does so before the last quarter of its validity.
_NOTICE_FRACTION: Final = 0.25
_RULE_ADVICE: Final = Renewal("")


@dataclass(frozen=True, slots=True)
class Expiry:
    """Something that stops working at `end_ms`. `now_ms` is from the clock that decides that."""

    subject: str
    description: str
    consequence: str
    end_ms: int
    now_ms: int
    notice_ms: int = NOTICE_MS
    renewal: Renewal = _RULE_ADVICE


def find_expiries(
    list_expiries: Callable[[AlertFacts], Iterable[Expiry]], facts: AlertFacts, *, is_past: bool
) -> ProblemsBySubject:
    """Report what expires within its notice period or, with `is_past`, what has expired."""
    problems = {}
    for expiry in list_expiries(facts):
        left_ms = expiry.end_ms - expiry.now_ms
        if left_ms >= expiry.notice_ms or is_past != (left_ms <= 0):
            continue
        state = "has expired" if is_past else f"expires in {format_age(left_ms // 1000)}"
        problems[expiry.subject] = AlertProblem(
            f"{expiry.description} {state}",
            expiry.consequence if is_past else "",
            since_ms=expiry.end_ms if is_past else expiry.end_ms - expiry.notice_ms,
            advice=expiry.renewal.advice,
            commands=expiry.renewal.commands,
        )
    return problems


def list_certificates(facts: AlertFacts) -> Iterator[Expiry]:
    """Yield the node's certificate and its CA file."""
    for path, end_ms in facts.certificates.items():
        yield Expiry(
            path,
            f"{path} of {facts.node}",
            "new connections are refused",
            end_ms,
            facts.now_ms,
            renewal=facts.renewals.get(path, _RULE_ADVICE),
        )


def list_tokens(facts: AlertFacts) -> Iterator[Expiry]:
    """Yield the long-lived tokens, except those that an operator has chosen to let lapse."""
    for token in facts.tokens:
        acknowledged_ms = max(
            facts.acknowledged_ms.get((alert, token.name), 0) for alert in TOKEN_ALERTS
        )
        validity_ms = token.expires_ms - token.modified_ms
        notice_ms = min(NOTICE_MS, int(validity_ms * _NOTICE_FRACTION))
        # An acknowledgement from before the notice period was about an earlier expiry.
        clock_offset_ms = facts.token_time_ms - facts.now_ms
        if acknowledged_ms + clock_offset_ms < token.expires_ms - notice_ms:
            yield Expiry(
                token.name,
                f"token {token.name}",
                "its requests are refused",
                token.expires_ms,
                facts.token_time_ms,
                notice_ms,
            )
