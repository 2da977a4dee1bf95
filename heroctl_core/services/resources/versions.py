"""Version history and rollback for jobs, secrets and settings."""

from __future__ import annotations

import builtins
from typing import ClassVar, overload

from ...base.codec import unpack
from ...base.quoting import as_text, quote
from ...errors import CommandRejected, Invalid, NotFound
from ...state.commands import Command, Reversion
from ...state.versions import HISTORY
from ...values.rows import Written
from ...values.value import NO_DEFAULT, D, V
from ..access_control.authorization import OPERATOR, Actor
from ..reads import LOCAL, Consistency, Fields, document_read
from ..values import check_name, invalid_input, validate_expected_revision
from ..writes import document_write
from .base import Resource


class Versioned(Resource[V]):
    """A resource type that keeps the most recent versions of each row. Thread-safe."""

    _reversion: ClassVar[type[Reversion]]

    @overload
    def get(
        self,
        name: str,
        *,
        version: int | None = ...,
        consistency: Consistency = ...,
        actor: Actor = ...,
    ) -> V: ...
    @overload
    def get(
        self,
        name: str,
        *,
        default: D,
        version: int | None = ...,
        consistency: Consistency = ...,
        actor: Actor = ...,
    ) -> V | D: ...
    @document_read
    def get(
        self,
        name: str,
        *,
        default: D = NO_DEFAULT,
        version: int | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> V | D:
        """Return the current or an earlier version of a resource. A secret includes its value.

        Args:
            name: The name of the resource.
            default: The result if it does not exist, instead of raising NotFound.
            version: An earlier version, or None for the current one.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Raises:
            NotFound: The resource or the version does not exist, and there is no `default`.
        """
        try:
            return self._build_full_value(
                name, self._read_version(name, version, consistency, actor)
            )
        except NotFound:
            if default is NO_DEFAULT:
                raise
            return default

    @document_read
    def history(
        self, name: str, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR
    ) -> builtins.list[V]:
        """Return the retained versions of a resource, newest first. Secret values are omitted.

        Args:
            name: The name of the resource.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.
        """
        fields = self._read_row(name, consistency, actor)
        return [
            self._build_value(name, version_fields) for version_fields in _list_versions(fields)
        ]

    def revert_command(
        self, name: str, *, to: int | None = None, expect: int | None = None
    ) -> Command:
        """Build the command that restores an earlier version, for use with `submit`.

        Args:
            name: The name of the resource.
            to: The version to restore, or None for the previous one.
            expect: The revision that the row must have. It defaults to the revision on this node.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name(self._noun, name)
        validate_expected_revision(expect)
        if to is not None and (type(to) is not int or to < 1):
            raise invalid_input(f"version is {quote(to)}, not a positive integer")
        if (row := self._reader.find(self._table, name, LOCAL)) is not None:
            expect = row["revision"] if expect is None else expect
            earlier = [each for each in _list_versions(row)[1:] if to in (None, each["version"])]
            if earlier and expect == row["revision"]:
                self._check_reverted_version(name, earlier[0])
        return self._reversion(name, to, expect)

    def _check_reverted_version(self, name: str, fields: Fields) -> None:
        """Raise Invalid if a put would refuse the version that is about to be restored."""

    @document_write
    def revert(
        self,
        name: str,
        *,
        to: int | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Restore an earlier version of a resource by writing it as a new version.

        Args:
            name: The name of the resource.
            to: The version to restore, or None for the previous one.
            expect: The revision that the row must have. It defaults to the current revision.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.

        Raises:
            Conflict: The resource was written concurrently. This keeps two simultaneous reverts
                from going back two versions.
        """
        self._authorize_and_validate_write("write", name, expect, actor)
        if expect is None:
            self._reader.wait_for_barrier("linearizable")
        try:
            command = self.revert_command(name, to=to, expect=expect)
        except Invalid:
            if actor._is_read_denied(self._right, name):  # The error may quote the earlier version.
                raise invalid_input(f"{self._noun} {name}: that version is not valid") from None
            raise
        return self._write(command, actor, request_id)

    def _decode_full_row(self, name: str, row: bytes) -> V:
        """Decode a row of a view as `get` would return it. The caller checks the permission."""
        return self._build_full_value(name, unpack(row))

    def _build_full_value(self, name: str, fields: Fields) -> V:
        """Build the resource for `get`, including what lists omit, such as a secret's value."""
        return self._build_value(name, fields)

    def _read_version(
        self, name: str, version: int | None, consistency: Consistency, actor: Actor
    ) -> Fields:
        current = self._read_row(name, consistency, actor)
        if fields := current if version is None else find_version(current, version):
            return fields
        missing = as_text(version)
        raise CommandRejected("not_found", f"{self._noun} {name} has no version {missing} any more")


def find_version(fields: Fields, version: int | None) -> Fields | None:
    """Return the fields of one version of a row, by default the current one, or None."""
    if version is None:
        return fields
    return next((each for each in _list_versions(fields) if each["version"] == version), None)


def _list_versions(fields: Fields) -> builtins.list[Fields]:
    """Return the fields of each version of a row, newest first."""
    former = [unpack(data) for data in reversed(fields.get(HISTORY, []))]
    return [
        fields,
        *({"created_ms": fields["created_ms"], **version_fields} for version_fields in former),
    ]
