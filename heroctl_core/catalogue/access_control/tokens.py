"""Tokens: who may call over TCP.

A token's text is heroctl_ACCESSOR_SECRET. It is shown once; only sha256 of the secret is kept. The
accessor follows from the token's name, so a name has one token, and two writers who make the same
one at the same time meet in a conflict.
"""

from __future__ import annotations

import base64
import builtins
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256
from itertools import islice
from operator import itemgetter
from typing import Final

from ...base.cancellation import while_awaited
from ...base.codec import unpack
from ...errors import CommandRejected
from ...state.acl import BOOTSTRAP
from ...state.acl_commands import Bootstrap, DeleteToken, PutToken
from ...state.commands import Command
from ...state.machine import View
from ...state.permissions import TOKEN_PREFIX
from ...values.permissions import Token as Token
from ...values.permissions import TokenWritten as TokenWritten
from ...values.value import value_of
from ..reads import Consistency, Fields, Reader, check_page, may_list, reading
from ..values import check_expect, check_name, check_new_name
from ..writes import Writer, writing, written
from .authorization import LEADER, OPERATOR, Actor
from .policies import Rights, names

SECRET_BYTES: Final = 32
_DELETED_AT_ONCE: Final = 500  # the log gets few entries of them


class Tokens(Rights[Token]):
    """Puts, gets, lists and deletes tokens: a deleted one opens nothing any more on a node that has
    applied that. Any thread."""

    noun, collection, prefix = "token", "tokens", TOKEN_PREFIX
    keyed_by_name = False
    deletion, value = DeleteToken, Token

    def __init__(self, writer: Writer, reader: Reader, entropy: Callable[[int], bytes]) -> None:
        super().__init__(writer, reader)
        self._entropy = entropy
        # The table's fingerprint, and the (name, key) of each token in order.
        self._by_name: tuple[int | None, builtins.list[tuple[str, str]]] = (None, [])

    def put_command(
        self,
        name: str,
        policies: Iterable[str] = (),
        *,
        roles: Iterable[str] = (),
        expires_ms: int | None = None,
        expect: int | None = None,
    ) -> tuple[Command, str | None]:
        """The validated command, for submit, and the text of a token that it makes, which opens
        nothing before. A conflict when somebody else writes the token after this look."""
        check_name("token", name)
        check_expect(expect)
        old = self._reader.find("acl", TOKEN_PREFIX + accessor_of(name), "stale")
        return self._command(name, policies, roles, expires_ms, expect, old)

    @writing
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
        """Makes the token of that name, or changes what the one that exists may do, and how long.

        Only a new token has a text in the result. A token that somebody else made or changed in
        between is a conflict.
        """
        self._check("write", name, expect, actor)
        old = self._reader.find("acl", TOKEN_PREFIX + accessor_of(name), "linearizable")
        command, text = self._command(name, policies, roles, expires_ms, expect, old)
        with self._named(name):
            written = self._write(command, actor, request_id)
        made_before = old is not None and old["created_revision"] == written.revision
        if made_before or (text is not None and not self._has(name, command.secret_hash)):
            # A retry gets the outcome of its first try, which had another secret.
            raise CommandRejected(
                "conflict",
                f"token {name} was made by an earlier try, its text is lost",
                hint="delete the token and make it again",
            )
        return TokenWritten(written.revision, command.accessor, text)

    def _command(
        self,
        name: str,
        policies: Iterable[str],
        roles: Iterable[str],
        expires_ms: int | None,
        expect: int | None,
        old: Fields | None,
    ) -> tuple[PutToken, str | None]:
        """The command that changes `old`, or makes a token with a new text."""
        held = names(f"policies of token {name}", policies), names(f"roles of token {name}", roles)
        accessor, text = accessor_of(name), None
        if old is None:
            check_new_name("token", name)
            secret_hash, text = self._new_secret(accessor)
        else:
            secret_hash = old["secret_hash"]
        if expect is None:
            expect = old["revision"] if old else 0
        return PutToken(accessor, name, secret_hash, held[0], expires_ms, expect, held[1]), text

    def put_first(self, *, revoke: bool, actor: Actor) -> TokenWritten:
        """The first token, with a policy that allows everything; with `revoke` in place of all
        others. Without it a second time is a conflict, also for one of two who ask at once."""
        accessor = accessor_of(BOOTSTRAP)
        secret_hash, text = self._new_secret(accessor)
        written = self._write(Bootstrap(accessor, secret_hash, revoke), actor, None)
        return TokenWritten(written.revision, accessor, text)

    def expire(self, before_ms: int) -> None:
        """Drops the tokens that expired at `before_ms` or earlier; one that is changed meanwhile
        stays. Only the leader's own work calls this."""

        def deletion(key: str, row: bytes) -> DeleteToken | None:
            fields = unpack(row)
            if fields["expires_ms"] is None or fields["expires_ms"] > before_ms:
                return None
            return DeleteToken(key.removeprefix(TOKEN_PREFIX), fields["revision"])

        found = iter(self._reader.page("acl", TOKEN_PREFIX, None, None, "stale", deletion))
        while batch := list(islice(found, _DELETED_AT_ONCE)):
            for future in [self._writer.submit(command, LEADER) for command in batch]:
                try:
                    written(future.result())
                except CommandRejected as error:
                    if error.reason not in ("conflict", "not_found"):
                        raise

    @reading
    def list(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | str | None = None,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> builtins.list[Token]:
        """Those that the actor may see, by name, behind the name `after`."""
        may_list(actor, "acl")
        self._selector(labels)
        check_page(prefix, after, limit)
        view = self._reader.view(consistency)
        index = self._index_by_name(view)
        start = bisect_left(index, prefix, key=itemgetter(0))
        if after is not None:
            start = max(start, bisect_right(index, after, key=itemgetter(0)))
        tokens: builtins.list[Token] = []
        for name, key in while_awaited(islice(index, start, None)):
            if len(tokens) == limit or not name.startswith(prefix):
                break
            if actor.may_see("acl", name) and (row := view.get("acl", key)) is not None:
                tokens.append(self.of_row(name, unpack(row)))
        return tokens

    def _index_by_name(self, view: View) -> builtins.list[tuple[str, str]]:
        """Sort the tokens once for all pages of a list: their rows are ordered by accessor."""
        fingerprint, index = self._by_name
        if fingerprint != view.fingerprint("acl"):
            rows = while_awaited(view.items("acl", TOKEN_PREFIX))
            index = sorted((self.name_of(key, row), key) for key, row in rows)
            self._by_name = view.fingerprint("acl"), index
        return index

    def _id(self, name: str) -> str:
        return accessor_of(name)

    def name_of(self, key: str, row: bytes) -> str:
        """In the row: keys have the accessor."""
        return str(unpack(row)["name"])

    def of_row(self, name: str, fields: Fields) -> Token:
        held = {kind: tuple(fields.get(kind, ())) for kind in ("policies", "roles")}
        return value_of(Token, {**fields, **held, "accessor": accessor_of(name)})

    def _new_secret(self, accessor: str) -> tuple[bytes, str]:
        """The hash that is kept, and the text that is shown."""
        secret = self._entropy(SECRET_BYTES)
        return sha256(secret).digest(), token_text(accessor, secret)

    def _has(self, name: str, secret_hash: bytes) -> bool:
        """Whether the text with that secret opens something."""
        fields = self._reader.find("acl", TOKEN_PREFIX + accessor_of(name), "stale")
        return fields is not None and fields["secret_hash"] == secret_hash


def accessor_of(name: str) -> str:
    """The accessor of the token of that name: 16 hex digits."""
    return sha256(b"heroctl token " + name.encode()).hexdigest()[:16]


def token_text(accessor: str, secret: bytes) -> str:
    """What a user keeps and sends as bearer token."""
    return f"heroctl_{accessor}_{base64.urlsafe_b64encode(secret).decode().rstrip('=')}"
