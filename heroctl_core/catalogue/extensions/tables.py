"""Read and write the tables that embedding services add to the replicated state."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from ...base.deprecation import DeprecatedAlias
from ...base.hidden_names import HidesNames
from ...base.logged_errors import redact_exception
from ...base.quoting import quote
from ...cache.blocking_cache import LocalCopy
from ...cache.contents import OnChange
from ...errors import CommandRejected, UnsupportedVersion, UsageError
from ...raft.interface import Replicator
from ...state.commands import CallExtension, Command
from ...state.extensions import Extension
from ...state.outcome import Rejected
from ...values.rows import CallResult
from ...values.rows import ExtensionRow as ExtensionRow
from ..access_control.authorization import OPERATOR, Actor, check_actor_type, check_permission
from ..reads import Consistency, StateReader, document_read, validate_page_arguments
from ..values import invalid_input
from ..watching.cache_source import LocalCacheFactory
from ..writes import CommandWriter, document_write
from .call_queue import CallQueue

T = TypeVar("T")


class ExtensionTable(HidesNames):
    """The table of one extension. Thread-safe."""

    _hidden_names = "collection decode_row followers keyed_by_name may_see noun prefix right table"

    _right = "extension"
    _prefix = ""
    _keyed_by_name = True
    _followers: LocalCacheFactory  # Set by the catalogue.
    _calls: CallQueue  # Set by the catalogue.

    def __init__(
        self,
        extension: Extension,
        replicator: Replicator,
        writer: CommandWriter,
        reader: StateReader,
    ) -> None:
        self._extension = extension
        self._noun = self._table = self._collection = extension.section
        self._replicator = replicator
        self._writer = writer
        self._reader = reader

    @document_write
    def call(
        self, payload: bytes, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR
    ) -> CallResult[bytes | None]:
        """Pass a payload to the extension's `apply` function, and replicate its changes.

        Args:
            payload: The bytes to pass to `apply`, which runs on this node.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write, and the result if `apply` returned a Reply.

        Raises:
            Invalid: `apply` raised an exception or refused the payload as `invalid`.
            Conflict, NotFound: `apply` returned a Refusal with that reason.
            NotApplied: The call is the first of its version, and a connected voter has an older
                one.
        """
        check_permission(actor, "write", self._right, self._extension.name)
        self._calls.check_may_wait()
        queued = self._calls.enqueue(self._build_call(payload), actor, request_id)
        outcome = self._writer.wait_for_outcome(queued.write, queued.future)
        if isinstance(outcome, Rejected):
            cause = queued.run.failure if queued.run and queued.may_read else None
            cause = None if cause is None else redact_exception(cause)
            raise CommandRejected(outcome.reason, outcome.message) from cause
        is_evicted = outcome._result is False
        return CallResult(outcome.revision, None if is_evicted else outcome.result, is_evicted)

    def call_command(self, payload: bytes) -> Command:
        """Build the command that makes `submit` run a call.

        The calls of one thread keep their order, and its later writes wait behind them.

        Args:
            payload: The bytes to pass to `apply`.

        Returns:
            The command. `apply` has not run yet.

        Raises:
            Invalid: The payload is not bytes.
        """
        return self._build_call(payload)

    def _build_call(self, payload: bytes) -> CallExtension:
        if type(payload) is not bytes:
            raise invalid_input(f"a payload of extension {self._extension.name} must be bytes")
        version = self._extension._read_call_version(payload)
        return CallExtension(self._extension.name, version, payload)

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
        check_permission(actor, "read", self._right, self._extension.name)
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
        check_actor_type(actor)
        if not actor.may_see(self._right, self._extension.name):
            raise actor.build_denial(f"list {self._right} {self._extension.name}")
        validate_page_arguments(prefix, after, limit)
        return self._check_version(
            self._reader.read_page(self._table, prefix, after, limit, consistency, self._decode_row)
        )

    def follow(
        self, prefix: str = "", *, on_change: Callable[[str, bytes | None], object] | None = None
    ) -> LocalCopy[bytes]:
        """Return a local cache of all rows by key, which is updated in the background.

        This blocks until the rows have been loaded. Close the cache when you are done.

        Args:
            prefix: Include only the keys that start with this prefix.
            on_change: A function that receives the key and the new value, or None for a deletion,
                of each later change. It runs on the cache's thread and delays further updates.
        """
        return self._follow_decoded(lambda _, row: row, prefix, on_change)

    def _follow_decoded(
        self, decode: Callable[[str, bytes], T], prefix: str, on_change: OnChange[T] | None
    ) -> LocalCopy[T]:
        return self._followers.follow(
            self, lambda row: decode(row.name, self._check_version(row.row)), prefix, on_change
        )

    def __repr__(self) -> str:
        return f"<ExtensionTable {self._table}>"

    def _may_see(self, actor: Actor, _key: str, _row: bytes) -> bool:
        """Return whether `actor` may watch this extension; one permission covers all rows."""
        return actor.may_see(self._right, self._extension.name)

    def _decode_row(self, key: str, row: bytes) -> ExtensionRow:
        """Wrap the stored `row` and its `key` in the value that watchers receive."""
        return ExtensionRow(self._table, key, row)

    def _check_version(self, row: T) -> T:
        """Return a row that was just read, unless a newer version of the extension has written."""
        name = self._extension.name
        version = self._extension.version
        if (written := self._replicator.machine.get_extension_version(self._table)) > version:
            raise UnsupportedVersion(
                f"version {written} of extension {name} wrote its rows, not {version}",
                hint="upgrade this program",
            )
        return row

    if not TYPE_CHECKING:
        of_bytes = DeprecatedAlias("decode_row")
