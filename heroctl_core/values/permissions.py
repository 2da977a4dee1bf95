"""Who may do what, as values: rules, policies, roles, tokens, and one decision."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from fnmatch import translate
from functools import lru_cache
from typing import Any

from ..base.clock import LAST_MS, time_as_given
from .value import shown


@lru_cache(maxsize=10_000)  # fnmatch keeps 256, and compiles anew what is beyond that
def matcher(glob: str) -> Callable[[str], re.Match[str] | None]:
    """Tells whether a name fits one pattern: * ? [abc], where * also takes "/"."""
    return re.compile(translate(glob)).match


@dataclass(frozen=True, slots=True)
class Rule:
    """Allows or denies actions on the resources whose name fits a glob."""

    resource: str  # one of state.rights.RESOURCES
    name: str  # glob: * ? [abc]; * also matches "/"
    actions: tuple[str, ...]  # of state.rights.ACTIONS
    effect: str = "allow"

    def fits(self, action: str, resource: str, name: str) -> bool:
        """True when the rule says something about this."""
        return self.is_about(action, resource) and matcher(self.name)(name) is not None

    def is_about(self, action: str, resource: str) -> bool:
        """True when the rule says something about this for some names."""
        return self.resource in (resource, "*") and (action in self.actions or "*" in self.actions)

    def to_json(self) -> dict[str, Any]:
        """The rule as in a document and in a row."""
        return {
            "actions": list(self.actions),
            "effect": self.effect,
            "name": self.name,
            "resource": self.resource,
        }


def rules_of(fields: Iterable[Mapping[str, Any]]) -> tuple[Rule, ...]:
    """The rules in a row."""
    return tuple(Rule(f["resource"], f["name"], tuple(f["actions"]), f["effect"]) for f in fields)


@dataclass(frozen=True, slots=True)
class Policy:
    """A named list of rules."""

    name: str
    rules: tuple[Rule, ...]
    revision: int = 0
    created_ms: int = 0
    modified_ms: int = 0

    def to_json(self) -> dict[str, Any]:
        """The policy as JSON has it; the API puts what the cluster knows into `meta`."""
        return {**shown("policy", self), "rules": [rule.to_json() for rule in self.rules]}


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """Whether something is allowed. `rule`, counted from 1, of `policy` decided; without one no
    rule fits, or the token has expired. `role` brought the policy, None: the token names it."""

    allowed: bool
    role: str | None = None
    policy: str | None = None
    rule: int | None = None
    expired: bool = False

    @property
    def why(self) -> str:
        """The reason in words."""
        if self.expired:
            return "the token has expired"
        if self.policy is None:
            return "no rule allows it"
        verb = "allows" if self.allowed else "denies"
        by_role = "" if self.role is None else f", by role {self.role},"
        return f"rule {self.rule} of policy {self.policy}{by_role} {verb} it"

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        where = {"role": self.role, "policy": self.policy, "rule": self.rule}
        return {"allowed": self.allowed, **where, "why": self.why}


@dataclass(frozen=True, slots=True)
class Role:
    """A role as it was at `revision`. Who has it has its policies."""

    name: str
    policies: tuple[str, ...]
    revision: int
    created_ms: int
    modified_ms: int

    def to_json(self) -> dict[str, Any]:
        """The role as JSON has it; the API puts what the cluster knows into `meta`."""
        return {**shown("role", self), "policies": list(self.policies)}


@dataclass(frozen=True, slots=True)
class Token:
    """A token as it was at `revision`; nothing here opens a door."""

    name: str
    accessor: str
    policies: tuple[str, ...]
    roles: tuple[str, ...]
    expires_ms: int | None
    revision: int
    created_ms: int
    modified_ms: int

    def to_json(self) -> dict[str, Any]:
        """The token as JSON has it; the API puts what the cluster knows into `meta`."""
        document = shown("token", self)
        expires_ms = document.pop("expires_ms")
        document["expires"] = None if expires_ms is None else time_as_given(expires_ms)
        if expires_ms is not None and expires_ms > LAST_MS:
            document["problem"] = f"it expires after the year 9999, at {expires_ms} ms since 1970"
        return {**document, "policies": list(self.policies), "roles": list(self.roles)}


@dataclass(frozen=True, slots=True)
class TokenWritten:
    """A token that was made or changed; `text` only when it was made: nobody can show it again."""

    revision: int
    accessor: str
    text: str | None = field(default=None, repr=False)

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        shown: dict[str, Any] = {"revision": self.revision, "accessor": self.accessor}
        return shown if self.text is None else {**shown, "token": self.text}
