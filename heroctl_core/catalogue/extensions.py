"""Read and write the tables that embedding services add to the replicated state."""

from __future__ import annotations

import builtins
import operator
from collections.abc import Callable
from typing import Final

from ..base.deprecation import DeprecatedAlias
from ..base.quoting import quote
from ..cache.blocking_cache import LocalCopy
from ..errors import UsageError
from ..raft.interface import Replicator
from ..state.commands import CallExtension, Command
from ..state.extensions import CallStamp, Extension, run_extension
from ..state.table_view import TableView
from ..values.rows import ExtensionRow as ExtensionRow
from ..values.rows import Written
from .access_control.authorization import OPERATOR, Actor, check_actor_type, check_permission
from .reads import Consistency, StateReader, document_read, validate_page_arguments
from .values import invalid_input
from .watching.cache_source import LocalCacheFactory
from .writes import CommandWriter, document_write

_FAILURE_CHARACTERS: Final = 200
_RESERVED_FRAMES: Final = 50  # More than the engine has on its stack when it applies a command.


class ExtensionTable:
    """The table of one extension. Thread-safe."""

    right = "extension"
    prefix = ""
    keyed_by_name = True
    followers: LocalCacheFactory  # Set by the catalogue.

    def __init__(
        self,
        extension: Extension,
        replicator: Replicator,
        writer: CommandWriter,
        reader: StateReader,
    ) -> None:
        self._extension = extension
        self.noun = self.table = self.collection = extension.section
        self._replicator = replicator
        self._writer = writer
        self._reader = reader

    @document_write
    def call(
        self, payload: bytes, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR
    ) -> Written:
        """Replicate a payload, which the extension's `apply` function handles on every node.

        Args:
            payload: The bytes to pass to `apply`.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.

        Raises:
            Invalid: `apply` fails on the payload or refuses it as `invalid`.
            Conflict, NotFound: `apply` returned a Refusal with that reason.
            NotApplied: A voter has not registered the extension.
        """
        check_permission(
            actor, "write", self.right, self._extension.name
        )  # Before `apply` is tried.
        return self._writer.write(self.call_command(payload), actor, request_id)

    def call_command(self, payload: bytes) -> Command:
        """Build the command that `call` writes, for use with `submit`.

        The payload is tried locally first. If `apply` failed on a committed entry, it would stop
        every node, and again at each restart.

        Args:
            payload: The bytes to pass to `apply`.

        Returns:
            The command. Nothing has been written yet.

        Raises:
            Invalid: `apply` fails on the payload.
            NotApplied: `apply` fails on the local rows, and there is no quorum to confirm that they
                are current.
        """
        extension = self._extension
        if type(payload) is not bytes:
            raise invalid_input(f"a payload of extension {extension.name} must be bytes")
        if self._dry_run_payload(self._rows, payload) is not None:
            # This node may be behind, and concurrent writes may change the rows. Only a failure on
            # a consistent, current view counts.
            current_rows = self._reader.view("linearizable").tables[self.table]
            if (failure := self._dry_run_payload(current_rows, payload)) is not None:
                cause = quote(failure, _FAILURE_CHARACTERS)
                raise invalid_input(
                    f"extension {extension.name} cannot apply this payload: {cause}"
                ) from failure
        return CallExtension(extension.name, extension.version, payload)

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
        check_permission(actor, "read", self.right, self._extension.name)
        self._reader.wait_for_barrier(consistency)
        try:
            return self._replicator.machine.get(self.table, key)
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
        if not actor.may_see(self.right, self._extension.name):
            raise actor.build_denial(f"list {self.right} {self._extension.name}")
        validate_page_arguments(prefix, after, limit)
        return self._reader.read_page(
            self.table, prefix, after, limit, consistency, self.decode_row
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
        return self.followers.follow(self, lambda row: row.row, prefix, on_change)

    def __repr__(self) -> str:
        return f"<ExtensionTable {self.table}>"

    def may_see(self, actor: Actor, _key: str, _row: bytes) -> bool:
        """Return whether `actor` may watch this extension; one permission covers all rows."""
        return actor.may_see(self.right, self._extension.name)

    def decode_row(self, key: str, row: bytes) -> ExtensionRow:
        """Wrap the stored `row` and its `key` in the value that watchers receive."""
        return ExtensionRow(self.table, key, row)

    @property
    def _rows(self) -> TableView:
        return self._replicator.machine.current_rows(self.table)

    def _dry_run_payload(self, rows: TableView, payload: bytes) -> Exception | None:
        """Dry-run the extension's `apply` on `rows`, and return its exception or None."""
        revision = self._replicator.machine.revision + 1
        stamp = CallStamp(revision, self._replicator.time_ms(), self._extension.version)
        try:
            _call_with_deeper_stack(
                _RESERVED_FRAMES, lambda: run_extension(self._extension, rows, payload, stamp)
            )
        except Exception as error:  # noqa: BLE001 – user code; the caller receives the error
            return error
        return None

    of_bytes = DeprecatedAlias("decode_row")


def _call_with_deeper_stack(frames: int, function: Callable[[], object]) -> None:
    """Call `function` with `frames` more levels of the stack in use.

    A deeply nested payload that barely fits the caller's stack would otherwise pass the trial and
    raise RecursionError on the engine's thread. Each level goes through a C function, because
    Python 3.12 and 3.13 count C recursion separately.
    """
    if frames:
        operator.call(_call_with_deeper_stack, frames - 1, function)
    else:
        function()
