"""Who somebody is, and what they may do: policies, roles and tokens put together."""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from typing import Final

from ... import limits
from ...base.quoting import as_text
from ...errors import CommandRejected, UsageError
from ...state.permissions import ACTIONS, POLICY_PREFIX, RESOURCES, ROLE_PREFIX, TOKEN_PREFIX
from ...values.permissions import Decision, Policy, Token, TokenWritten
from ..reads import Consistency, Fields, Reader, check_type, reading
from ..values import invalid
from ..writes import Writer
from .authorization import OPERATOR, Actor, check_actor, exposures, token_expired
from .policies import Policies, Roles
from .tokens import Tokens

ANONYMOUS: Final = "anonymous"  # callers without a token have this policy, if it exists
_TEXT: Final = re.compile(r"heroctl_([a-z0-9]{1,64})_([A-Za-z0-9_-]{43})")


class Acl:
    """Policies, roles and tokens; tells who an actor is. Any thread.

    `put_policy`, `get_token` and their like are the calls of `policies` and `tokens`."""

    def __init__(
        self,
        writer: Writer,
        reader: Reader,
        time_ms: Callable[[], int],
        entropy: Callable[[int], bytes],
    ) -> None:
        """`time_ms` returns the time by which tokens expire."""
        self._reader = reader
        self.time_ms = time_ms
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
    def version(self) -> int:
        """Another number once a policy, a role or a token has changed here; at once."""
        return self._reader.fingerprint("acl")

    def bootstrap(self, *, actor: Actor = OPERATOR) -> TokenWritten:
        """Makes the first token, once, with a policy that allows everything. Waits at most 5 s for
        a quorum. CommandRejected conflict the second time, and in a cluster that has an
        administrator by other ways; denied for everybody but the operator of a node's machine.
        NotApplied: repeat it; OutcomeUnknown: the token may exist, and `reset` makes another."""
        check_actor(actor)
        actor.check_operator("the first token is made")
        try:
            return self.tokens.put_first(revoke=False, actor=actor)
        except CommandRejected as error:
            if error.reason == "conflict":
                error.hint = (
                    "as root or the server's user on a node: heroctl acl token put -f FILE makes "
                    "another one, heroctl acl reset revokes all tokens and makes a new first one"
                )
            raise

    def reset(self, *, actor: Actor = OPERATOR) -> TokenWritten:
        """Revokes every token and makes a new first one: the way back when all are lost, or one is
        in wrong hands. Policies and roles stay. Waits at most 5 s for a quorum. CommandRejected
        denied for everybody but the operator of a node's machine; NotApplied or OutcomeUnknown:
        repeat it."""
        check_actor(actor)
        actor.check_operator("all tokens are revoked")
        return self.tokens.put_first(revoke=True, actor=actor)

    def authenticate(self, text: str, *, source: str = "") -> Actor:
        """The actor of a token's text; CommandRejected denied for one that opens nothing.

        A yes comes at once and needs no quorum, so that reads work without one. A no does: what
        made the token may not be applied here yet, so this node makes sure, for at most 5 s, and
        raises ReadOnly or NoLeader when it cannot.
        """
        try:
            return self.recognise(text, source=source)
        except CommandRejected:
            self._reader.barrier("linearizable")
            return self.recognise(text, source=source)

    def catch_up(self) -> Future[int]:
        """Done when a denial by this node's rows counts: they show what the cluster had when this
        was called. Fails as Replicator.read_barrier says."""
        return self._reader.catch_up()

    def recognise(self, text: str, *, source: str = "") -> Actor:
        """The actor of a token's text by the rows that are here now; never waits. CommandRejected
        denied, which means little before `catch_up`; its message never says which part of a text
        was wrong.
        """
        if not isinstance(text, str):  # its value stays out of the message
            raise UsageError(f"text of the token is of type {type(text).__name__}, not str")
        match = _TEXT.fullmatch(text)
        fields = None if match is None else self._find(TOKEN_PREFIX + match[1])
        if match is None or fields is None:
            raise _not_valid()
        secret = base64.urlsafe_b64decode(match[2] + "=")
        if not hmac.compare_digest(sha256(secret).digest(), fields["secret_hash"]):
            raise _not_valid()
        expires_ms = fields["expires_ms"]
        if expires_ms is not None and self.time_ms() >= expires_ms:
            raise token_expired(fields["name"], expires_ms)
        held, roles = tuple(self._held(fields)), tuple(fields.get("roles", ()))
        return Actor(fields["name"], held, source=source, expires_ms=expires_ms, roles=roles)

    def anonymous(self, *, source: str = "") -> Actor | None:
        """The actor without a token, None when there is no policy `anonymous`; at once."""
        if self._find(POLICY_PREFIX + ANONYMOUS) is None:
            return None
        return Actor(ANONYMOUS, (self._policy(ANONYMOUS),), source=source, roles=())

    def warnings(self) -> tuple[str, ...]:
        """What everybody who reaches the API may do, and probably should not; at once."""
        anybody = self.anonymous()
        return () if anybody is None else tuple(exposures(anybody.policies[0]))

    @reading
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
        """What is decided when the token of that name asks, and by which rule; `anonymous` is who
        has none. For who may read the token."""
        _check_asked(action, resource, name)
        if token == ANONYMOUS:
            policy = self.get_policy(ANONYMOUS, consistency=consistency, actor=actor)
            return Actor(ANONYMOUS, (policy,)).decide(action, resource, name)
        held = self.get_token(token, consistency=consistency, actor=actor)
        return self._decided(held, action, resource, name)

    @reading
    def who(
        self,
        action: str,
        resource: str,
        name: str,
        *,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> dict[str, Decision]:
        """The tokens that may do it, by name, each with the rule that allows it; `anonymous` where
        everybody may. Only of tokens that the actor may read."""
        _check_asked(action, resource, name)
        check_actor(actor)
        if not actor.operator and not actor.may_some("read", "acl"):
            raise actor.denied("read acl")
        found = {}
        for held in self.list_tokens(consistency=consistency, actor=actor):
            if actor.may("read", "acl", held.name):
                # A token with too many rules, or one that was just deleted, may do nothing.
                with suppress(CommandRejected):
                    found[held.name] = self._decided(held, action, resource, name)
        if (anybody := self.anonymous()) is not None and actor.may("read", "acl", ANONYMOUS):
            found[ANONYMOUS] = anybody.decide(action, resource, name)
        return {token: decision for token, decision in found.items() if decision.allowed}

    def _decided(self, held: Token, action: str, resource: str, name: str) -> Decision:
        if held.expires_ms is not None and self.time_ms() >= held.expires_ms:
            return Decision(allowed=False, expired=True)
        by_role = {role: self._role(role)["policies"] for role in held.roles}
        everything = self._held({"policies": held.policies, "roles": held.roles})
        decided = Actor(held.name, tuple(everything)).decide(action, resource, name)
        if decided.policy is None or decided.policy in held.policies:
            return decided
        return replace(decided, role=next(r for r in by_role if decided.policy in by_role[r]))

    def _held(self, fields: Fields) -> list[Policy]:
        """The policies of a token's row, with those of its roles, once each."""
        names = dict.fromkeys(fields["policies"])
        for role in fields.get("roles", ()):
            names |= dict.fromkeys(self._role(role)["policies"])
        held: list[Policy] = []
        left = limits.TOKEN_RULES
        for name in names:
            held.append(self._policy(name))
            left -= len(held[-1].rules)
            if left < 0:  # all of them are made ready for each new caller
                raise CommandRejected(
                    "denied", f"the policies of the token have more than {limits.TOKEN_RULES} rules"
                )
        return held

    def _role(self, name: str) -> Fields:
        return self._row(ROLE_PREFIX + name)

    def _policy(self, name: str) -> Policy:
        return self.policies.of_row(name, self._row(POLICY_PREFIX + name))

    def _row(self, key: str) -> Fields:
        fields = self._find(key)
        if fields is None:  # deleted this very moment, with the token that used it
            raise _not_valid()
        return fields

    def _find(self, key: str) -> Fields | None:
        return self._reader.find("acl", key, "stale")


def _check_asked(action: object, resource: object, name: object) -> None:
    """UsageError or CommandRejected invalid for a question that has no answer."""
    for place, given in (("action", action), ("resource", resource), ("name", name)):
        check_type(place, given, str)
    for word, allowed in ((action, ACTIONS), (resource, RESOURCES)):
        if word not in allowed:
            raise invalid(f"{as_text(word)[:40]!r} is none of {', '.join(sorted(allowed))}")


def _not_valid() -> CommandRejected:
    return CommandRejected("denied", "the token is not valid")
