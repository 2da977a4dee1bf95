"""The problems that agents report about their machines, and the alert rule for them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ..base.redaction import redact_excerpt
from ..values.alerts import AlertProblem, ProblemsBySubject

if TYPE_CHECKING:
    from ..services.catalogue import Catalogue
    from .facts import AlertFacts

_RIVAL: Final = "two agents use this name, so one takes no orders; stop it, or enroll it separately"
_RIVAL_REFRESHES: Final = 2.5  # One missed refresh does not end the alert.
_CHARACTERS: Final = 600


def read_agent_warnings(catalogue: Catalogue, now_ms: int) -> dict[str, list[str]]:
    """Return the warnings of each machine from this node's local state."""
    from ..values.jobs.allocation import RIVAL_NAME, RIVAL_REFRESH_S, RUNNING_PREFIX

    warnings: dict[str, list[str]] = {}
    # A catalog without jobs to run may be large, and has no agents.
    for node in catalogue.nodes._list_local_rows() if catalogue.jobs._list_managed() else ():
        match node.state, node.status:
            case "ready", {"drivers": list(), "warnings": [_, *_] as texts}:
                warnings[node.name] = [redact_excerpt(str(text)) for text in texts]
    for row in catalogue.settings._list_local_rows(RUNNING_PREFIX):
        machine, _, name = row.name.removeprefix(RUNNING_PREFIX).rpartition("/")
        is_recent = now_ms - row.modified_ms < _RIVAL_REFRESHES * RIVAL_REFRESH_S * 1000
        if name == RIVAL_NAME and is_recent:
            warnings.setdefault(machine, []).insert(0, _RIVAL)
    return warnings


def find_agent_warnings(facts: AlertFacts) -> ProblemsBySubject:
    """Report each machine with warnings. They are untrusted, so control characters are removed."""
    return {
        name: AlertProblem(
            f"machine {name}: " + "".join(filter(str.isprintable, "; ".join(texts)[:_CHARACTERS]))
        )
        for name, texts in facts.agent_warnings.items()
    }
