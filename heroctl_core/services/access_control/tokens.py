"""Tokens, which authenticate callers over TCP.

A token's text has the form heroctl_ACCESSOR_SECRET. It is shown once, and only the SHA-256 of the
secret is stored. The accessor is derived from the token's name, so each name has one token, and two
writers that create it concurrently conflict.
"""

from __future__ import annotations

import base64
import builtins
import dataclasses
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from itertools import islice, zip_longest
from operator import itemgetter
from typing import Any, Final

from ... import limits
from ...base.codec import unpack
from ...base.formatting import shell_quote
from ...base.hidden_values import HiddenText
from ...base.threads.cancellation import iter_cancellable
from ...errors import CommandRejected
from ...state.acl import BOOTSTRAP
from ...state.acl_commands import Bootstrap, DeleteToken, PutToken
from ...state.commands import Command
from ...state.permissions import POLICY_PREFIX, ROLE_PREFIX, TOKEN_PREFIX
from ...state.table_view import Part
from ...state.view import View
from ...values.permissions import Token, TokenWritten
from ...values.value import build_row_value
from ..reads import (
    LOCAL,
    Fields,
    StateReader,
    StoredRow,
)
from ..values import check_name, check_new_name, validate_expected_revision
from ..writes import CommandWriter, document_write, unwrap_outcome
from .authorization import LEADER, OPERATOR, Actor
from .policies import AclResource, validate_name_list
from .token_expiry import is_long_lived

SECRET_BYTES: Final = 32
_DELETE_BATCH_SIZE: Final = 500  # Batching keeps the number of log entries low.
_NO_ROWS: Final[Part] = {}


class Tokens(AclResource[Token], kind="token"):
    """Access tokens. Thread-safe.

    A deleted token stops working on each node as soon as that node applies the deletion.
    """

    _keyed_by_name = False
    _deletion = DeleteToken
    _value = Token

    def __init__(
        self, writer: CommandWriter, reader: StateReader, entropy: Callable[[int], bytes]
    ) -> None:
        super().__init__(writer, reader)
        self._entropy = entropy
        # The table's fingerprint, a copy of its dicts, and the (name, key) of each token in order.
        self._by_name: tuple[int | None, builtins.list[Part], builtins.list[tuple[str, str]]]
        self._by_name = (None, [], [])

    def put_command(
        self,
        name: str,
        policies: Iterable[str] = (),
        *,
        roles: Iterable[str] = (),
        expires_ms: int | None = None,
        expect: int | None = None,
    ) -> tuple[Command, str | None]:
        """Build the command that creates or updates a token, for use with `submit`.

        The command conflicts if another caller writes the token after this call.

        Args:
            name: The name of the token.
            policies: The names of the token's policies.
            roles: The names of the token's roles.
            expires_ms: The expiry time in Unix milliseconds, or None for no expiry.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command, and the text of a new token or None for an existing one. The text works
            only after the command has been applied.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name("token", name)
        validate_expected_revision(expect)
        old = self._reader.find("acl", TOKEN_PREFIX + derive_accessor(name), LOCAL)
        command, text = self._build_put_command(name, policies, roles, expires_ms, expect, old)
        return command, text and str(text)

    @document_write
    def put(
        self,
        name: str,
        policies: Iterable[str] = (),
        *,
        roles: Iterable[str] = (),
        expires_ms: int | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> TokenWritten:
        """Create a token, or replace the policies, roles and expiry of an existing one.

        Args:
            name: The name of the token.
            policies: The names of the token's policies.
            roles: The names of the token's roles.
            expires_ms: The expiry time in Unix milliseconds, or None for no expiry.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision and the accessor and, only for a new token, its text.

        Raises:
            Conflict: The token was written concurrently, or an earlier attempt created it and its
                text is lost.
        """
        return self._put(name, policies, roles, expires_ms, expect, request_id, actor)

    @document_write
    def replace(
        self,
        name: str,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> TokenWritten:
        """Revoke a token's secret and create a new one. Its policies, roles and expiry stay.

        Args:
            name: The name of the token.
            expect: The revision that the row must have, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision, the accessor and the new text.

        Raises:
            NotFound: The token does not exist.
            Conflict: The token was written concurrently, or an earlier attempt replaced the secret
                and its text is lost.
        """
        self._authorize_and_validate_write("write", name, expect, actor)
        old = self.get(name)
        expect = old.revision if expect is None else expect
        return self._put(
            name, old.policies, old.roles, old.expires_ms, expect, request_id, actor, replace=True
        )

    def _put(
        self,
        name: str,
        policies: Iterable[str],
        roles: Iterable[str],
        expires_ms: int | None,
        expect: int | None,
        request_id: bytes | str | None,
        actor: Actor,
        *,
        replace: bool = False,
        is_duration: bool = False,
    ) -> TokenWritten:
        """Write a token. With `replace`, an existing one gets a new secret in the same write.

        `is_duration` means that this node has computed `expires_ms` from the present time.
        """
        self._authorize_and_validate_write("write", name, expect, actor)
        old = self._reader.find("acl", TOKEN_PREFIX + derive_accessor(name), "linearizable")
        if is_duration and expires_ms and old and self._writer.has_outcome(request_id, actor):
            first_ms = old["expires_ms"] or 0
            if abs(expires_ms - first_ms) <= limits.REQUEST_AGE_MS:
                expires_ms = first_ms  # A retry would otherwise look like a different write.
        command, text = self._build_put_command(name, policies, roles, expires_ms, expect, old)
        if replace:
            secret_hash, text = self._generate_secret(command.accessor)
            command = dataclasses.replace(command, secret_hash=secret_hash)
        with self._use_name_in_errors(name):
            result = self._write(command, actor, request_id)
        is_retry = old is not None and old["created_revision"] == result.revision
        if is_retry or (text is not None and not self._has_secret_hash(name, command.secret_hash)):
            # A retry gets the outcome of the first attempt, which used a different secret.
            raise CommandRejected(
                "conflict",
                f"token {name} was {'replaced' if replace else 'created'} by an earlier attempt, "
                "and its secret cannot be shown again",
                hint=f"get a new one: {format_replace_command(name)}",
            )
        return TokenWritten(result.revision, command.accessor, text and str(text))

    def _build_put_command(
        self,
        name: str,
        policies: Iterable[str],
        roles: Iterable[str],
        expires_ms: int | None,
        expect: int | None,
        stored_token: Fields | None,
    ) -> tuple[PutToken, str | None]:
        """Return the command that writes a token, and the token's text if it is new.

        `stored_token` is the decoded row of the existing token, or None to create one.
        """
        grants = (
            validate_name_list(f"policies of token {name}", policies),
            validate_name_list(f"roles of token {name}", roles),
        )
        stored = stored_token or {}
        # A token that is already over the limit must still get a new secret after a leak.
        if [*map(set, grants)] != [set(stored.get(key, ())) for key in ("policies", "roles")]:
            self._check_rule_limit(name, *grants)
        accessor = derive_accessor(name)
        text = None
        if stored_token is None:
            check_new_name("token", name)
            secret_hash, text = self._generate_secret(accessor)
        else:
            secret_hash = stored_token["secret_hash"]
        if expect is None:
            expect = stored_token["revision"] if stored_token else 0
        return PutToken(accessor, name, secret_hash, grants[0], expires_ms, expect, grants[1]), text

    def _check_rule_limit(self, name: str, policies: Iterable[str], roles: Iterable[str]) -> None:
        """Raise TooLarge for grants with which the token could not authenticate."""

        def read_list(key: str, field: str) -> builtins.list[Any]:
            fields = self._reader.find("acl", key, LOCAL)
            return fields[field] if fields else []  # The state machine reports a missing row.

        by_role = (read_list(ROLE_PREFIX + role, "policies") for role in set(roles))
        names = set(policies).union(*by_role)
        count = sum(len(read_list(POLICY_PREFIX + policy, "rules")) for policy in names)
        if count > limits.TOKEN_RULES:
            raise CommandRejected(
                "too_large",
                f"the policies of token {name} have {count} rules, and the limit is "
                f"{limits.TOKEN_RULES}",
                hint="give it fewer policies, or replace several rules with one pattern",
            )

    def _put_first(self, *, revoke: bool, actor: Actor) -> TokenWritten:
        """Create the bootstrap token, with a policy that allows everything.

        With `revoke`, revoke all other tokens.

        Raises:
            Conflict: `revoke` is false and another call came first, even a concurrent one.
        """
        accessor = derive_accessor(BOOTSTRAP)
        secret_hash, text = self._generate_secret(accessor)
        result = self._write(Bootstrap(accessor, secret_hash, revoke), actor, None)
        return TokenWritten(result.revision, accessor, str(text))

    def _is_long_lived(self, token: Token) -> bool:
        """Check whether a token deserves a warning before it expires, by the local state."""
        fields = self._reader.find("acl", TOKEN_PREFIX + token.accessor, LOCAL)
        return fields is not None and fields["expires_ms"] is not None and is_long_lived(fields)

    def _delete_expired(self, is_due: Callable[[Fields], bool]) -> None:
        """Delete the tokens that have an expiry time and whose row satisfies `is_due`.

        A token that changes concurrently is kept.
        """
        deletions = []
        for key, row in self._reader.select("acl", LOCAL, TOKEN_PREFIX):
            fields = unpack(row)
            if fields["expires_ms"] is not None and is_due(fields):
                deletions.append(DeleteToken(key.removeprefix(TOKEN_PREFIX), fields["revision"]))
        self._submit_deletions(deletions, LEADER)

    def _delete_all_except(self, accessor: str | None, actor: Actor) -> bool:
        """Delete every token but the one with `accessor`, and return whether there were any."""
        rows = self._reader.view("linearizable").items("acl", TOKEN_PREFIX)
        accessors = (key.removeprefix(TOKEN_PREFIX) for key, _ in rows)
        others = [other for other in accessors if other != accessor]
        self._submit_deletions(map(DeleteToken, others), actor)
        return bool(others)

    def _submit_deletions(self, deletions: Iterable[DeleteToken], actor: Actor) -> None:
        """Delete tokens in batches, skipping those that have changed or are already gone."""
        remaining = iter(deletions)
        while batch := list(islice(remaining, _DELETE_BATCH_SIZE)):
            for future in [self._writer.submit(command, actor) for command in batch]:
                try:
                    unwrap_outcome(future.result())
                except CommandRejected as error:
                    if error.reason not in ("conflict", "not_found"):
                        raise

    def _iter_range(
        self, view: View, prefix: str, after: str | None, before: str | None
    ) -> Iterator[StoredRow]:
        index = self._get_token_name_index(view)
        start = bisect_left(index, prefix, key=itemgetter(0))
        if after is not None:
            start = max(start, bisect_right(index, after, key=itemgetter(0)))
        end = bisect_right(index, prefix, key=lambda entry: entry[0][: len(prefix)])
        if before is not None:
            end = min(end, bisect_left(index, before, key=itemgetter(0)))
        for position in range(start, end)[:: 1 if before is None else -1]:
            name, key = index[position]
            if (row := view.get("acl", key)) is not None:
                yield name, row

    def _get_token_name_index(self, view: View) -> builtins.list[tuple[str, str]]:
        """Return the (name, row key) of every token, sorted by name.

        Token rows are stored by accessor (public id), so this index is cached, and only the rows
        that differ from the cached ones are decoded.
        """
        fingerprint, old_parts, index = self._by_name
        if fingerprint != view.fingerprint("acl"):
            parts = []
            outdated: set[str] = set()
            added: builtins.list[tuple[str, str]] = []
            pairs = zip_longest(old_parts, view.tables["acl"].parts, fillvalue=_NO_ROWS)
            for old, new in iter_cancellable(pairs):
                if old == new:
                    parts.append(old)
                    continue
                parts.append(new.copy())  # The table changes its dicts once the view is gone.
                outdated.update(key for key, _ in old.items() - new.items())
                added += (
                    (self._get_row_name(key, row), key)
                    for key, row in new.items() - old.items()
                    if key.startswith(TOKEN_PREFIX)
                )
            index = sorted([entry for entry in index if entry[1] not in outdated] + added)
            self._by_name = view.fingerprint("acl"), parts, index
        return index

    def _to_row_id(self, name: str) -> str:
        return derive_accessor(name)

    def _get_row_name(self, key: str, row: bytes) -> str:
        return str(unpack(row)["name"])

    def _build_value(self, name: str, fields: Fields) -> Token:
        grants = {kind: tuple(fields.get(kind, ())) for kind in ("policies", "roles")}
        return build_row_value(Token, {**fields, **grants, "accessor": derive_accessor(name)})

    def _generate_secret(self, accessor: str) -> tuple[bytes, str]:
        secret = self._entropy(SECRET_BYTES)
        return sha256(secret).digest(), HiddenText(format_token(accessor, secret))

    def _has_secret_hash(self, name: str, secret_hash: bytes) -> bool:
        fields = self._reader.find("acl", TOKEN_PREFIX + derive_accessor(name), LOCAL)
        return fields is not None and fields["secret_hash"] == secret_hash


def derive_accessor(name: str) -> str:
    """Derive a token's accessor (its public id of 16 hex digits) from its name."""
    return sha256(b"heroctl token " + name.encode()).hexdigest()[:16]


def format_replace_command(name: str) -> str:
    """Format the command that replaces a token's secret."""
    if name.startswith("-"):
        return f"heroctl acl token put --replace -- {shell_quote(name)}"
    return f"heroctl acl token put {shell_quote(name)} --replace"


def format_delete_command(name: str) -> str:
    """Format the command that deletes a token."""
    if name.startswith("-"):
        return f"heroctl acl token delete --yes -- {shell_quote(name)}"
    return f"heroctl acl token delete {shell_quote(name)} --yes"


def format_token(accessor: str, secret: bytes) -> str:
    """Format the text that a user stores and sends as the bearer token."""
    return f"heroctl_{accessor}_{base64.urlsafe_b64encode(secret).decode().rstrip('=')}"
