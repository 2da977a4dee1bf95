# Made by scripts/generate from aio/acl.py
"""The client's access control services: policies, roles and tokens."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from ...base.quoting import as_text
from ...base.recorded_phrases import TOKEN_EXPIRED
from ...services.values import check_name, validate_expected_revision
from ...values.permissions import Decision, Policy, Role, Rule, Token, TokenWritten
from ...values.rows import Written
from ..documents import to_plain_json
from ..wire import build_path
from .client import Client
from .resources import Consistency, RemoteResource, RemoteService


class Policies(RemoteResource[Policy]):
    """Access policies. One that a role or token uses cannot be deleted."""

    _noun = "policy"
    _place = "acl/policies"
    _value = Policy

    def put(
        self,
        name: str,
        rules: Iterable[Rule | Mapping[str, Any]],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Create or replace a policy. A deny pattern such as `pay-*,hr-*` raises Invalid.

        Args:
            name: The name of the policy.
            rules: The rules, as `Rule` objects or mappings. `effect` defaults to "allow".
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        items = iterable_to_list(rules)
        if isinstance(items, list):
            items = [rule.to_json() if isinstance(rule, Rule) else rule for rule in items]
        document = {"rules": to_plain_json(f"rules of policy {as_text(name)}", items)}
        return self._write(self._build_put(name, document, expect), request_id)


class Roles(RemoteResource[Role]):
    """Roles, which group policies. One that a token uses cannot be deleted."""

    _noun = "role"
    _place = "acl/roles"
    _value = Role

    def put(
        self,
        name: str,
        policies: Iterable[str],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Create or replace a role.

        Args:
            name: The name of the role.
            policies: The names of its policies, which must all exist.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        document = {
            "policies": to_plain_json(
                f"policies of role {as_text(name)}", iterable_to_list(policies)
            )
        }
        return self._write(self._build_put(name, document, expect), request_id)


class Tokens(RemoteResource[Token]):
    """Access tokens: put, get, list, replace and delete them."""

    _noun = "token"
    _place = "acl/tokens"
    _value = Token

    def put(
        self,
        name: str,
        policies: Iterable[str] = (),
        *,
        roles: Iterable[str] = (),
        expires_ms: int | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> TokenWritten:
        """Create a token, or replace the policies, roles and expiry of an existing one.

        The request is sent only once. If the response is lost, the token may exist, but its text
        cannot be recovered.

        Args:
            name: The name of the token.
            policies: The names of the token's policies.
            roles: The names of the token's roles.
            expires_ms: The expiry time in Unix milliseconds, or None for no expiry.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision and the accessor and, only for a new token, its text.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The request had no effect. It is safe to retry.
            OutcomeUnknown: The request may have been applied.
            Unreachable: No node responded.
        """
        document = {
            "policies": to_plain_json(
                f"policies of token {as_text(name)}", iterable_to_list(policies)
            ),
            "roles": to_plain_json(f"roles of token {as_text(name)}", iterable_to_list(roles)),
            "expires": expires_ms,
        }
        body = self._send(self._build_put(name, document, expect), request_id)
        return TokenWritten(body["revision"], body["accessor"], body.get("token"))

    def replace(
        self, name: str, *, expect: int | None = None, request_id: bytes | str | None = None
    ) -> TokenWritten:
        """Revoke a token's secret and create a new one. Its policies, roles and expiry stay.

        The request is sent only once. If the response is lost, the old secret may be revoked, and
        the new one cannot be recovered.

        Args:
            name: The name of the token.
            expect: The revision that the row must have, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision, the accessor and the new text.

        Raises:
            CommandRejected: The request was refused, as Conflict, Denied, Invalid or NotFound.
            NotApplied: The request had no effect. It is safe to retry.
            OutcomeUnknown: The request may have been applied.
            Unreachable: No node responded.
        """
        validate_expected_revision(expect)
        path = build_path("token-replace", check_name(self._noun, name))
        body = self._send_request("POST", path, body={}, expect=expect, request_id=request_id)
        return TokenWritten(body["revision"], body["accessor"], body["token"])


class Acl(RemoteService):
    """Access control: policies, roles, tokens and permission queries."""

    def __init__(self, client: Client) -> None:
        super().__init__(client)
        self.policies = Policies(client)
        self.put_policy = self.policies.put
        self.get_policy = self.policies.get
        self.list_policies = self.policies.list
        self.delete_policy = self.policies.delete
        self.roles = Roles(client)
        self.tokens = Tokens(client)
        self.put_token = self.tokens.put
        self.get_token = self.tokens.get
        self.list_tokens = self.tokens.list
        self.delete_token = self.tokens.delete

    def can(
        self,
        token: str,
        action: str,
        resource: str,
        name: str,
        *,
        consistency: Consistency = "linearizable",
    ) -> Decision:
        """Check whether a token may perform an action. The caller must be allowed to read it.

        Args:
            token: The name of the token, or `anonymous` for callers without one.
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.
            consistency: "linearizable", or "stale" to read the node's local state.

        Returns:
            The decision, with the rule that determined it.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        question = {"token": token, "action": action, "resource": resource, "name": name}
        return _parse_decision(self._fetch_body("/v1/acl/can", **question, consistency=consistency))

    def who(
        self, action: str, resource: str, name: str, *, consistency: Consistency = "linearizable"
    ) -> dict[str, Decision]:
        """Find the tokens that may perform an action, among those that the caller may read.

        Args:
            action: The action, such as "read" or "write".
            resource: The resource type, such as "job".
            name: The name of the resource.
            consistency: "linearizable", or "stale" to read the node's local state.

        Returns:
            The decision, with the allowing rule, by token name. It includes `anonymous` if callers
            without a token are allowed.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        question = {"action": action, "resource": resource, "name": name}
        body = self._fetch_body("/v1/acl/who", **question, consistency=consistency)
        return {item["token"]: _parse_decision(item) for item in body["items"]}


def _parse_decision(body: Mapping[str, Any]) -> Decision:
    fields = {key: value for key, value in body.items() if key not in ("token", "why")}
    return Decision(**fields, expired=body["why"] == TOKEN_EXPIRED)


def iterable_to_list(given: object) -> object:
    """Convert an iterable to a list. Return anything else unchanged, for validation to reject."""
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        return given
    return list(given)
