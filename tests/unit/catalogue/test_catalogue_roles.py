"""Roles, callers without a token, the first token, and the way back when all are lost."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from heroctl_core.catalogue.access_control.authorization import (
    Actor,
    Decision,
    Policy,
    Rule,
    list_anonymous_risks,
)
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected
from heroctl_core.state.permissions import ACTIONS, RESOURCES
from tests.harness.clock import ManualClock

WEB = Rule("job", "web", ("read", "write"))


def test_a_role_gives_its_policies(catalogue: Catalogue) -> None:
    """As they are at the moment of the call; the decision names role, policy and rule."""
    acl = catalogue.acl
    acl.put_policy("read", [Rule("job", "*", ("read",))])
    acl.put_policy("deploy", [Rule("node", "*", ("read",)), WEB])
    acl.roles.put("deployers", ["deploy", "read"])
    made = acl.put_token("bot", ["read"], roles=["deployers"])
    assert made.text is not None
    assert acl.authenticate(made.text).may("write", "job", "web")
    found = acl.can("bot", "write", "job", "web")
    assert found == Decision(allowed=True, role="deployers", policy="deploy", rule=2)
    assert found.why == "rule 2 of policy deploy, by role deployers, allows it"
    assert acl.can("bot", "read", "job", "db").role is None  # by its own policy
    token = acl.get_token("bot")
    assert (token.policies, token.roles) == (("read",), ("deployers",))
    assert token.to_json()["roles"] == ["deployers"]
    acl.roles.put("deployers", [])
    assert not acl.authenticate(made.text).may("write", "job", "web")
    assert [role.name for role in acl.roles.list()] == ["deployers"]
    acl.put_token("bot")
    acl.roles.delete("deployers")


def test_a_denial_in_a_role_wins_over_the_tokens_own_policies(catalogue: Catalogue) -> None:
    """Where a rule comes from makes no difference."""
    acl = catalogue.acl
    acl.put_policy("all", [Rule("*", "*", ("*",))])
    acl.put_policy("no-web", [Rule("job", "web", ("*",), "deny")])
    acl.roles.put("fenced", ["no-web"])
    made = acl.put_token("bot", ["all"], roles=["fenced"])
    assert made.text is not None
    assert not acl.authenticate(made.text).may("read", "job", "web")
    assert acl.can("bot", "read", "job", "web").why == (
        "rule 1 of policy no-web, by role fenced, denies it"
    )


def test_without_a_token_the_policy_anonymous_counts(catalogue: Catalogue) -> None:
    """There is nobody without it; `can` answers for them, too."""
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
def test_what_everybody_may_is_warned_about(catalogue: Catalogue, rule: Rule, warned: bool) -> None:
    """Writes and secrets; the warning names the rule."""
    assert bool(list(list_anonymous_risks(Policy("anonymous", (rule,))))) is warned
    catalogue.acl.put_policy("anonymous", [WEB])
    assert catalogue.acl.warnings() == (
        "callers without a token may read, write job web: rule 1 of policy anonymous",
    )


@pytest.mark.parametrize("name", ["anonymous", "local:0"])
def test_no_token_has_the_name_of_somebody_else(catalogue: Catalogue, name: str) -> None:
    """Or the log of who did what would show another caller."""
    with pytest.raises(CommandRejected, match="is kept for callers without a token"):
        catalogue.acl.put_token(name)


def test_of_many_who_ask_for_the_first_token_one_gets_it(catalogue: Catalogue) -> None:
    """The others are told what to do, and the winner's text is the one that opens."""

    def ask(_: int) -> str | CommandRejected:
        try:
            return str(catalogue.acl.bootstrap().text)
        except CommandRejected as error:
            return error

    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(ask, range(16)))
    [text] = [answer for answer in answers if isinstance(answer, str)]
    assert catalogue.acl.authenticate(text).may("write", "acl", "x")
    refused = [answer for answer in answers if isinstance(answer, CommandRejected)]
    assert len(refused) == 15
    assert all(e.reason == "conflict" and "heroctl acl reset" in str(e.hint) for e in refused)


def test_a_reset_revokes_every_token(catalogue: Catalogue) -> None:
    """The new one opens, the old ones do not; only the machine's operator may."""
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


def test_every_word_of_a_rule_can_be_asked_about(catalogue: Catalogue) -> None:
    """`can` knows what a policy may say, and a right for one thing is a right for no other."""
    for resource in RESOURCES - {"*"}:
        for action in ACTIONS - {"*"}:
            holder = Actor("x", (Policy("p", (Rule(resource, "*", (action,)),)),))
            may = {(a, r) for a in ACTIONS for r in RESOURCES if holder.may(a, r, "x")}
            assert may == {(action, resource)}


def test_who_may_change_a_row(catalogue: Catalogue, clock: ManualClock) -> None:
    """Every token that may, with its rule; not one that is denied, has expired, or that the caller
    may not read."""
    acl = catalogue.acl
    writes = {"resource": "job", "name": "shop-*", "actions": ["write"]}
    acl.put_policy("deploy", [writes])
    acl.put_policy("never", [{**writes, "effect": "deny"}])
    acl.roles.put("team", ["deploy"])
    acl.put_token("ci", ["deploy"])
    acl.put_token("ana", roles=["team"])
    acl.put_token("ben", ["deploy", "never"])
    acl.put_token("old", ["deploy"], expires_ms=acl.time_ms() + 1000)
    clock.advance(1)
    found = acl.who("write", "job", "shop-web")
    assert {token: decision.why for token, decision in found.items()} == {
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
