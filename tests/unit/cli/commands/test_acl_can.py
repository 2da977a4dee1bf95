"""Tests for `heroctl acl can`, which reports a decision and the rule behind it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from heroctl_core.services.access_control.authorization import Decision, Rule
from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture(autouse=True)
def permissions(served: ServedNode) -> None:
    acl = served.node.acl
    acl.put_policy("read-all", [Rule("node", "*", ("read",)), Rule("*", "*", ("read", "list"))])
    acl.put_policy("deploy", [Rule("job", "*", ("write",)), Rule("job", "db*", ("*",), "deny")])
    acl.put_token("ci", ["read-all", "deploy"])
    acl.put_token("old", ["read-all"], expires_ms=1)


@pytest.mark.parametrize(
    ("words", "code", "expected"),
    [
        (("ci", "write", "job/web"), 0, "yes: rule 1 of policy deploy allows it\n"),
        (("ci", "read", "node/n1"), 0, "yes: rule 1 of policy read-all allows it\n"),
        (("ci", "read", "job/team/web"), 0, "yes: rule 2 of policy read-all allows it\n"),
        (("ci", "read", "job/db-1"), 5, "no: rule 2 of policy deploy denies it\n"),
        (("ci", "delete", "job/web"), 5, "no: no rule allows it\n"),
        (("ci", "restore", "snapshot/*"), 5, "no: no rule allows it\n"),
        (("old", "read", "job/web"), 5, "no: the token has expired\n"),
    ],
)
def test_deciding_rule_is_named(
    served: ServedNode, cli: Any, words: tuple[str, ...], code: int, expected: str
) -> None:
    """Deny overrides allow, and the exit code is that of a denied request."""
    done = cli("acl", "can", *words)
    assert (done.code, done.out) == (code, expected)


def test_json_output_has_the_decision_fields(served: ServedNode, cli: Any) -> None:
    assert json.loads(cli("acl", "can", "ci", "read", "job/db", "-o", "json").out) == {
        "allowed": False,
        "role": None,
        "policy": "deploy",
        "rule": 2,
        "why": "rule 2 of policy deploy denies it",
    }


@pytest.mark.parametrize(
    ("words", "code", "expected"),
    [
        (("ghost", "read", "job/web"), 6, "token ghost does not exist"),
        (("ci", "cook", "job/web"), 2, "'cook' is not one of *, delete, list, read"),
        (
            ("ci", "read", "cheese/web"),
            2,
            "'cheese' is not one of *, acl, backup, extension, ingress",
        ),
        (("ci", "read", "job"), 2, "'job' is not in the form KIND/NAME, for example job/web"),
    ],
)
def test_invalid_query_reports_the_allowed_values(
    served: ServedNode, cli: Any, words: tuple[str, ...], code: int, expected: str
) -> None:
    done = cli("acl", "can", *words)
    assert (done.code, done.out) == (code, "")
    assert expected in done.err


@pytest.mark.parametrize(
    "words",
    [("can", "TEXT", "read", "job/web"), ("token", "get", "TEXT"), ("token", "edit", "TEXT")],
)
def test_token_secret_given_as_a_name_is_never_echoed(
    served: ServedNode, cli: Any, words: tuple[str, ...]
) -> None:
    text = str(served.node.acl.put_token("late", ["deploy"]).text)
    accessor, secret = text.split("_", 2)[1:]
    for form in ("table", "json"):
        done = cli("acl", *(text if word == "TEXT" else word for word in words), "-o", form)
        assert done.code == 2 and secret not in done.out + done.err
        assert (
            "expected the name of a token, but got its secret" in done.err and accessor in done.err
        )


def test_query_requires_permission_to_read_the_token(served: ServedNode) -> None:
    """The response reveals policies and rules."""
    client = served.client(served.token({"resource": "job", "name": "*", "actions": ["*"]}))
    query = {"token": "ci", "action": "read", "resource": "job", "name": "web"}
    with pytest.raises(Exception, match="may not read acl ci"):
        client.get("/v1/acl/can", query)


def test_reported_decision_matches_the_enforced_one(served: ServedNode) -> None:
    acl = served.node.acl
    assert acl.can("ci", "write", "job", "web") == Decision(allowed=True, policy="deploy", rule=1)
    text = acl.put_token("new", ["deploy"]).text
    assert text is not None
    actor = acl.authenticate(text)
    for name in ("web", "db", "db-1", "x"):
        assert actor.may("write", "job", name) == acl.can("new", "write", "job", name).allowed


def test_who_makes_no_claim_about_tokens_that_the_caller_cannot_read(cli: Any) -> None:
    done = cli("acl", "who", "delete", "job/web")
    assert done.code == 0 and done.err.startswith("no token that you may read has this permission")
