"""Whoever writes policies, roles and tokens gives nobody more than they have themselves."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.catalogue.access_control.authorization import Actor, Policy, Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected
from tests.harness.replicator import InMemoryReplicator

PROBES = list(product(("read", "write"), ("job", "secret"), ("a", "b")))
NAMES = ("p", "q", "r")

rules = st.builds(  # few words, so that rules often meet
    Rule,
    st.sampled_from(["job", "*"]),
    st.sampled_from(["*", "a"]),
    st.sampled_from([("read",), ("*",)]),
    st.sampled_from(["allow", "deny"]),
)
lists = st.lists(rules, max_size=2)
names = st.lists(st.sampled_from(NAMES), max_size=2)
one = st.sampled_from(NAMES)
Write = Callable[[Catalogue, Actor], Any]


def _writes() -> st.SearchStrategy[Write]:
    policy = st.builds(lambda n, r: lambda c, by: c.acl.put_policy(n, r, actor=by), one, lists)
    role = st.builds(lambda n, p: lambda c, by: c.acl.roles.put(n, p, actor=by), one, names)
    token = st.builds(
        lambda n, p, r: lambda c, by: c.acl.put_token(n, p, roles=r, actor=by), one, names, names
    )
    gone = st.builds(
        lambda kind, n: lambda c, by: getattr(c.acl, kind).delete(n, actor=by),
        st.sampled_from(["policies", "roles", "tokens"]),
        one,
    )
    return policy | role | token | gone


def rights(catalogue: Catalogue) -> dict[str, set[tuple[str, str, str]]]:
    """What each token may, of the probes."""
    can = catalogue.acl.can
    held = [token.name for token in catalogue.acl.list_tokens()]
    return {token: {probe for probe in PROBES if can(token, *probe).allowed} for token in held}


# Of each of the three names: the rules of a policy, the policies of a role, and those of a token.
setups = st.lists(st.tuples(lists, names, names, names), min_size=3, max_size=3)


@settings(max_examples=400)
@given(setups, lists, st.lists(_writes(), min_size=1, max_size=3))
def test_nobody_gives_more_than_they_have(
    setup: list[tuple[list[Rule], list[str], list[str], list[str]]],
    own: list[Rule],
    writes: list[Write],
) -> None:
    """Whatever somebody with `acl` and some other rights writes: no token may more than before, but
    for what that somebody may."""
    catalogue = Catalogue(InMemoryReplicator(), lambda: None)  # type: ignore[arg-type,return-value]
    acl = catalogue.acl
    acl.bootstrap()
    for name, (given_rules, *_) in zip(NAMES, setup, strict=True):
        acl.put_policy(name, given_rules)
    for name, (_, of_role, *_) in zip(NAMES, setup, strict=True):
        acl.roles.put(name, of_role)
    for name, (_, _, policies, roles) in zip(NAMES, setup, strict=True):
        acl.put_token(name, policies, roles=roles)
    by = Actor("by", (Policy("own", (Rule("acl", "*", ("*",)), *own)),))
    theirs = {probe for probe in PROBES if by.may(*probe)}
    before = rights(catalogue)
    for write in writes:
        try:
            write(catalogue, by)
        except CommandRejected:
            continue
        for token, held in rights(catalogue).items():
            assert held <= before.get(token, set()) | theirs
