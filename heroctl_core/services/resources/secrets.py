"""Secrets, which are encrypted before they are proposed.

The log, the network and archives carry only ciphertext.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from ... import limits
from ...base.codec import unpack
from ...base.formatting import describe_type, shell_quote
from ...base.hidden_values import HiddenBytes, hide
from ...base.quoting import as_text
from ...crypto.sealed import Keyring
from ...errors import ArchiveError, CommandRejected, Denied, ReadOnly
from ...state.commands import (
    Command,
    DeletePrefixOfSecrets,
    DeleteSecret,
    PutSecret,
    PutSecretValue,
    RevertSecret,
)
from ...values.rows import Secret as Secret
from ...values.rows import Written
from ..access_control.authorization import OPERATOR, Actor, check_permission
from ..reads import LOCAL, Consistency, Fields, StateReader
from ..values import (
    check_name,
    check_new_name,
    invalid_input,
    validate_expected_revision,
    validate_text_map,
)
from ..writes import CommandWriter, document_write
from .prefixes import PrefixDeletable
from .versions import find_version


class Secrets(PrefixDeletable[Secret], kind="secret"):
    """Encrypted secrets: put, get, list and delete them. Lists omit the values. Thread-safe."""

    _deletion = DeleteSecret
    _prefix_deletion = DeletePrefixOfSecrets
    _value = Secret
    _reversion = RevertSecret

    def __init__(
        self, writer: CommandWriter, reader: StateReader, seals: Callable[[], Keyring]
    ) -> None:
        super().__init__(writer, reader)
        self._get_keyring = seals

    def put_command(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
        actor: Actor = OPERATOR,
    ) -> Command:
        """Encrypt a secret and build the command that writes it, for `submit` or `transaction`.

        The first secret of a cluster also creates the keyring, which waits for a quorum.

        Args:
            name: The name of the secret.
            value: The secret value. Text is encoded as UTF-8.
            metadata: Text fields that are stored with the secret and shown in lists. They replace
                the present ones, so they are required if there are any.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            actor: The caller who will submit the command.

        Returns:
            The command, which holds the encrypted value. The secret has not been written yet.

        Raises:
            Denied: The actor does not have permission.
            Invalid: An argument is not valid, or the secret has metadata and none is given.
            TooLarge: The value is too large.
        """
        value = hide(value)
        command = self._build_put(name, value, metadata, expect, actor)
        if metadata is None and expect != 0 and self._read_current_row(name)["metadata"]:
            raise CommandRejected(
                "invalid",
                f"secret {name} has metadata, which this put would remove",
                hint="pass the metadata again, or metadata={} to remove it; to change only the "
                f"value: heroctl secret put {shell_quote(name)} --from-file -",
            )
        return command

    def _read_current_row(self, name: str) -> Fields:
        """Return a secret's row as the cluster has it, or that of a missing secret."""
        with suppress(ReadOnly):  # The write reports that, with advice that suits a write.
            self._reader.wait_for_barrier("linearizable")
        return self._reader.find(self._table, name, LOCAL) or {"metadata": {}, "revision": 0}

    def _put_value_command(
        self, name: str, value: bytes, expect: int | None, actor: Actor
    ) -> Command:
        """Build the command that writes a secret's value, and keeps the metadata that it has."""
        value = hide(value)
        put = self._build_put(name, value, None, expect, actor)
        if self._writer.has_schema(PutSecretValue.since_schema):
            return PutSecretValue(name, put.sealed, expect)
        # A member runs the previous release. The revision guards against a concurrent change.
        old = self._read_current_row(name)
        expect = old["revision"] if expect is None else expect
        return PutSecret(name, put.sealed, old["metadata"], expect)

    def _build_put(
        self,
        name: str,
        value: bytes | str,
        metadata: Mapping[str, str] | None,
        expect: int | None,
        actor: Actor,
    ) -> PutSecret:
        # Check the permission first, because the first secret creates the keyring.
        check_permission(actor, "write", "secret", as_text(name))
        check_new_name("secret", name)
        validate_expected_revision(expect)
        metadata = validate_text_map(f"metadata of secret {name}", metadata)
        try:
            plain = HiddenBytes(value.encode()) if isinstance(value, str) else value
        except UnicodeEncodeError:
            raise invalid_input(f"value of secret {name} is not UTF-8: pass it as bytes") from None
        if not isinstance(plain, bytes):
            raise invalid_input(
                f"value of secret {name} is {describe_type(plain)}, not text or bytes"
            )
        if len(plain) > limits.ROW_BYTES:
            raise CommandRejected(
                "too_large",
                f"value of secret {name} has {len(plain)} bytes, the limit is {limits.ROW_BYTES}",
            )
        return PutSecret(name, self._encrypt_secret_value(name, plain, actor), metadata, expect)

    @document_write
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
        """Encrypt and store a secret, replacing its value and its metadata.

        Args:
            name: The name of the secret.
            value: The secret value. Text is encoded as UTF-8.
            metadata: Text fields that are stored with the secret and shown in lists. They replace
                the present ones, so they are required if there are any.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        value = hide(value)
        command = self.put_command(name, value, metadata=metadata, expect=expect, actor=actor)
        return self._write(command, actor, request_id)

    def _read_version(
        self, name: str, version: int | None, consistency: Consistency, actor: Actor
    ) -> Fields:
        """Read a version of a secret with the permission `read`, or with `run` for a placed job."""
        try:
            return super()._read_version(name, version, consistency, actor)
        except Denied as denial:
            if consistency == "linearizable":  # The token may have been revoked.
                actor = self._writer.confirm_actor(actor, is_read=True)
            if not actor.may_some("run", "node"):
                raise
            if actor.decide("read", "secret", check_name("secret", name)).policy is not None:
                raise  # A deny rule on the secret wins.
            from ..access_control.allocations import find_machine_using_secret

            view = self._reader.view(consistency)
            row = view.get(self._table, name)
            wanted = None if row is None else find_version(current := unpack(row), version)
            if wanted and find_machine_using_secret(actor, view, name, current, wanted):
                return wanted
            denial.hint = (
                "an agent reads a secret only for a job that is placed on its node and that "
                "matches the secret's metadata, such as jobs: shop-*"
            )
            raise

    def _build_full_value(self, name: str, fields: Fields) -> Secret:
        """Build a secret with its decrypted value."""
        return replace(
            self._build_value(name, fields), value=self._get_keyring().open(name, fields["sealed"])
        )

    def _encrypt_secret_value(self, name: str, value: bytes, actor: Actor) -> bytes:
        """Encrypt a value, reusing the stored ciphertext if the value is unchanged.

        A put that changes nothing then creates no new version. The ciphertext is not reused for an
        actor who may not read the secret, because that would confirm a guess.
        """
        keyring = self._get_keyring()
        fields = self._reader.find("secrets", name, LOCAL)
        if fields is not None and actor.may("read", "secret", name):
            stored: bytes = fields["sealed"]
            # The stored value cannot be decrypted; this put repairs it.
            with suppress(ArchiveError):
                if keyring.open(name, stored) == value:
                    return stored
        return keyring.seal(name, value)
