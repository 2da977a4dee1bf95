"""The access control page: a permission check, and the list of policies."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from heroctl_core.catalogue.access_control.acl import ANONYMOUS
from heroctl_core.client.http_client import path_of
from heroctl_core.errors import CommandRejected

from ...commands.acl import ACTIONS
from ..cluster import Cluster
from ..listing import Pages, find
from ..page import Page, Request


@dataclass(frozen=True, slots=True)
class Question:
    """A check of whether a token may perform an action, and its result.

    `allowed` is None if there is no result. `why` is then empty or explains why the check failed.
    """

    token: str
    action: str
    what: str
    allowed: bool | None = None
    why: str = ""


@dataclass(frozen=True, slots=True)
class Policy:
    """A policy with its rules in words and the tokens that hold it."""

    name: str
    rules: tuple[str, ...]
    tokens: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Access:
    """The model of the access control page."""

    question: Question
    actions: tuple[str, ...]
    policies: tuple[Policy, ...]
    pages: Pages
    sees_all: bool  # False if the user may not see every policy and token.


def read(cluster: Cluster, request: Request) -> Page:
    """Load the access control page, including the result of a submitted permission check."""
    policies = find(cluster, request, "acl", "policies")
    holders_by_policy = holders(
        _fetch_all_acl_items(cluster, "roles"),
        _fetch_all_acl_items(cluster, "tokens"),
        request.now_ms,
    )
    model = Access(
        _run_permission_check(cluster, request),
        ACTIONS,
        tuple(
            Policy(
                policy["name"],
                tuple(map(sentence, policy["rules"])),
                holders_by_policy.get(policy["name"], ()),
            )
            for policy in policies.items
        ),
        policies.pages,
        policies.sees_all,
    )
    return Page("Access control", "access.html", model, watch="acl/")


def _fetch_all_acl_items(cluster: Cluster, kind: str) -> list[Mapping[str, Any]]:
    page = cluster.get(path_of("acl", kind))
    items: list[Mapping[str, Any]] = page["items"]
    while page["next"]:
        page = cluster.get(path_of("acl", kind), {"after": page["next"]})
        items += page["items"]
    return items


def _run_permission_check(cluster: Cluster, request: Request) -> Question:
    token, action, what = (request.query.get(name, "") for name in ("token", "action", "what"))
    unanswered = Question(token, action, what)
    kind, slash, name = what.partition("/")
    if not (token and action and what):
        return unanswered
    if not (kind and slash and name):
        return Question(token, action, what, None, "enter a kind and a name, such as job/web")
    query = {"token": token, "action": action, "resource": kind, "name": name}
    try:
        decision = cluster.get(path_of("acl", "can"), query)
    except CommandRejected as error:  # as for a token that does not exist
        return Question(token, action, what, None, error.message)
    return Question(token, action, what, decision["allowed"], decision["why"])


def holders(
    roles: Sequence[Mapping[str, Any]], tokens: Sequence[Mapping[str, Any]], now_ms: int
) -> dict[str, tuple[str, ...]]:
    """Map each policy to the tokens that hold it, directly or through a role."""
    policies_by_role = {role["name"]: role["policies"] for role in roles}
    by_policy: dict[str, tuple[str, ...]] = {ANONYMOUS: ("every caller without a token",)}
    for token in tokens:
        names = {*token["policies"]}.union(
            *(policies_by_role.get(role, ()) for role in token["roles"])
        )
        expires = token["expires"]
        is_expired = expires and datetime.fromisoformat(expires).timestamp() * 1000 <= now_ms
        holder = f"{token['name']} (expired)" if is_expired else token["name"]
        for name in names:
            by_policy[name] = (*by_policy.get(name, ()), holder)
    return by_policy


def sentence(rule: Mapping[str, Any]) -> str:
    """Describe a policy rule in words, such as `may read job web`."""
    verb = "must not" if rule["effect"] == "deny" else "may"
    joined = (" or " if rule["effect"] == "deny" else " and ").join(rule["actions"])
    all_actions = "do anything" if rule["effect"] == "deny" else "do everything"
    actions = all_actions if "*" in rule["actions"] else joined
    if rule["resource"] == rule["name"] == "*":
        return f"{verb} {actions}"
    resource = "anything named" if rule["resource"] == "*" else rule["resource"]
    return f"{verb} {actions}{' with' * ('*' in rule['actions'])} {resource} {rule['name']}"
