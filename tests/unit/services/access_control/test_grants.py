"""No actor can grant permissions that it lacks, or modify stronger policies and tokens."""

from __future__ import annotations

from collections.abc import Callable
from fnmatch import fnmatchcase
from itertools import product
from typing import Any

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.services.access_control.grants import find_excess_rule
from heroctl_core.services.access_control.tokens import derive_accessor
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.acl_commands import Bootstrap, DeleteToken, PutPolicy, PutToken
from heroctl_core.state.permissions import ACTIONS

EVERYTHING = Rule("*", "*", ("*",))
ACL_OF_CI = Rule("acl", "ci-*", ("*",))
JOBS_OF_CI = Rule("job", "ci-*", ("read", "write"))
DENY_PAY = Rule("job", "ci-pay", ("*",), "deny")


def actor(*rules: Rule) -> Actor:
    return Actor("bot", (Policy("p", rules),))


@pytest.mark.parametrize(
    ("own", "granted", "is_within"),
    [
        ([JOBS_OF_CI], [], True),
        ([JOBS_OF_CI], [JOBS_OF_CI], True),
        ([JOBS_OF_CI], [Rule("job", "ci-web", ("read",))], True),
        ([JOBS_OF_CI], [Rule("job", "ci-*-?", ("write",))], True),
        ([JOBS_OF_CI], [Rule("job", "*", ("read",))], False),
        ([JOBS_OF_CI], [Rule("job", "ci", ("read",))], False),
        # Character classes are rejected.
        ([JOBS_OF_CI], [Rule("job", "ci-[ab]", ("read",))], False),
        ([JOBS_OF_CI], [Rule("job", "ci-web", ("delete",))], False),
        ([JOBS_OF_CI], [Rule("job", "ci-web", ("*",))], False),
        ([JOBS_OF_CI], [Rule("*", "ci-web", ("read",))], False),
        ([JOBS_OF_CI], [EVERYTHING], False),
        ([JOBS_OF_CI], [Rule("job", "*", ("*",), "deny")], True),  # A deny only removes access.
        ([Rule("job", "c?", ("*",))], [Rule("job", "c*", ("read",))], False),
        ([Rule("job", "c?", ("*",))], [Rule("job", "ca", ("read",))], True),
        ([Rule("job", "[ab]", ("*",))], [Rule("job", "[ab]", ("read",))], True),
        ([Rule("job", "ci-*", ("read",)), Rule("*", "*", ("write",))], [JOBS_OF_CI], True),
        ([EVERYTHING], [EVERYTHING, DENY_PAY], True),
        ([EVERYTHING, DENY_PAY], [EVERYTHING], False),
        ([EVERYTHING, DENY_PAY], [EVERYTHING, DENY_PAY], True),
        ([EVERYTHING, DENY_PAY], [EVERYTHING, Rule("job", "ci-*", ("*",), "deny")], True),
        ([EVERYTHING, DENY_PAY], [Rule("job", "ci-web", ("read",))], True),
        ([EVERYTHING, DENY_PAY], [Rule("job", "ci-*", ("read",))], False),
        ([EVERYTHING, DENY_PAY], [Rule("job", "web-?", ("read",))], True),
        ([EVERYTHING, DENY_PAY], [Rule("secret", "*", ("read",))], True),
        ([], [Rule("job", "x", ("read",))], False),
    ],
)
def test_granted_rules_must_be_within_the_actors_own(
    own: list[Rule], granted: list[Rule], is_within: bool
) -> None:
    """Each allow must be covered by one of the actor's, and the actor's denies must be kept."""
    assert (find_excess_rule(actor(*own), granted) is None) is is_within
    assert find_excess_rule(OPERATOR, granted) is None


def test_accepted_glob_never_matches_more_than_the_actors_glob() -> None:
    """The test tries all globs and all names of up to three characters."""
    globs = ["".join(p) for n in (1, 2, 3) for p in product("ab*?", repeat=n)]
    globs += ["[ab]", "[b]*", "*[a]", "a]", "[!a]", "*b]", "?]"]
    names = ["".join(p) for n in (1, 2, 3) for p in product("ab]", repeat=n)]
    matches = {glob: {name for name in names if fnmatchcase(name, glob)} for glob in globs}
    passed = 0
    for wide in globs:
        holder = actor(Rule("job", wide, ("read",)))
        for narrow in globs:
            if find_excess_rule(holder, [Rule("job", narrow, ("read",))]) is None:
                assert matches[narrow] <= matches[wide], (wide, narrow)
                passed += 1
    assert passed > len(globs)


def test_granted_rule_never_escapes_the_actors_deny() -> None:
    globs = ["a", "b", "a*", "*b", "?", "??", "[ab]", "*", "a?", "ba"]
    names = ["".join(p) for n in (1, 2, 3) for p in product("ab", repeat=n)]
    for denied in globs:
        holder = actor(EVERYTHING, Rule("job", denied, ("read",), "deny"))
        for granted in globs:
            for actions in (("read",), ("*",)):
                if find_excess_rule(holder, [Rule("job", granted, actions)]) is None:
                    matching = [n for n in names if fnmatchcase(n, granted)]
                    assert all(holder.may("read", "job", name) for name in matching), (
                        denied,
                        granted,
                    )
    assert find_excess_rule(holder, [Rule("job", "zz", tuple(sorted(ACTIONS)))]) is None


@pytest.fixture
def ci(catalogue: Catalogue) -> Actor:
    """Return an actor that may write ACLs and jobs named `ci-*`, next to stronger tokens."""
    catalogue.acl.bootstrap()
    catalogue.acl.put_policy("ci-strong", [EVERYTHING])
    catalogue.acl.put_token("ci-root", ["ci-strong"])
    catalogue.acl.put_policy("ci-jobs", [JOBS_OF_CI])
    catalogue.acl.put_policy("ci-fence", [Rule("secret", "*", ("*",), "deny")])
    catalogue.acl.roles.put("ci-role", ["ci-jobs"])
    catalogue.acl.roles.put("ci-fenced", ["ci-jobs", "ci-fence"])
    catalogue.acl.roles.put("ci-strong", ["ci-strong"])
    catalogue.acl.put_token("ci-by-role", roles=["ci-strong"])
    return actor(ACL_OF_CI, JOBS_OF_CI)


Calls = list[tuple[str, Callable[[Catalogue, Actor], Any]]]

REFUSED: Calls = [
    ("token of the operator", lambda c, a: c.acl.put_token("ci-me", ["operator"], actor=a)),
    ("one of two policies", lambda c, a: c.acl.put_token(
        "ci-me", ["ci-jobs", "ci-strong"], actor=a)),
    ("a strong policy", lambda c, a: c.acl.put_policy("ci-own", [EVERYTHING], actor=a)),
    ("its own policy, stronger", lambda c, a: c.acl.put_policy("ci-jobs", [EVERYTHING], actor=a)),
    ("a weaker strong policy", lambda c, a: c.acl.put_policy("ci-strong", [], actor=a)),
    ("a strong policy away", lambda c, a: c.acl.delete_policy("ci-strong", actor=a)),
    ("a denial away", lambda c, a: c.acl.put_policy("ci-fence", [], actor=a)),
    ("a denial deleted", lambda c, a: c.acl.delete_policy("ci-fence", actor=a)),
    ("a stronger token, weaker", lambda c, a: c.acl.put_token("ci-root", ["ci-jobs"], actor=a)),
    ("a stronger token, for ever", lambda c, a: c.acl.put_token("ci-root", ["ci-strong"], actor=a)),
    ("a stronger token away", lambda c, a: c.acl.delete_token("ci-root", actor=a)),
    ("a new secret for a stronger token", lambda c, a: c.submit(
        PutToken(derive_accessor("ci-root"), "ci-root", b"h" * 32, []), a)),
    ("a strong role", lambda c, a: c.acl.roles.put("ci-own", ["ci-strong"], actor=a)),
    ("its own role, stronger", lambda c, a: c.acl.roles.put(
        "ci-role", ["ci-jobs", "ci-strong"], actor=a)),
    ("a role without its denial", lambda c, a: c.acl.roles.put("ci-fenced", ["ci-jobs"], actor=a)),
    ("a role with a denial away", lambda c, a: c.acl.roles.delete("ci-fenced", actor=a)),
    ("a strong role for a token", lambda c, a: c.acl.put_token(
        "ci-me", roles=["ci-strong"], actor=a)),
    ("a strong role off a token", lambda c, a: c.acl.put_token("ci-by-role", actor=a)),
    ("all tokens away, and its own denial", lambda c, a: c.submit(
        Bootstrap("t1", b"h" * 32, revoke=True), actor(EVERYTHING, DENY_PAY))),
    ("a submitted policy", lambda c, a: c.submit(PutPolicy("ci-own", [EVERYTHING.to_json()]), a)),
    ("a submitted deletion", lambda c, a: c.submit(
        DeleteToken(derive_accessor("ci-root")), actor(Rule("acl", "*", ("*",))))),
]  # fmt: skip


@pytest.mark.parametrize("call", [call for _, call in REFUSED], ids=[name for name, _ in REFUSED])
def test_acl_write_permission_does_not_allow_escalation(
    catalogue: Catalogue, ci: Actor, call: Callable[[Catalogue, Actor], Any]
) -> None:
    before = catalogue.reader.view("stale").revision
    with pytest.raises(
        CommandRejected, match="involves a permission that bot does not have: "
    ) as caught:
        call(catalogue, ci)
    assert caught.value.reason == "denied" and caught.value.hint
    assert catalogue.reader.view("stale").revision == before


def test_actor_manages_policies_and_tokens_within_its_permissions(
    catalogue: Catalogue, ci: Actor
) -> None:
    acl = catalogue.acl
    acl.put_policy("ci-web", [Rule("job", "ci-web", ("write",))], actor=ci)
    acl.put_policy("ci-web", [Rule("job", "ci-web", ("read",))], actor=ci)
    created = acl.put_token("ci-bot", ["ci-web"], actor=ci)
    assert created.text is not None
    acl.put_token("ci-bot", ["ci-web", "ci-jobs"], actor=ci)
    assert acl.authenticate(created.text).may("write", "job", "ci-db")
    acl.delete_token("ci-bot", actor=ci)
    acl.delete_policy("ci-web", actor=ci)
    with pytest.raises(CommandRejected, match="policy ci-none does not exist") as caught:
        acl.put_token("ci-bot", ["ci-none"], actor=ci)
    assert caught.value.reason == "invalid"
    with pytest.raises(CommandRejected, match="rule 1: effect is 'maybe'") as caught:
        acl.put_policy("ci-x", [{**JOBS_OF_CI.to_json(), "effect": "maybe"}], actor=ci)
    assert caught.value.reason == "invalid"


def test_fully_privileged_token_can_grant_everything(catalogue: Catalogue, ci: Actor) -> None:
    """The bootstrap token must not depend on the local operator."""
    first = actor(EVERYTHING)
    assert catalogue.acl.put_token("ci-root2", ["operator", "ci-strong"], actor=first).text
    catalogue.acl.delete_token("operator", actor=first)


def test_policy_changed_after_the_check_is_a_conflict(
    catalogue: Catalogue, ci: Actor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds if the caller guesses the new revision."""
    acl = catalogue.acl
    revision = acl.get_policy("ci-jobs").revision
    with pytest.raises(CommandRejected, match=f"is at revision {revision}, not at 77") as caught:
        acl.put_policy("ci-jobs", [], expect=77, actor=ci)
    assert caught.value.reason == "conflict"
    write = catalogue.writer._replicator.write

    def write_after_a_race(command: bytes, request_id: bytes, timeout_s: float) -> Any:
        monkeypatch.undo()
        acl.put_policy("ci-jobs", [EVERYTHING])
        return write(command, request_id, timeout_s)

    monkeypatch.setattr(catalogue.writer._replicator, "write", write_after_a_race)
    with pytest.raises(CommandRejected) as caught:
        acl.put_policy("ci-jobs", [], actor=ci)
    assert caught.value.reason == "conflict"
    assert acl.get_policy("ci-jobs").rules == (EVERYTHING,)
