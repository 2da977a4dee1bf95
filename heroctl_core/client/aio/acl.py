"""Who may do what: policies, roles and tokens."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from ...base.quoting import as_text
from ...values.permissions import Decision, Policy, Role, Rule, Token, TokenWritten
from ...values.rows import Written
from ..cache_source import Copying
from ..documents import plain
from .resources import Consistency, Request, Resource


class Policies(Resource[Policy]):
    """Puts, gets, lists and deletes policies; one that a role or a token uses stays."""

    noun, place, value = "policy", "acl/policies", Policy

    async def put(
        self,
        name: str,
        rules: Iterable[Rule | Mapping[str, Any]],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes a policy; `effect` of a rule may be left out: allow."""
        given = listed(rules)
        if isinstance(given, list):
            given = [rule.to_json() if isinstance(rule, Rule) else rule for rule in given]
        document = {"rules": plain(f"rules of policy {as_text(name)}", given)}
        return await self._write(self._put(name, document, expect), request_id)


class Roles(Resource[Role]):
    """Puts, gets, lists and deletes roles; one that a token uses stays."""

    noun, place, value = "role", "acl/roles", Role

    async def put(
        self,
        name: str,
        policies: Iterable[str],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes a role; all its policies exist."""
        document = {"policies": plain(f"policies of role {as_text(name)}", listed(policies))}
        return await self._write(self._put(name, document, expect), request_id)


class Tokens(Resource[Token]):
    """Puts, gets, lists and deletes tokens."""

    noun, place, value = "token", "acl/tokens", Token

    async def put(
        self,
        name: str,
        policies: Iterable[str] = (),
        *,
        roles: Iterable[str] = (),
        expires_ms: int | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> TokenWritten:
        """Makes the token of that name, or changes what the one that exists may do, and how long.

        Only a new token has a text in the result. It is asked for once: when the answer is lost,
        the token is there and its text is not."""
        document = {
            "policies": plain(f"policies of token {as_text(name)}", listed(policies)),
            "roles": plain(f"roles of token {as_text(name)}", listed(roles)),
            "expires": expires_ms,
        }
        told = await self._send(self._put(name, document, expect), request_id)
        return TokenWritten(told["revision"], told["accessor"], told.get("token"))


class Acl:
    """Policies, roles and tokens; tells what a token may do."""

    def __init__(self, request: Request, copying: Copying) -> None:
        self._request = request
        self.policies = Policies(request, copying)
        self.put_policy = self.policies.put
        self.get_policy = self.policies.get
        self.list_policies = self.policies.list
        self.delete_policy = self.policies.delete
        self.roles = Roles(request, copying)
        self.tokens = Tokens(request, copying)
        self.put_token = self.tokens.put
        self.get_token = self.tokens.get
        self.list_tokens = self.tokens.list
        self.delete_token = self.tokens.delete

    async def can(
        self,
        token: str,
        action: str,
        resource: str,
        name: str,
        *,
        consistency: Consistency = "linearizable",
    ) -> Decision:
        """What is decided when the token of that name asks, and by which rule; `anonymous` is who
        has none. For who may read the token."""
        asked = {"token": token, "action": action, "resource": resource, "name": name}
        query = {**asked, "consistency": consistency}
        told = (await self._request("GET", "/v1/acl/can", query=query)).body
        expired = told["why"] == Decision(allowed=False, expired=True).why
        return Decision(**{k: v for k, v in told.items() if k != "why"}, expired=expired)


def listed(given: object) -> object:
    """A list of them; what is none is refused as it is."""
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        return given
    return list(given)
