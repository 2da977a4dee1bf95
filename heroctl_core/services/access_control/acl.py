"""Authentication and permission queries, based on policies, roles and tokens."""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import cache
from hashlib import sha256
from typing import Final

from ... import limits
from ...base.codec import unpack
from ...base.formatting import quote_last_argument
from ...base.hidden_values import hide
from ...base.quoting import as_text
from ...base.redaction import HIDDEN
from ...base.service import Service
from ...base.token_text import TOKEN_PATTERN
from ...errors import CommandRejected, NoLeader, TooLarge, UsageError
from ...state.permissions import ACTIONS, POLICY_PREFIX, RESOURCES, ROLE_PREFIX, TOKEN_PREFIX
from ...values.deny_patterns import list_pattern_warnings
from ...values.permissions import Decision, Policy, Token, TokenWritten, parse_stored_rules
from ..reads import LOCAL, Consistency, Fields, StateReader, check_type, document_read
from ..resources.selectors import find_literal_prefix
from ..values import invalid_input
from ..writes import CommandWriter
from .authorization import (
    OPERATOR,
    Actor,
    Credential,
    attach_credential,
    build_token_expired_error,
    check_actor_type,
    list_anonymous_risks,
)
from .policies import Policies, Roles
from .revocation import RevocationGuard
from .token_reset import reset_at_row_limit
from .tokens import Tokens, format_replace_command

ANONYMOUS: Final = "anonymous"  # Callers without a token get this policy, if it exists.


class Acl(Service):
    """Access control: policies, roles, tokens and authentication. Thread-safe.

    `put_policy`, `get_token` and similar attributes are shortcuts for the methods of `policies` and
    `tokens`.
    """

    def __init__(
        self,
        writer: CommandWriter,
        reader: StateReader,
        time_ms: Callable[[], int],
        entropy: Callable[[int], bytes],
    ) -> None:
        """Create the service. `time_ms` returns the time against which tokens expire."""
        self._reader = reader
        self._time_ms = time_ms
        self._revocations = RevocationGuard(reader, self._look_up_actor, time_ms)
        self._deny_mistakes: tuple[int | None, tuple[str, ...]] = (None, ())  # By `_version`.
        self.policies = Policies(writer, reader)
        self.put_policy = self.policies.put
        self.get_policy = self.policies.get
        self.list_policies = self.policies.list
        self.delete_policy = self.policies.delete
        self.roles = Roles(writer, reader)
        self.tokens = Tokens(writer, reader, entropy)
        self.put_token = self.tokens.put
        self.get_token = self.tokens.get
        self.list_tokens = self.tokens.list
        self.delete_token = self.tokens.delete

    @property
    def _version(self) -> int:
        """A number that changes whenever a policy, role or token changes on this node."""
        return self._reader.fingerprint("acl")

    def bootstrap(self, *, actor: Actor = OPERATOR) -> TokenWritten:
        """Create the first token, with a policy that allows everything.

        This works only once, and waits at most 5 s for a quorum.

        Args:
            actor: The caller, who must be the local operator of a node.

        Returns:
            The new token, including its text.

        Raises:
            Conflict: The cluster was already bootstrapped or has another administrator.
            Denied: The actor is not the operator.
            NotApplied: Nothing was written. It is safe to retry.
            OutcomeUnknown: The token may exist. Use `reset` to get a new one.
        """
        check_actor_type(actor)
        actor.check_operator("the first token can be created")
        try:
            return self.tokens._put_first(revoke=False, actor=actor)
        except CommandRejected as error:
            if error.reason == "conflict":
                error.hint = (
                    "as root or the server's user on a node, run heroctl acl token put -f FILE to "
                    "create another token, or heroctl acl reset to revoke all tokens and start over"
                )
            raise

    def reset(self, *, actor: Actor = OPERATOR) -> TokenWritten:
        """Revoke every token and create a new first token. Policies and roles are kept.

        Use this when all tokens are lost or one has leaked. It waits at most 5 s for a quorum.
        At the row limit it takes several writes, so after an error some tokens may be revoked.

        Args:
            actor: The caller, who must be the local operator of a node.

        Returns:
            The new token, including its text.

        Raises:
            Denied: The actor is not the operator.
            NotApplied: Nothing was written. It is safe to retry.
            OutcomeUnknown: The reset may have happened. It is safe to retry.
        """
        check_actor_type(actor)
        actor.check_operator("all tokens can be revoked")
        try:
            return self.tokens._put_first(revoke=True, actor=actor)
        except TooLarge as error:
            if written := reset_at_row_limit(self.tokens, self._reader._replicator, actor):
                return written
            error.hint = (
                "no token was revoked; delete data until two rows are free and try again, or "
                f"replace each leaked or lost secret: {format_replace_command('NAME')}"
            )
            raise

    def authenticate(self, text: str, *, source: str = "") -> Actor:
        """Return the actor that a token identifies.

        A valid token is accepted immediately, so reads work without a quorum. Before it rejects a
        token, the node catches up for at most 5 s, because it may not have applied the token's
        creation yet.

        Each write with the actor checks its token and policies again. Authenticate every request
        anyway, because not every read does. A copy from `dataclasses.replace` is not checked again.

        Args:
            text: The text of the token.
            source: The caller's address, for the audit log.

        Raises:
            Denied: The token is invalid or has expired.
            NotApplied: The node could not catch up, because there is no leader or no quorum.
        """
        text = hide(text) if isinstance(text, str) else text
        try:
            credential = _parse_token(text, source)
            actor = self._look_up_actor(credential)
        except (CommandRejected, NoLeader):
            self._reader.wait_for_barrier("linearizable")
            credential = _parse_token(text, source)
            actor = self._look_up_actor(credential)
        return attach_credential(actor, credential)

    def _catch_up(self) -> Future[int]:
        """Start a read barrier, so that this node knows every token created so far.

        Until the barrier completes, `_recognise` may reject a token that is in fact valid. The
        future fails with NotApplied if there is no leader or no quorum.
        """
        return self._reader.catch_up()

    def _recognise(self, text: str, *, source: str = "") -> Actor:
        """Return the actor that a token identifies, using only local state. Never blocks.

        `source` is the caller's address, for the audit log.

        Raises:
            Denied: The token is invalid or has expired. This is authoritative only after
                `_catch_up`. The message never says which part of the text was wrong.
            NoLeader: This node has yet to receive or load the cluster's state.
        """
        return self._look_up_actor(_parse_token(text, source))

    def _look_up_actor(self, credential: Credential) -> Actor:
        """Return the actor of a credential from the local state, or raise Denied or NoLeader."""
        source = credential.source
        if credential.accessor is None:
            if (anonymous := self._find_anonymous(source)) is None:
                raise CommandRejected("denied", "no token was given")
            return anonymous
        fields = self._require_acl_row(TOKEN_PREFIX + credential.accessor)
        if not hmac.compare_digest(credential.secret_hash, fields["secret_hash"].hex()):
            raise _build_invalid_token_error()
        expires_ms = fields["expires_ms"]
        if expires_ms is not None and self._time_ms() >= expires_ms:
            raise build_token_expired_error(fields["name"], expires_ms)
        policies = tuple(self._collect_token_policies(fields))
        roles = tuple(fields.get("roles", ()))
        return Actor(fields["name"], policies, source=source, expires_ms=expires_ms, roles=roles)

    def anonymous(self, *, source: str = "") -> Actor | None:
        """Return the actor for callers without a token. Never blocks.

        Args:
            source: The caller's address, for the audit log.

        Returns:
            The actor, or None if there is no policy called `anonymous`.

        Raises:
            NoLeader: This node has yet to receive or load the cluster's state.
        """
        actor = self._find_anonymous(source)
        return None if actor is None else attach_credential(actor, Credential(source))

    def _find_anonymous(self, source: str) -> Actor | None:
        if self._find_acl_row(POLICY_PREFIX + ANONYMOUS) is None:
            return None
        return Actor(ANONYMOUS, (self._read_policy(ANONYMOUS),), source=source, roles=())

    def warnings(self) -> tuple[str, ...]:
        """Return a warning for each risky permission of callers without a token. Never blocks."""
        fields = self._reader.find("acl", POLICY_PREFIX + ANONYMOUS, LOCAL)
        if fields is None:
            return ()
        return tuple(list_anonymous_risks(self.policies._build_value(ANONYMOUS, fields)))

    @document_read
    def can(
        self,
        token: str,
        action: str,
        resource: str,
        name: str,
        *,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> Decision:
        """Check whether a token may perform an action.

        Args:
            token: The name of the token, or `anonymous` for callers without one.
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller, who must be allowed to read the token.

        Returns:
            The decision, with the rule that determined it.
        """
        _validate_permission_query(action, resource, name)
        if token == ANONYMOUS:
            policy = self.get_policy(ANONYMOUS, consistency=consistency, actor=actor)
            return self._decide(Actor(ANONYMOUS, (policy,)), action, resource, name)
        stored_token = self.get_token(token, consistency=consistency, actor=actor)
        if stored_token.expires_ms is not None and self._time_ms() >= stored_token.expires_ms:
            return Decision(allowed=False, expired=True)
        return _redact_decision(self._evaluate_grants(stored_token, action, resource, name), actor)

    @document_read
    def who(
        self,
        action: str,
        resource: str,
        name: str,
        *,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> dict[str, Decision]:
        """Find the tokens that may perform an action.

        Args:
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller. Only tokens that it may read are included.

        Returns:
            The decision, with the allowing rule, by token name. It includes `anonymous` if callers
            without a token are allowed.
        """
        _validate_permission_query(action, resource, name)
        check_actor_type(actor)
        if not actor.operator and not actor.may_some("read", "acl"):
            raise actor.build_denial("read acl")
        decisions = {}
        by_grants: dict[object, Decision] = {}  # Thousands of tokens usually share a few grants.
        now_ms = self._time_ms()
        could_allow = self._build_grant_filter(action, resource, name)
        for token in self.tokens.page(fits=could_allow, consistency=consistency, actor=actor):
            is_expired = token.expires_ms is not None and now_ms >= token.expires_ms
            if is_expired or not actor.may("read", "acl", token.name):
                continue
            grants = token.policies, token.roles
            if grants not in by_grants:
                try:
                    by_grants[grants] = self._evaluate_grants(token, action, resource, name)
                except CommandRejected:  # It has too many rules, or was just deleted.
                    by_grants[grants] = Decision(allowed=False)
            decisions[token.name] = by_grants[grants]
        if (anonymous_actor := self.anonymous()) is not None and actor.may(
            "read", "acl", ANONYMOUS
        ):
            decisions[ANONYMOUS] = self._decide(anonymous_actor, action, resource, name)
        return {
            token: _redact_decision(decision, actor)
            for token, decision in decisions.items()
            if decision.allowed
        }

    def _build_grant_filter(
        self, action: str, resource: str, name: str
    ) -> Callable[[Fields], bool]:
        """Return a predicate that is false for a token's row if none of its rules could allow this.

        It reads each policy and role once, and compiles no pattern.
        """
        is_secret_read = (action, resource) == ("read", "secret")

        @cache
        def is_relevant_policy(policy: str) -> bool:
            fields = self._find_acl_row(POLICY_PREFIX + policy)
            return any(
                (
                    rule.covers_action(action, resource)
                    and name.startswith(find_literal_prefix(rule.name))
                )
                or (is_secret_read and rule.covers_action("run", "node"))
                for rule in parse_stored_rules(fields["rules"] if fields else ())
            )

        @cache
        def is_relevant_role(role: str) -> bool:
            fields = self._find_acl_row(ROLE_PREFIX + role)
            return fields is not None and any(map(is_relevant_policy, fields["policies"]))

        return lambda token: (
            any(map(is_relevant_policy, token["policies"]))
            or any(map(is_relevant_role, token.get("roles", ())))
        )

    def _list_deny_mistakes(self) -> tuple[str, ...]:
        """Describe the stored deny rules that probably protect nothing. Never blocks."""
        version = self._version
        if self._deny_mistakes[0] != version:
            rows = self._reader._replicator.machine.copy_rows("acl")
            policies = {
                key.removeprefix(POLICY_PREFIX): unpack(row)["rules"]
                for key, row in rows.items()
                if key.startswith(POLICY_PREFIX) and b"deny" in row
            }
            mistakes = tuple(
                f"{warning}: heroctl acl policy edit {quote_last_argument(name)}"
                for name in sorted(policies)
                for warning in list_pattern_warnings(name, policies[name])
            )
            self._deny_mistakes = version, mistakes
        return self._deny_mistakes[1]

    def _list_distinct_actors(self) -> list[Actor]:
        """Return one actor for each combination of grants that a token has in the local state."""
        tokens = self.tokens._list_local_rows()
        actors = []
        for token in {(token.policies, token.roles): token for token in tokens}.values():
            grants = {"policies": token.policies, "roles": token.roles}
            # A token with too many rules, or one that was just deleted, may do nothing. Neither may
            # any token on a node that is missing its state.
            with suppress(CommandRejected, NoLeader):
                actors.append(Actor(token.name, tuple(self._collect_token_policies(grants))))
        return actors

    def _evaluate_grants(self, token: Token, action: str, resource: str, name: str) -> Decision:
        """Evaluate the policies and roles of a token, whether or not it has expired."""
        by_role = {role: self._read_role(role)["policies"] for role in token.roles}
        policies = self._collect_token_policies({"policies": token.policies, "roles": token.roles})
        decision = self._decide(Actor(token.name, tuple(policies)), action, resource, name)
        if decision.policy is None or decision.policy in token.policies:
            return decision
        return replace(decision, role=next(r for r in by_role if decision.policy in by_role[r]))

    def _decide(self, holder: Actor, action: str, resource: str, name: str) -> Decision:
        """Evaluate the policies of `holder`, including the secrets that `run` lets it read."""
        decision = holder.decide(action, resource, name)
        is_undecided_secret = decision.policy is None and (action, resource) == ("read", "secret")
        if not is_undecided_secret or not holder.may_some("run", "node"):
            return decision
        from .allocations import find_machine_using_secret  # This import is slow.

        fields = self._reader.find("secrets", name, "stale")
        view = self._reader.view("stale")
        machine = fields and find_machine_using_secret(holder, view, name, fields, fields)
        return holder.decide("run", "node", machine) if machine else decision

    def _collect_token_policies(self, fields: Fields) -> list[Policy]:
        """Return the policies of a token, including those of its roles, without duplicates."""
        names = dict.fromkeys(fields["policies"])
        for role in fields.get("roles", ()):
            names |= dict.fromkeys(self._read_role(role)["policies"])
        policies: list[Policy] = []
        rules_left = limits.TOKEN_RULES
        for name in names:
            policies.append(self._read_policy(name))
            rules_left -= len(policies[-1].rules)
            if (
                rules_left < 0
            ):  # The limit exists because every rule is compiled for each new caller.
                raise CommandRejected(
                    "denied", f"the policies of the token have more than {limits.TOKEN_RULES} rules"
                )
        return policies

    def _read_role(self, name: str) -> Fields:
        return self._require_acl_row(ROLE_PREFIX + name)

    def _read_policy(self, name: str) -> Policy:
        return self.policies._build_value(name, self._require_acl_row(POLICY_PREFIX + name))

    def _require_acl_row(self, key: str) -> Fields:
        fields = self._find_acl_row(key)
        if fields is None:  # A policy or role may have just been deleted along with its token.
            raise _build_invalid_token_error()
        return fields

    def _find_acl_row(self, key: str) -> Fields | None:
        return self._reader.find("acl", key, "stale")


def _parse_token(text: str, source: str) -> Credential:
    if not isinstance(text, str):  # Keep the value out of the message.
        raise UsageError(f"the token is of type {type(text).__name__}, not str")
    match = TOKEN_PATTERN.fullmatch(text)
    if match is None:
        raise _build_invalid_token_error()
    secret_hash = sha256(base64.urlsafe_b64decode(match[2] + "=")).hexdigest()
    return Credential(source, match[1], secret_hash)


def _redact_decision(decision: Decision, actor: Actor) -> Decision:
    """Hide the policy of a decision if it is the content of a role that `actor` must not read."""
    if decision.role is not None and actor._is_read_denied("acl", decision.role):
        return replace(decision, policy=HIDDEN)
    return decision


def _validate_permission_query(action: object, resource: object, name: object) -> None:
    for argument, value in (("action", action), ("resource", resource), ("name", name)):
        check_type(argument, value, str)
    for word, allowed in ((action, ACTIONS), (resource, RESOURCES)):
        if word not in allowed:
            raise invalid_input(
                f"{as_text(word)[:40]!r} is not one of {', '.join(sorted(allowed))}"
            )


def _build_invalid_token_error() -> CommandRejected:
    return CommandRejected(
        "denied",
        "the token is not valid",
        hint="check HEROCTL_TOKEN or HEROCTL_TOKEN_FILE, or ask an operator for a new token",
    )
