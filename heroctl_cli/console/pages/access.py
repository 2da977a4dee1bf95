"""Who may do what: a question with its answer, and the policies that decide."""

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
    """May this token do that? `allowed` is None if there is no answer; `why` is then empty, or says
    why the question could not be answered."""

    token: str
    action: str
    what: str
    allowed: bool | None = None
    why: str = ""


@dataclass(frozen=True, slots=True)
class Policy:
    """A policy: its rules as sentences, and the tokens that have it."""

    name: str
    rules: tuple[str, ...]
    tokens: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Access:
    """All that the page shows."""

    question: Question
    actions: tuple[str, ...]
    policies: tuple[Policy, ...]
    pages: Pages
    sees_all: bool  # False if the user may not see every policy and token.


def read(cluster: Cluster, request: Request) -> Page:
    """The page, with the answer to what was asked."""
    policies = find(cluster, request, "acl", "policies")
    held = holders(_list_all(cluster, "roles"), _list_all(cluster, "tokens"), request.now_ms)
    model = Access(
        _answered(cluster, request),
        ACTIONS,
        tuple(
            Policy(each["name"], tuple(map(sentence, each["rules"])), held.get(each["name"], ()))
            for each in policies.items
        ),
        policies.pages,
        policies.sees_all,
    )
    return Page("Who may do what", "access.html", model, watch="acl/")


def _list_all(cluster: Cluster, kind: str) -> list[Mapping[str, Any]]:
    page = cluster.get(path_of("acl", kind))
    items: list[Mapping[str, Any]] = page["items"]
    while page["next"]:
        page = cluster.get(path_of("acl", kind), {"after": page["next"]})
        items += page["items"]
    return items


def _answered(cluster: Cluster, request: Request) -> Question:
    token, action, what = (request.query.get(name, "") for name in ("token", "action", "what"))
    asked = Question(token, action, what)
    kind, slash, name = what.partition("/")
    if not (token and action and what):
        return asked
    if not (kind and slash and name):
        return Question(token, action, what, None, "ask for a kind and a name, as in job/web")
    query = {"token": token, "action": action, "resource": kind, "name": name}
    try:
        told = cluster.get(path_of("acl", "can"), query)
    except CommandRejected as error:  # as for a token that does not exist
        return Question(token, action, what, None, error.message)
    return Question(token, action, what, told["allowed"], told["why"])


def holders(
    roles: Sequence[Mapping[str, Any]], tokens: Sequence[Mapping[str, Any]], now_ms: int
) -> dict[str, tuple[str, ...]]:
    """Policy → the tokens that have it, by themselves or by a role."""
    of_role = {role["name"]: role["policies"] for role in roles}
    found: dict[str, tuple[str, ...]] = {ANONYMOUS: ("every caller without a token",)}
    for token in tokens:
        names = {*token["policies"]}.union(*(of_role.get(role, ()) for role in token["roles"]))
        expires = token["expires"]
        is_expired = expires and datetime.fromisoformat(expires).timestamp() * 1000 <= now_ms
        holder = f"{token['name']} (expired)" if is_expired else token["name"]
        for name in names:
            found[name] = (*found.get(name, ()), holder)
    return found


def sentence(rule: Mapping[str, Any]) -> str:
    """A rule in words."""
    verb = "must not" if rule["effect"] == "deny" else "may"
    joined = (" or " if rule["effect"] == "deny" else " and ").join(rule["actions"])
    all_actions = "do anything" if rule["effect"] == "deny" else "do everything"
    actions = all_actions if "*" in rule["actions"] else joined
    if rule["resource"] == rule["name"] == "*":
        return f"{verb} {actions}"
    resource = "anything named" if rule["resource"] == "*" else rule["resource"]
    return f"{verb} {actions}{' with' * ('*' in rule['actions'])} {resource} {rule['name']}"
