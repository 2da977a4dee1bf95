"""Who may do what: actors, policies, rules, and the one decision.

Deny wins; what no rule allows is denied. `list` shows the rows of a resource (never a secret's
value); the right to read one implies the right to see it in a list. Whoever may write `acl` can
hand on the rights that they have (grants.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from ...base.clock import rfc3339
from ...base.quoting import quote
from ...errors import CommandRejected, UsageError
from ...values.permissions import Decision as Decision
from ...values.permissions import Policy as Policy
from ...values.permissions import Rule as Rule
from ..resources.selectors import Globs

_POLICIES_SHOWN: Final = 10


def exposures(policy: Policy) -> Iterator[str]:
    """What a policy for everybody lets them do beyond looking, and that it shows secrets."""
    for number, rule in enumerate(policy.rules, 1):
        looks_only = {"list", "read"}.issuperset(rule.actions)
        shows_secrets = rule.resource in ("*", "secret") and rule.actions != ("list",)
        if rule.effect == "allow" and (shows_secrets or not looks_only):
            right = f"{', '.join(rule.actions)} {rule.resource} {rule.name}"
            yield f"callers without a token may {right}: rule {number} of policy {policy.name}"


@dataclass(frozen=True, slots=True)
class Actor:
    """Who asks, with the policies that they had when they were recognised."""

    name: str
    policies: tuple[Policy, ...] = ()
    operator: bool = False  # may do everything
    source: str = ""  # an address, or `local:<uid>` of the process that asks
    expires_ms: int | None = None  # end of the token
    roles: tuple[str, ...] | None = None  # that brought some of the policies; None: not known
    # The names that rules allow and deny, by action and resource: once for all rows of a list.
    _names: dict[tuple[str, str], tuple[Globs, Globs]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def may(self, action: str, resource: str, name: str) -> bool:
        """True when a rule allows it and none denies it."""
        if self.operator:
            return True
        if (names := self._names.get((action, resource))) is None:
            names = self._names[action, resource] = self._named(action, resource)
        allowed, denied = names
        return name in allowed and name not in denied

    def _named(self, action: str, resource: str) -> tuple[Globs, Globs]:
        rules = [rule for policy in self.policies for rule in policy.rules]
        about = [rule for rule in rules if rule.is_about(action, resource)]
        allowed = (rule.name for rule in about if rule.effect != "deny")
        return Globs(allowed), Globs(rule.name for rule in about if rule.effect == "deny")

    def may_some(self, action: str, resource: str) -> bool:
        """True when a rule allows it for some names, and none denies it for all."""
        rules = [rule for policy in self.policies for rule in policy.rules]
        about = [rule for rule in rules if rule.is_about(action, resource)]
        allows = any(rule.effect == "allow" for rule in about)
        return allows and not any(rule.effect == "deny" and rule.name == "*" for rule in about)

    def sees_all(self, resource: str) -> bool:
        """True when every row may be shown in a list; false where nobody can say it without looking
        at the names."""
        rules = [rule for policy in self.policies for rule in policy.rules]
        about = [r for r in rules if r.is_about("list", resource) or r.is_about("read", resource)]
        allows = any(rule.effect == "allow" and rule.name == "*" for rule in about)
        return self.operator or (allows and all(rule.effect == "allow" for rule in about))

    def decide(self, action: str, resource: str, name: str) -> Decision:
        """Whether a rule allows it and none denies it, and which rule decided: the first deny, or
        the first allow. For everybody but the operator, who needs no rule."""
        allowing: tuple[str, int] | None = None
        for policy in self.policies:
            for number, rule in enumerate(policy.rules, 1):
                if rule.fits(action, resource, name):
                    if rule.effect == "deny":
                        return Decision(allowed=False, policy=policy.name, rule=number)
                    allowing = allowing or (policy.name, number)
        if allowing is None:
            return Decision(allowed=False)
        return Decision(allowed=True, policy=allowing[0], rule=allowing[1])

    def may_see(self, resource: str, name: str) -> bool:
        """True when the row may be shown in a list."""
        return self.may("list", resource, name) or self.may("read", resource, name)

    def rests_on(self, kind: str, name: str) -> bool:
        """Whether these rights may be others once that policy, role or token was written."""
        return not list_dependencies(self).isdisjoint([(kind, name), (kind, None)])

    def check(self, action: str, resource: str, name: str) -> None:
        """Raises CommandRejected denied unless the actor may."""
        if not self.may(action, resource, name):
            raise self.denied(f"{action} {resource} {name}")

    def denied(self, what: str) -> CommandRejected:
        """The error for what no rule allows; the hint names the policies that were asked."""
        names = [policy.name for policy in self.policies[:_POLICIES_SHOWN]]
        more = ["..."] if len(self.policies) > _POLICIES_SHOWN else []
        hint = f"policies of {self.name}: {', '.join(names + more) or 'none'}"
        return CommandRejected("denied", f"{self.name} may not {what}", hint=hint)

    def check_operator(self, what: str) -> None:
        """Raises CommandRejected denied for everybody but the operator of a node's machine: `what`
        is no matter of tokens."""
        if not self.operator:
            raise CommandRejected(
                "denied",
                f"{what} only for the operator on its own machine",
                hint="run the command there, as root or as the server's user, without --addr and "
                "HEROCTL_ADDR",
            )


OPERATOR: Final = Actor("operator", operator=True, source="local")
LEADER: Final = Actor("leader", operator=True, source="local")  # whoever leads, on its own


def token_expired(name: str, expires_ms: int) -> CommandRejected:
    """Return the error for a token that is used after its expiry."""
    error = CommandRejected("denied", f"token {name} expired at {rfc3339(expires_ms)}")
    error.http_status = 401
    return error


def list_dependencies(actor: Actor) -> set[tuple[str, str | None]]:
    """Return the kind and name of each row that defines the actor's permissions.

    A name of None stands for all rows of that kind.
    """
    if actor.operator:
        return set()
    roles = (None,) if actor.roles is None else actor.roles
    policies = {("policy", policy.name) for policy in actor.policies}
    return {("token", actor.name), *policies, *(("role", role) for role in roles)}


def check_actor(actor: object) -> None:
    """Raises UsageError for what is no Actor, such as the name of a token."""
    if not isinstance(actor, Actor):
        raise UsageError(f"actor is {quote(actor)}, not of type Actor")


def check_right(actor: Actor, action: str, resource: str, name: str) -> None:
    """What a call looks at first: UsageError for what is no Actor, CommandRejected denied for one
    who may not."""
    check_actor(actor)
    actor.check(action, resource, name)
