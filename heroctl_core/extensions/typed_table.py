"""The tables that `TypedExtension.bind` returns, which take and return Python values."""

from __future__ import annotations

from collections.abc import Callable
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ..cache.contents import UndecodableRow
from ..errors import HeroctlError, UnsupportedVersion
from ..values.rows import CallResult

C = TypeVar("C")  # The type of the commands.
R = TypeVar("R")  # The type of the rows.
if TYPE_CHECKING:
    import typing_extensions

    from ..cache.async_cache import AsyncLocalCopy
    from ..cache.blocking_cache import LocalCopy
    from ..services.reads import Consistency

    T = typing_extensions.TypeVar("T", default=Any)  # The type of the results.
else:
    T = TypeVar("T")


def _describe(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"


class _BoundTable(Generic[C, R, T]):
    def __init__(self, extension: Any, table: Any) -> None:
        self._extension = extension
        self._table = table
        self._encode: Callable[[C], bytes] = extension.encode_command

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)  # The type of the results is optional.

    def call_command(self, command: C) -> Any:
        """Build a call as a part of `transaction`. Nothing is sent, and `apply` has not run yet.

        Args:
            command: The command to pass to `apply`.

        Returns:
            The part to pass to `transaction`.

        Raises:
            Invalid: The command cannot be serialized.
        """
        return self._table.call_command(self._encode(command))

    def _decode(self, key: str, row: bytes) -> R:
        try:
            value: R = self._extension.decode_row(row)
        except UnsupportedVersion as error:
            message = f"{self._extension.section}/{key}: {error.message}"
            raise UnsupportedVersion(message, hint=error.hint) from None
        except Exception as error:  # The user's classes and codec may raise anything.
            raise HeroctlError(
                f"row {self._extension.section}/{key} cannot be decoded: {_describe(error)}",
                hint="deploy classes that accept it, or make a call that replaces or deletes it",
            ) from error
        return value

    def _decode_for_cache(self, key: str, row: bytes) -> R | UndecodableRow:
        try:
            return self._decode(key, row)
        except HeroctlError as error:
            return UndecodableRow(type(error), error.message, error.hint)

    def _decode_result(self, called: CallResult[Any]) -> CallResult[T]:
        if called._result is None:
            return called
        try:
            return CallResult(called.revision, self._extension._decode_result(called._result))
        except UnsupportedVersion:
            raise
        except Exception as error:  # The user's classes and codec may raise anything.
            raise HeroctlError(
                f"the call of extension {self._extension.name} was applied at revision "
                f"{called.revision}, but its result cannot be decoded: {_describe(error)}",
                hint="do not repeat the call; give the caller and the nodes the same result class",
            ) from error

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._extension.name}>"


class TypedTable(_BoundTable[C, R, T]):
    """The table of a TypedExtension. Its calls block and fail as those of ExtensionTable do."""

    def call(self, command: C, *, request_id: bytes | str | None = None) -> CallResult[T]:
        """Pass a command to `apply`, and replicate its changes.

        Args:
            command: The command to pass to `apply`.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write, and the result if `apply` returned a Reply.

        Raises:
            Invalid: The command cannot be serialized, or `apply` fails on it or refuses it as
                `invalid`.
            Conflict, NotFound: `apply` returned a Refusal with that reason.
            Denied: The caller does not have permission.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            HeroctlError: The call was applied, but its result cannot be decoded.
        """
        payload = self._encode(command)
        return self._decode_result(self._table.call(payload, request_id=request_id))

    def get(self, key: str, *, consistency: Consistency = "linearizable") -> R | None:
        """Return the value of one row, or None if it does not exist.

        Args:
            key: The key of the row.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote the row.
            HeroctlError: The row cannot be decoded.
        """
        row = self._table.get(key, consistency=consistency)
        return None if row is None else self._decode(key, row)

    def to_dict(
        self, prefix: str = "", *, consistency: Consistency = "linearizable"
    ) -> dict[str, R]:
        """Return the values of the rows whose keys start with `prefix`, sorted by key.

        Args:
            prefix: The start of the keys. The default selects all rows.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote one of the rows.
            HeroctlError: One of the rows cannot be decoded. The message names it.
        """
        rows = self._table.list(prefix, consistency=consistency)
        return {row.name: self._decode(row.name, row.row) for row in rows}

    def follow(
        self, prefix: str = "", *, on_change: Callable[[str, R | None], object] | None = None
    ) -> LocalCopy[R]:
        """Return a local cache of the values by key, which is updated in the background.

        Args:
            prefix: Include only the keys that start with this prefix.
            on_change: A function that receives the key and the new value, or None for a deletion,
                of each later change.

        Returns:
            The cache. Its readers share the values, so do not change them. Close it when you are
            done. A row that cannot be decoded fails only the reads that include it, and is not
            passed to `on_change`.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The cluster has no leader or no quorum.
            UnsupportedVersion: The node has an older version of the extension than its table.
        """
        cache: LocalCopy[R] = self._table._follow_decoded(self._decode_for_cache, prefix, on_change)
        return cache


class AsyncTypedTable(_BoundTable[C, R, T]):
    """The table of a TypedExtension for an AsyncClient."""

    async def call(self, command: C, *, request_id: bytes | str | None = None) -> CallResult[T]:
        """Pass a command to `apply`, and replicate its changes.

        Args:
            command: The command to pass to `apply`.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write, and the result if `apply` returned a Reply.

        Raises:
            Invalid: The command cannot be serialized, or `apply` fails on it or refuses it as
                `invalid`.
            Conflict, NotFound: `apply` returned a Refusal with that reason.
            Denied: The caller does not have permission.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            HeroctlError: The call was applied, but its result cannot be decoded.
        """
        payload = self._encode(command)
        return self._decode_result(await self._table.call(payload, request_id=request_id))

    async def get(self, key: str, *, consistency: Consistency = "linearizable") -> R | None:
        """Return the value of one row, or None if it does not exist.

        Args:
            key: The key of the row.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote the row.
            HeroctlError: The row cannot be decoded.
        """
        row = await self._table.get(key, consistency=consistency)
        return None if row is None else self._decode(key, row)

    async def to_dict(
        self, prefix: str = "", *, consistency: Consistency = "linearizable"
    ) -> dict[str, R]:
        """Return the values of the rows whose keys start with `prefix`, sorted by key.

        Args:
            prefix: The start of the keys. The default selects all rows.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote one of the rows.
            HeroctlError: One of the rows cannot be decoded. The message names it.
        """
        rows = await self._table.list(prefix, consistency=consistency)
        return {row.name: self._decode(row.name, row.row) for row in rows}

    async def follow(
        self, prefix: str = "", *, on_change: Callable[[str, R | None], object] | None = None
    ) -> AsyncLocalCopy[R]:
        """Return a local cache of the values by key, which is updated in the background.

        Args:
            prefix: Include only the keys that start with this prefix.
            on_change: A function that receives the key and the new value, or None for a deletion,
                of each later change.

        Returns:
            The cache. Its readers share the values, so do not change them. Close it when you are
            done. A row that cannot be decoded fails only the reads that include it, and is not
            passed to `on_change`.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The cluster has no leader or no quorum.
            UnsupportedVersion: The node has an older version of the extension than its table.
        """
        cache: AsyncLocalCopy[R] = await self._table._follow_decoded(
            self._decode_for_cache, prefix, on_change
        )
        return cache
