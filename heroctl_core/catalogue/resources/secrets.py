"""Stored secrets: sealed here, before they are proposed; log, wire and archive hold cipher text."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from ... import limits
from ...base.formatting import type_of
from ...base.quoting import as_text
from ...crypto.sealed import Keyring
from ...errors import ArchiveError, CommandRejected
from ...state.commands import Command, DeleteSecret, PutSecret, RevertSecret
from ...values.rows import Secret as Secret
from ...values.rows import Written
from ..access_control.authorization import OPERATOR, Actor, check_right
from ..reads import Consistency, Reader, reading
from ..values import check_expect, check_new_name, invalid, text_map
from ..writes import Writer, writing
from .versions import Versioned


class Secrets(Versioned[Secret]):
    """Puts, gets, lists and deletes secrets; a list has no values. Any thread."""

    noun = right = "secret"
    table, deletion, value = "secrets", DeleteSecret, Secret
    reversion = RevertSecret
    collection = "secrets"

    def __init__(self, writer: Writer, reader: Reader, seals: Callable[[], Keyring]) -> None:
        super().__init__(writer, reader)
        self._seals = seals

    def put_command(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
        actor: Actor = OPERATOR,
    ) -> Command:
        """The validated command with the sealed value, for submit by `actor`, and transactions."""
        # First: the first secret makes the keyring.
        check_right(actor, "write", "secret", as_text(name))
        check_new_name("secret", name)
        check_expect(expect)
        metadata = text_map(f"metadata of secret {name}", metadata)
        try:
            plain = value.encode() if isinstance(value, str) else value
        except UnicodeEncodeError:
            raise invalid(f"value of secret {name} is not UTF-8: give its bytes") from None
        if not isinstance(plain, bytes):
            raise invalid(f"value of secret {name} is {type_of(plain)}, not text or bytes")
        if len(plain) > limits.ROW_BYTES:
            raise CommandRejected(
                "too_large",
                f"value of secret {name} has {len(plain)} bytes, the limit is {limits.ROW_BYTES}",
            )
        return PutSecret(name, self._sealed(name, plain, actor), metadata, expect)

    @writing
    def put(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Seals and writes a secret: its value and metadata, in place of what was there."""
        command = self.put_command(name, value, metadata=metadata, expect=expect, actor=actor)
        return self._write(command, actor, request_id)

    @reading
    def get(
        self,
        name: str,
        *,
        version: int | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> Secret:
        """The secret with its value, that of a former version too; CommandRejected not_found."""
        fields = self._version(name, version, consistency, actor)
        return replace(self.of_row(name, fields), value=self._seals().open(name, fields["sealed"]))

    def _sealed(self, name: str, value: bytes, actor: Actor) -> bytes:
        """The cipher text that is there if it holds the same value, so that a put which changes
        nothing makes no new version. Not for who may not read it: a guess would be confirmed."""
        seals, fields = self._seals(), self._reader.find("secrets", name, "stale")
        if fields is not None and actor.may("read", "secret", name):
            there: bytes = fields["sealed"]
            with suppress(ArchiveError):  # it does not open: this put mends it
                if seals.open(name, there) == value:
                    return there
        return seals.seal(name, value)
