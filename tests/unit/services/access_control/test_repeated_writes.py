"""A repeated write of a policy, role or token gets the outcome of its first attempt."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from heroctl_core.errors import Conflict, Denied
from heroctl_core.services.access_control.acl import Acl
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.machine import StateMachine

READ_JOBS = Rule("job", "ci-*", ("read",))
EVERYTHING = Rule("*", "*", ("*",))
ACTOR = Actor("bot", (Policy("own", (Rule("acl", "ci-*", ("*",)), READ_JOBS)),))
REQUEST: dict[str, Any] = {"actor": ACTOR, "request_id": "first-attempt"}

# Each function gets the revisions that the rows had before the first attempt.
WRITES: dict[str, Callable[[Acl, dict[str, int]], Any]] = {
    "create a policy": lambda acl, _: acl.policies.put("ci-new", [READ_JOBS], expect=0, **REQUEST),
    "change a policy": lambda acl, old: acl.policies.put(
        "ci-policy", [], expect=old["policy"], **REQUEST
    ),
    "delete a policy": lambda acl, old: acl.policies.delete(
        "ci-policy", expect=old["policy"], **REQUEST
    ),
    "create a role": lambda acl, _: acl.roles.put("ci-new", ["ci-policy"], expect=0, **REQUEST),
    "change a role": lambda acl, old: acl.roles.put(
        "ci-role", ["ci-policy"], expect=old["role"], **REQUEST
    ),
    "delete a role": lambda acl, old: acl.roles.delete("ci-role", expect=old["role"], **REQUEST),
    "change a token": lambda acl, old: acl.tokens.put(
        "ci-token", ["ci-policy"], expect=old["token"], **REQUEST
    ),
    "delete a token": lambda acl, old: acl.tokens.delete(
        "ci-token", expect=old["token"], **REQUEST
    ),
    "delete a token whose name is then unknown": lambda acl, _: acl.tokens.delete(
        "ci-token", **REQUEST
    ),
}


@pytest.fixture
def revisions(catalogue: Catalogue) -> dict[str, int]:
    catalogue.acl.bootstrap()
    return {
        "policy": catalogue.acl.policies.put("ci-policy", [READ_JOBS]).revision,
        "role": catalogue.acl.roles.put("ci-role", []).revision,
        "token": catalogue.acl.tokens.put("ci-token").revision,
    }


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_repeated_write_returns_the_first_outcome(
    catalogue: Catalogue, revisions: dict[str, int], write: Callable[[Acl, dict[str, int]], Any]
) -> None:
    first = write(catalogue.acl, revisions)
    assert write(catalogue.acl, revisions) == first
    assert catalogue.view().revision == first.revision


def test_new_request_is_still_refused(catalogue: Catalogue, revisions: dict[str, int]) -> None:
    with pytest.raises(Conflict, match=f"is at revision {revisions['policy']}, not at 0"):
        catalogue.acl.policies.put("ci-policy", [], expect=0, **REQUEST)
    with pytest.raises(Denied):
        catalogue.acl.policies.put("ci-policy", [EVERYTHING], **REQUEST)


def test_reused_request_id_cannot_escalate(catalogue: Catalogue, revisions: dict[str, int]) -> None:
    catalogue.acl.policies.put("ci-new", [READ_JOBS], **REQUEST)
    with pytest.raises(Conflict, match="already used for a different write"):
        catalogue.acl.policies.put("ci-new", [EVERYTHING], **REQUEST)
    assert catalogue.acl.policies.get("ci-new").rules == (READ_JOBS,)


def test_unchecked_write_is_not_applied_if_its_outcome_expires_meanwhile(
    catalogue: Catalogue, revisions: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StateMachine, "has_outcome", lambda *_: True)
    with pytest.raises(Conflict):
        catalogue.acl.policies.put("ci-policy", [EVERYTHING], **REQUEST)
    assert catalogue.acl.policies.get("ci-policy").revision == revisions["policy"]
