"""Writing policies, roles and tokens never grants more than the writer's own permissions."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from tests.harness.example_counts import scale_examples
from tests.harness.in_memory.replicator import InMemoryReplicator

PROBES = list(product(("read", "write"), ("job", "secret"), ("a", "b")))
NAMES = ("p", "q", "r")

rules = st.builds(  # Use few values, so that rules often overlap.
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


def list_permissions(catalogue: Catalogue) -> dict[str, set[tuple[str, str, str]]]:
    """Return the probes that each token is allowed."""
    can = catalogue.acl.can
    held = [token.name for token in catalogue.acl.list_tokens()]
    return {token: {probe for probe in PROBES if can(token, *probe).allowed} for token in held}


# For each of the three names: a policy's rules, a role's policies, and a token's policies and
# roles.
setups = st.lists(st.tuples(lists, names, names, names), min_size=3, max_size=3)


@pytest.mark.slow
@settings(max_examples=scale_examples(400))
@given(setups, lists, st.lists(_writes(), min_size=1, max_size=3))
def test_acl_writes_never_escalate_permissions(
    setup: list[tuple[list[Rule], list[str], list[str], list[str]]],
    own: list[Rule],
    writes: list[Write],
) -> None:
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
    before = list_permissions(catalogue)
    for write in writes:
        try:
            write(catalogue, by)
        except CommandRejected:
            continue
        for token, held in list_permissions(catalogue).items():
            assert held <= before.get(token, set()) | theirs
