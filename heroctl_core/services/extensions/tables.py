"""Read and write the tables that embedding services add to the replicated state."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ...cache.blocking_cache import LocalCopy
from ...cache.contents import OnChange
from ...errors import UnsupportedVersion
from ...raft.interface import Replicator
from ...state.commands import CallExtension, Command
from ...state.extensions import Extension
from ...values.rows import CallResult
from ..access_control.authorization import OPERATOR, Actor, check_permission
from ..reads import StateReader
from ..values import invalid_input
from ..watching.cache_source import LocalCacheFactory
from ..writes import document_write
from .call_queue import CallQueue
from .stored_rows import StoredRows

T = TypeVar("T")


class ExtensionTable(StoredRows):
    """The table of one extension. Thread-safe."""

    _followers: LocalCacheFactory  # Set by the catalogue.
    _calls: CallQueue  # Set by the catalogue.

    def __init__(self, extension: Extension, replicator: Replicator, reader: StateReader) -> None:
        super().__init__(extension.name, replicator, reader)
        self._extension = extension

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
        outcome = self._calls.write(self._build_call(payload), actor, request_id)
        is_evicted = outcome._result is False
        return CallResult(outcome.revision, None if is_evicted else outcome.result, is_evicted)

    def call_command(self, payload: bytes) -> Command:
        """Build the command that makes `submit` or `transaction` run a call.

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
