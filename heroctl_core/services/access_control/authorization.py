"""Actors, and the evaluation of policy rules.

A deny rule always wins, and anything that no rule allows is denied. `list` shows the rows of a
resource, but never a secret's value. Permission to read a row implies permission to see it in a
list, and a rule that denies reading it also hides it there. An actor that may write `acl` can grant
only the permissions that it has (see grants.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import field
from typing import Final, NamedTuple

from ...base.clock import rfc3339
from ...base.deferred import dataclass
from ...base.kinds import RESOURCES
from ...base.quoting import quote
from ...errors import CommandRejected, UsageError
from ...values.permissions import Decision as Decision
from ...values.permissions import Policy as Policy
from ...values.permissions import Rule as Rule
from ..resources.selectors import GlobSet

_MAX_POLICIES_IN_HINT: Final = 10
# The lists of these resource types have no content, so a denial of `read` does not affect them.
LISTED_WITHOUT_CONTENT: Final = frozenset({"backup", "secret"})


def list_anonymous_risks(policy: Policy) -> Iterator[str]:
    """Yield a warning for each anonymous rule that allows writes or reveals secrets."""
    for number, rule in enumerate(policy.rules, 1):
        is_read_only = {"list", "read"}.issuperset(rule.actions)
        shows_secrets = rule.resource in ("*", "secret") and rule.actions != ("list",)
        if rule.effect == "allow" and (shows_secrets or not is_read_only):
            permission = f"{', '.join(rule.actions)} {rule.resource} {rule.name}"
            yield f"callers without a token may {permission}: rule {number} of policy {policy.name}"


class Credential(NamedTuple):
    """What a caller has presented, without the token's secret. An anonymous one has no accessor."""

    source: str
    accessor: str | None = None
    secret_hash: str = ""


@dataclass(frozen=True, slots=True)
class Actor:
    """An authenticated caller, with the policies that it had when it was authenticated.

    Attributes:
        name: The name of the token or the local user.
        policies: The caller's policies, including those of its roles.
        operator: Whether the caller is the local operator, who may do everything.
        source: The caller's address, or `local:<uid>` for a local process.
        expires_ms: When the token expires, in Unix milliseconds, or None.
        roles: The names of the caller's roles, or None if they are unknown.
    """

    name: str
    policies: tuple[Policy, ...] = ()
    operator: bool = False
    source: str = ""
    expires_ms: int | None = None
    roles: tuple[str, ...] | None = None
    # The allowed and denied names by action and resource, compiled once for all rows of a list.
    _name_patterns: dict[tuple[str, str], tuple[GlobSet, GlobSet]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    _visibility_rules: dict[str, frozenset[VisibilityRule]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    # Set if a program has authenticated the caller, so that a write can check the token again.
    _credential: Credential | None = field(default=None, init=False, repr=False, compare=False)

    def may(self, action: str, resource: str, name: str) -> bool:
        """Return whether a rule allows the action and no rule denies it.

        Args:
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.
        """
        if self.operator:
            return True
        allowed, denied = self._get_name_patterns(action, resource)
        if name not in allowed or name in denied:
            return False
        return not (action == "read" and resource == "setting" and self._copies_denied_job(name))

    def _is_read_denied(self, resource: str, name: str) -> bool:
        """Return whether a deny rule forbids reading a row, whatever else the actor may do with it.

        Every path that shows a row's content without requiring `read` must check this.
        """
        if self.operator:
            return False
        _, denied = self._get_name_patterns("read", resource)
        return name in denied or (resource == "setting" and self._copies_denied_job(name))

    def _copies_denied_job(self, setting: str) -> bool:
        job = _find_copied_job(setting)
        return job is not None and self._is_read_denied("job", job)

    def _get_name_patterns(self, action: str, resource: str) -> tuple[GlobSet, GlobSet]:
        if (names := self._name_patterns.get((action, resource))) is None:
            rules = [rule for policy in self.policies for rule in policy.rules]
            relevant = [rule for rule in rules if rule.covers_action(action, resource)]
            allowed = GlobSet(rule.name for rule in relevant if rule.effect != "deny")
            denied = GlobSet(rule.name for rule in relevant if rule.effect == "deny")
            names = self._name_patterns[action, resource] = (allowed, denied)
        return names

    def may_some(self, action: str, resource: str) -> bool:
        """Return whether a rule allows the action on some names, and none denies it on all.

        Args:
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
        """
        rules = [rule for policy in self.policies for rule in policy.rules]
        relevant = [rule for rule in rules if rule.covers_action(action, resource)]
        allows = any(rule.effect == "allow" for rule in relevant)
        return allows and not any(rule.effect == "deny" and rule.name == "*" for rule in relevant)

    def sees_all(self, resource: str) -> bool:
        """Return whether the actor may see every row of the type `resource` in a list.

        This returns False if the answer depends on the names of the rows.

        Args:
            resource: The resource type, such as "job".
        """
        rules = collect_visibility_rules(self, resource)
        allows = any(rule.effect == "allow" and rule.name == "*" for rule in rules)
        return self.operator or (allows and all(rule.effect == "allow" for rule in rules))

    def decide(self, action: str, resource: str, name: str) -> Decision:
        """Evaluate the actor's policies for an action. This ignores the `operator` flag.

        Args:
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.

        Returns:
            The decision, with the first matching deny rule or else the first matching allow rule.
        """
        if action == "read" and resource == "setting" and self._copies_denied_job(name):
            return self.decide("read", "job", _find_copied_job(name) or "")
        allowing: tuple[str, int] | None = None
        for policy in self.policies:
            for number, rule in enumerate(policy.rules, 1):
                if rule.matches(action, resource, name):
                    if rule.effect == "deny":
                        return Decision(allowed=False, policy=policy.name, rule=number)
                    allowing = allowing or (policy.name, number)
        if allowing is None:
            return Decision(allowed=False)
        return Decision(allowed=True, policy=allowing[0], rule=allowing[1])

    def may_see(self, resource: str, name: str) -> bool:
        """Return whether the actor may see the row `name` of the type `resource` in a list.

        Lists and watches show a row's content, so a denial of `read` overrides `list`.

        Args:
            resource: The resource type, such as "job".
            name: The name of the row.
        """
        if not self.may("list", resource, name):
            return self.may("read", resource, name)
        return resource in LISTED_WITHOUT_CONTENT or not self._is_read_denied(resource, name)

    def depends_on(self, kind: str, name: str) -> bool:
        """Return whether a write to a policy, role or token can change this actor's permissions.

        Args:
            kind: "policy", "role" or "token".
            name: The name of the row that is written.
        """
        return not list_acl_dependencies(self).isdisjoint([(kind, name), (kind, None)])

    def check(self, action: str, resource: str, name: str) -> None:
        """Require permission for an action.

        Args:
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.

        Raises:
            Denied: The actor does not have permission.
        """
        if not self.may(action, resource, name):
            raise self.build_denial(f"{action} {resource} {name}")

    def build_denial(self, what: str) -> CommandRejected:
        """Return a permission error whose hint lists the actor's policies.

        Args:
            what: The refused operation, such as "write job web".
        """
        names = [policy.name for policy in self.policies[:_MAX_POLICIES_IN_HINT]]
        more = ["..."] if len(self.policies) > _MAX_POLICIES_IN_HINT else []
        hint = f"policies of {self.name}: {', '.join(names + more) or 'none'}"
        return CommandRejected("denied", f"{self.name} may not {what}", hint=hint)

    def check_operator(self, what: str) -> None:
        """Require the local operator of a node, for operations that no token may perform.

        Args:
            what: The start of the error message, such as "all tokens can be revoked".

        Raises:
            Denied: The actor is not the operator.
        """
        if not self.operator:
            raise CommandRejected(
                "denied",
                f"{what} only at the request of the operator on the node's own machine",
                hint="run the command there, as root or as the server's user, without --addr and "
                "HEROCTL_ADDR",
            )


OPERATOR: Final = Actor("operator", operator=True, source="local")
LEADER: Final = Actor("leader", operator=True, source="local")  # The leader's background work.


def attach_credential(actor: Actor, credential: Credential) -> Actor:
    """Record how a newly built actor was authenticated, and return it."""
    object.__setattr__(actor, "_credential", credential)
    return actor


def _find_copied_job(setting: str) -> str | None:
    """Return the job whose spec, including its `env`, the orchestrator copies into this setting."""
    if not setting.startswith("heroctl/"):
        return None
    from ...values.jobs.allocation import find_job_of_setting  # This import is slow.

    return find_job_of_setting(setting)


class VisibilityRule(NamedTuple):
    """One action of a rule that affects which rows a list shows."""

    action: str
    resource: str
    effect: str
    name: str


def collect_visibility_rules(actor: Actor, resource: str) -> frozenset[VisibilityRule]:
    """Return the rules that decide which rows of a resource type the actor sees in a list."""
    if (known := actor._visibility_rules.get(resource)) is not None:
        return known
    rules = [rule for policy in actor.policies for rule in policy.rules]
    relevant = {
        VisibilityRule(action, resource, rule.effect, rule.name)
        for rule in rules
        for action in ("list", "read")
        if rule.covers_action(action, resource)
    }
    if resource == "setting":  # Some settings are copies of jobs.
        names = list_read_denials(actor, "job")
        relevant.update(VisibilityRule("read", "job", "deny", name) for name in names)
    return actor._visibility_rules.setdefault(resource, frozenset(relevant))


def list_read_denials(actor: Actor, resource: str) -> list[str]:
    """Return the patterns of the denials of `read` that hide rows of this type in lists."""
    if actor.operator or resource in LISTED_WITHOUT_CONTENT:
        return []
    rules = (rule for policy in actor.policies for rule in policy.rules if rule.effect == "deny")
    return [rule.name for rule in rules if rule.covers_action("read", resource)]


def check_no_rows_hidden(actor: Actor, what: str) -> None:
    """Raise Denied if a rule hides rows from the actor, because `what` would reveal every row."""
    for resource in sorted(RESOURCES - {"*", "snapshot"}):
        if names := list_read_denials(actor, resource):
            raise actor.build_denial(f"{what}: a rule denies it read on {resource} {names[0]}")


def build_token_expired_error(name: str, expires_ms: int) -> CommandRejected:
    """Return the error for a token that is used after its expiry."""
    error = CommandRejected(
        "denied",
        f"token {name} expired at {rfc3339(expires_ms)}",
        hint="ask an operator for a new token",
    )
    error.http_status = 401
    return error


def list_acl_dependencies(actor: Actor) -> set[tuple[str, str | None]]:
    """Return the kind and name of each row that defines the actor's permissions.

    A name of None stands for all rows of that kind.
    """
    if actor.operator:
        return set()
    roles = (None,) if actor.roles is None else actor.roles
    policies = {("policy", policy.name) for policy in actor.policies}
    return {("token", actor.name), *policies, *(("role", role) for role in roles)}


def check_actor_type(actor: object) -> None:
    """Raise UsageError if `actor` is not an Actor, for example if it is a token's name."""
    if not isinstance(actor, Actor):
        raise UsageError(f"actor is {quote(actor)}, not of type Actor")


def check_permission(actor: Actor, action: str, resource: str, name: str) -> None:
    """Raise CommandRejected if the actor is not permitted, or UsageError if it is not an Actor."""
    check_actor_type(actor)
    actor.check(action, resource, name)
