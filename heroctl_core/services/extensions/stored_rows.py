"""Read and restore the rows of an extension, which does not need the extension's code."""

from __future__ import annotations

import builtins
from collections.abc import Iterator
from itertools import islice
from typing import TypeVar

from ...base.quoting import quote
from ...errors import UsageError
from ...raft.interface import Replicator
from ...state import saved_copy
from ...state.commands import RestoreRow
from ...state.extensions import PREFIX
from ...values.rows import ExtensionRow
from ..access_control.authorization import OPERATOR, Actor, check_actor_type, check_permission
from ..reads import Consistency, StateReader, StoredRow, document_read, validate_page_arguments
from ..values import invalid_input
from ..watching.subjects import WatchableExtension

T = TypeVar("T")


class StoredRows(WatchableExtension):
    """The rows of one extension, as every member stores them. Thread-safe."""

    def __init__(self, name: str, replicator: Replicator, reader: StateReader) -> None:
        super().__init__(PREFIX + name)
        self._name = name
        self._replicator = replicator
        self._reader = reader

    @document_read
    def get(
        self, key: str, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR
    ) -> bytes | None:
        """Read one row of the extension. To read many, use `ControlPlane.view`.

        Args:
            key: The key of the row.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Returns:
            The row, or None if it does not exist.
        """
        check_permission(actor, "read", self._right, self._name)
        self._reader.wait_for_barrier(consistency)
        try:
            return self._check_version(self._replicator.machine.get(self._table, key))
        except (AttributeError, UnicodeEncodeError) as error:
            raise UsageError(f"key is {quote(key)}, not text") from error

    @document_read
    def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> builtins.list[ExtensionRow]:
        """Return the extension's rows, sorted by key.

        Args:
            prefix: Return only keys that start with this prefix.
            limit: The maximum number of results, or None for all.
            after: Return only keys that sort after this one.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.
        """
        validate_page_arguments(prefix, after, limit)
        rows = islice(self._select(prefix, consistency, actor, after), limit)
        return [self._decode_row(key, row) for key, row in rows]

    def _select(
        self, prefix: str, consistency: Consistency, actor: Actor, after: str | None
    ) -> Iterator[StoredRow]:
        check_actor_type(actor)
        if not actor.may_see(self._right, self._name):
            raise actor.build_denial(f"list {self._right} {self._name}")
        return self._check_version(self._reader.select(self._table, consistency, prefix, after))

    def _build_restore(
        self, version: int, key: str, row: bytes, digest: bytes | None
    ) -> RestoreRow:
        """Return the command that writes a row from a backup, or raise Invalid."""
        has_copy = saved_copy.decode_head(
            self._replicator.machine.get(self._table, saved_copy.HEAD)
        )
        if has_copy or (key == saved_copy.HEAD and saved_copy.decode_head(row)):
            raise invalid_input(f"{self._table} is the data of snapshot hooks: restore it whole")
        return RestoreRow(self._name, version, key, row, digest)

    def _check_version(self, row: T) -> T:
        """Return a row that was just read. Without the extension's code, any version will do."""
        return row
