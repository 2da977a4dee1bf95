"""Roles, anonymous access, ACL bootstrap and ACL reset."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import (
    Actor,
    Decision,
    Policy,
    Rule,
    list_anonymous_risks,
)
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.permissions import ACTIONS, RESOURCES
from tests.harness.clock import ManualClock

WEB = Rule("job", "web", ("read", "write"))


def test_role_grants_its_current_policies(catalogue: Catalogue) -> None:
    """The decision names the role, the policy and the rule."""
    acl = catalogue.acl
    acl.put_policy("read", [Rule("job", "*", ("read",))])
    acl.put_policy("deploy", [Rule("node", "*", ("read",)), WEB])
    acl.roles.put("deployers", ["deploy", "read"])
    created = acl.put_token("bot", ["read"], roles=["deployers"])
    assert created.text is not None
    assert acl.authenticate(created.text).may("write", "job", "web")
    result = acl.can("bot", "write", "job", "web")
    assert result == Decision(allowed=True, role="deployers", policy="deploy", rule=2)
    assert result.why == "rule 2 of policy deploy, by role deployers, allows it"
    assert acl.can("bot", "read", "job", "db").role is None  # The token's own policy allows it.
    token = acl.get_token("bot")
    assert (token.policies, token.roles) == (("read",), ("deployers",))
    assert token.to_json()["roles"] == ["deployers"]
    acl.roles.put("deployers", [])
    assert not acl.authenticate(created.text).may("write", "job", "web")
    assert [role.name for role in acl.roles.list()] == ["deployers"]
    acl.put_token("bot")
    acl.roles.delete("deployers")


def test_deny_in_a_role_overrides_the_tokens_own_policies(catalogue: Catalogue) -> None:
    acl = catalogue.acl
    acl.put_policy("all", [Rule("*", "*", ("*",))])
    acl.put_policy("no-web", [Rule("job", "web", ("*",), "deny")])
    acl.roles.put("fenced", ["no-web"])
    created = acl.put_token("bot", ["all"], roles=["fenced"])
    assert created.text is not None
    assert not acl.authenticate(created.text).may("read", "job", "web")
    assert acl.can("bot", "read", "job", "web").why == (
        "rule 1 of policy no-web, by role fenced, denies it"
    )


def test_anonymous_actor_exists_only_with_the_anonymous_policy(catalogue: Catalogue) -> None:
    acl = catalogue.acl
    assert acl.anonymous() is None
    acl.put_policy("anonymous", [Rule("job", "*", ("read",))])
    anybody = acl.anonymous(source="10.0.0.9")
    assert anybody is not None
    assert (anybody.name, anybody.source, anybody.operator) == ("anonymous", "10.0.0.9", False)
    assert anybody.may("read", "job", "web") and not anybody.may("write", "job", "web")
    assert acl.can("anonymous", "read", "job", "web").why == "rule 1 of policy anonymous allows it"
    assert acl.warnings() == ()
    acl.delete_policy("anonymous")
    assert acl.anonymous() is None


@pytest.mark.parametrize(
    ("rule", "warned"),
    [
        (Rule("job", "*", ("read", "list")), False),
        (Rule("secret", "*", ("list",)), False),
        (Rule("job", "*", ("write",), "deny"), False),
        (Rule("job", "*", ("read", "write")), True),
        (Rule("secret", "x", ("read",)), True),
        (Rule("*", "*", ("read",)), True),
        (Rule("snapshot", "*", ("save",)), True),
        (Rule("job", "*", ("*",)), True),
    ],
)
def test_anonymous_writes_and_secret_reads_produce_a_warning(
    catalogue: Catalogue, rule: Rule, warned: bool
) -> None:
    assert bool(list(list_anonymous_risks(Policy("anonymous", (rule,))))) is warned
    catalogue.acl.put_policy("anonymous", [WEB])
    assert catalogue.acl.warnings() == (
        "callers without a token may read, write job web: rule 1 of policy anonymous",
    )


@pytest.mark.parametrize("name", ["anonymous", "local:0"])
def test_reserved_token_names_are_rejected(catalogue: Catalogue, name: str) -> None:
    """Otherwise the audit log would attribute the token's writes to another caller."""
    with pytest.raises(CommandRejected, match="is reserved for callers without a token"):
        catalogue.acl.put_token(name)


def test_concurrent_bootstraps_have_exactly_one_winner(catalogue: Catalogue) -> None:

    def try_bootstrap(_: int) -> str | CommandRejected:
        try:
            return str(catalogue.acl.bootstrap().text)
        except CommandRejected as error:
            return error

    with ThreadPoolExecutor(8) as pool:
        outcomes = list(pool.map(try_bootstrap, range(16)))
    [text] = [outcome for outcome in outcomes if isinstance(outcome, str)]
    assert catalogue.acl.authenticate(text).may("write", "acl", "x")
    refused = [outcome for outcome in outcomes if isinstance(outcome, CommandRejected)]
    assert len(refused) == 15
    assert all(e.reason == "conflict" and "heroctl acl reset" in str(e.hint) for e in refused)


def test_reset_revokes_every_token_and_needs_the_local_operator(catalogue: Catalogue) -> None:
    acl = catalogue.acl
    old = acl.bootstrap()
    acl.put_token("bot", ["operator"])
    first = acl.authenticate(str(old.text))
    with pytest.raises(CommandRejected, match="only at the request of the operator on the node's"):
        acl.reset(actor=first)
    new = acl.reset()
    with pytest.raises(CommandRejected, match="the token is not valid"):
        acl.authenticate(str(old.text))
    assert acl.authenticate(str(new.text)).may("write", "acl", "x")
    assert [token.name for token in acl.list_tokens()] == ["operator"]


def test_rule_allows_only_its_own_action_and_resource(catalogue: Catalogue) -> None:
    for resource in RESOURCES - {"*"}:
        for action in ACTIONS - {"*"}:
            holder = Actor("x", (Policy("p", (Rule(resource, "*", (action,)),)),))
            may = {(a, r) for a in ACTIONS for r in RESOURCES if holder.may(a, r, "x")}
            assert may == {(action, resource)}


def test_who_lists_the_allowed_tokens_with_their_rules(
    catalogue: Catalogue, clock: ManualClock
) -> None:
    """Denied and expired tokens are omitted, as are those that the caller may not read."""
    acl = catalogue.acl
    writes = {"resource": "job", "name": "shop-*", "actions": ["write"]}
    acl.put_policy("deploy", [writes])
    acl.put_policy("never", [{**writes, "effect": "deny"}])
    acl.roles.put("team", ["deploy"])
    acl.put_token("ci", ["deploy"])
    acl.put_token("ana", roles=["team"])
    acl.put_token("ben", ["deploy", "never"])
    acl.put_token("old", ["deploy"], expires_ms=acl._time_ms() + 1000)
    clock.advance(1)
    result = acl.who("write", "job", "shop-web")
    assert {token: decision.why for token, decision in result.items()} == {
        "ana": "rule 1 of policy deploy, by role team, allows it",
        "ci": "rule 1 of policy deploy allows it",
    }
    assert acl.who("write", "job", "other") == {}
    acl.put_policy("anonymous", [writes])
    reads = Policy("reads", (Rule("acl", "[ac]*", ("read",)),))
    seen = acl.who("write", "job", "shop-web", actor=Actor("eve", (reads,)))
    assert [*seen] == ["ana", "ci", "anonymous"]
    with pytest.raises(CommandRejected, match="may not read acl"):
        acl.who("write", "job", "shop-web", actor=Actor("nobody"))
