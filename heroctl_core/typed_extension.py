"""Extensions whose commands and rows are Python values, as a layer over `Extension`.

Version 1 stores exactly the bytes that `serialize` returns. Later versions prefix each command and
row with their number, because one table holds rows of several versions.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, overload

from .base.codec import pack_canonical, unpack
from .base.plain_values import Converter, build_converter
from .errors import Invalid, UnsupportedVersion, UsageError
from .state.extensions import CallStamp, Extension, Refusal
from .state.table_view import TableView

if TYPE_CHECKING:
    from .catalogue.reads import Consistency
    from .client.aio.client import AsyncClient
    from .cluster import Cluster
    from .values.rows import Written

C = TypeVar("C")  # The type of the commands.
R = TypeVar("R")  # The type of the rows.

_VERSION_MARK: Final = b"\xc1hv"  # Neither msgpack nor UTF-8 can start with the byte 0xC1.
_HEADER_BYTES: Final = len(_VERSION_MARK) + 2


class TypedExtension(Extension, Generic[C, R]):
    """An extension whose commands and rows are Python values. See docs/how-to/extensions.md.

    Register it with `ControlPlane.open(extensions=[...])`, and use it through `bind`. Every node
    runs `apply`, `serialize`, `deserialize` and `upgrade`, so all four must be deterministic.

    Args:
        name: The name of the extension. Its table is called ext-NAME.
        apply: A function of the rows (a read-only mapping), the command and a CallStamp. It
            returns the new value of each changed key (None deletes the row), or a Refusal.
        command_type: The type of the commands, such as a dataclass, a pydantic model or a union.
            By default, commands are passed to `serialize` as they are.
        row_type: The type of the rows, with the same choices.
        serialize: The function that converts a command or row to bytes. It receives dataclasses
            and models of the declared types as dicts. The default writes msgpack.
        deserialize: The inverse of `serialize`.
        version: The version of `apply` and of the stored format, starting at 1.
        previous: The definition of the preceding version, which is required after version 1. It
            applies that version's commands during a rolling upgrade and when the log is replayed.
        upgrade: A function of a row from an older version and that version's number, which
            returns the row as this version's type. It is required after version 1.
        hooks: `before_save`, `after_save`, `after_restore` and `on_mode_change`, as for Extension.

    Raises:
        ValueError: An argument is invalid, or a type cannot be stored.
    """

    def __init__(
        self,
        name: str,
        apply: Callable[[Mapping[str, R], C, CallStamp], Mapping[str, R | None] | Refusal],
        *,
        command_type: object = Any,
        row_type: object = Any,
        serialize: Callable[[Any], bytes] = pack_canonical,
        deserialize: Callable[[bytes], Any] = unpack,
        version: int = 1,
        previous: TypedExtension[Any, Any] | None = None,
        upgrade: Callable[[Any, int], R] | None = None,
        **hooks: Any,
    ) -> None:
        super().__init__(name, self._apply_encoded_command, version, **hooks)
        functions: dict[str, object] = {
            "apply": apply,
            "serialize": serialize,
            "deserialize": deserialize,
        }
        if version > 1 or previous is not None or upgrade is not None:
            functions["upgrade"] = upgrade
            expected = (name, version - 1)
            if (
                not isinstance(previous, TypedExtension)
                or (previous.name, previous.version) != expected
            ):
                raise ValueError(
                    f"extension {name}: pass a version above 1 together with previous=, the "
                    "TypedExtension of the version before it, which applies older commands"
                )
        for argument, function in functions.items():
            if not callable(function) or inspect.iscoroutinefunction(function):
                raise ValueError(f"extension {name}: {argument} is not a plain function")
        if (serialize is pack_canonical) != (deserialize is unpack):
            raise ValueError(f"extension {name}: pass both serialize and deserialize, or neither")
        try:
            commands, rows = build_converter(command_type), build_converter(row_type)
        except (TypeError, NameError, RecursionError) as error:
            raise ValueError(f"extension {name}: unsupported type: {error}") from None
        versions = {**(previous._versions if previous else {}), version: self}
        # Extension is frozen, so attributes cannot be assigned.
        vars(self).update(_functions=functions, _commands=commands, _rows=rows, _versions=versions)

    _functions: dict[str, Any]
    _commands: Converter
    _rows: Converter
    _versions: dict[int, TypedExtension[Any, Any]]  # This definition and all earlier ones.

    def __repr__(self) -> str:
        return f"<TypedExtension {self.name}, version {self.version}>"

    @overload
    def bind(self, cp: Cluster) -> TypedTable[C, R]: ...
    @overload
    def bind(self, cp: AsyncClient) -> AsyncTypedTable[C, R]: ...
    def bind(self, cp: Cluster | AsyncClient) -> TypedTable[C, R] | AsyncTypedTable[C, R]:
        """Return this extension's table, with commands and rows as Python values.

        Args:
            cp: A ControlPlane, Client or AsyncClient.

        Raises:
            UsageError: The ControlPlane was opened without this extension.
        """
        try:
            table = cp.extensions[self.name]
        except KeyError:
            hint = "pass it to ControlPlane.open(extensions=[...])"
            raise UsageError(f"extension {self.name} is not registered", hint=hint) from None
        is_async = inspect.iscoroutinefunction(table.call)
        return AsyncTypedTable(self, table) if is_async else TypedTable(self, table)

    def encode_command(self, command: C) -> bytes:
        """Return the payload for a command, as `cp.extensions[NAME]` and the HTTP API take it.

        Args:
            command: A value of the type `command_type`.

        Raises:
            Invalid: The command has the wrong type or cannot be serialized.
        """
        try:
            return self._encode_with_version_prefix(self._commands, command)
        except (TypeError, ValueError, AttributeError) as error:
            raise Invalid(f"extension {self.name} cannot store this command: {error}") from error

    def decode_row(self, row: bytes) -> R:
        """Return the value of a stored row, such as one from a watch, upgrading it if it is old.

        Args:
            row: The bytes of the row, as they are stored.

        Raises:
            UnsupportedVersion: A newer version of the extension wrote the row.
        """
        version, data = _split_version_prefix(row)
        if (writer := self._versions.get(version)) is None:
            raise UnsupportedVersion(
                f"version {version} of extension {self.name} wrote this row, not {self.version}",
                hint="upgrade this program",
            )
        value: R = writer._rows.load(writer._functions["deserialize"](data))
        return value if writer is self else self._functions["upgrade"](value, version)

    def _encode_with_version_prefix(self, converter: Converter, value: object) -> bytes:
        data = self._functions["serialize"](converter.dump(value))
        if type(data) is not bytes:
            raise TypeError(f"serialize returned {type(data).__name__}, not bytes")
        if self.version == 1 and not data.startswith(_VERSION_MARK):
            return data
        return _VERSION_MARK + self.version.to_bytes(2) + data

    def _encode_row(self, key: str, value: R) -> bytes:
        """Encode a row and read it back, so that a faulty codec fails before a row is stored."""
        row = self._encode_with_version_prefix(self._rows, value)
        try:
            self.decode_row(row)
        except (TypeError, ValueError, LookupError, AttributeError) as error:
            raise ValueError(f"row {key} cannot be read back: {error}") from error
        return row

    def _apply_encoded_command(
        self, rows: TableView, payload: bytes, stamp: CallStamp
    ) -> dict[str, bytes | None] | Refusal:
        """Apply a command with the extension version that encoded it, so all nodes agree."""
        version, data = _split_version_prefix(payload)
        if not 1 <= version <= stamp.version:  # Only `stamp.version` is known to be on every voter.
            return Refusal(
                "invalid", f"the node does not have version {version} of extension {self.name}"
            )
        writer = self._versions[version]
        command = writer._commands.load(writer._functions["deserialize"](data))
        try:
            changes = writer._functions["apply"](_DecodedRows(writer, rows), command, stamp)
        except UnsupportedVersion as error:
            return Refusal("conflict", error.message)
        if isinstance(changes, Refusal):
            return changes
        return {
            key: None if value is None else writer._encode_row(key, value)
            for key, value in changes.items()
        }


def _split_version_prefix(data: bytes) -> tuple[int, bytes]:
    if not data.startswith(_VERSION_MARK):
        return 1, data
    return int.from_bytes(data[len(_VERSION_MARK) : _HEADER_BYTES]), data[_HEADER_BYTES:]


class _DecodedRows(Mapping[str, R]):
    """The rows that `apply` receives. Each access decodes a new value, which it may modify."""

    def __init__(self, extension: TypedExtension[Any, R], rows: TableView) -> None:
        self._extension, self._rows = extension, rows

    def __getitem__(self, key: str) -> R:
        if (row := self._rows.get(key)) is None:
            raise KeyError(key)
        try:
            return self._extension.decode_row(row)
        except KeyError as error:  # Otherwise `get` would report that the row does not exist.
            raise ValueError(f"row {key} cannot be decoded: {error!r}") from error

    def __iter__(self) -> Iterator[str]:
        return (key for key, _ in self._rows.by_name())

    def __len__(self) -> int:
        return self._rows.count


class _BoundTable(Generic[C, R]):
    def __init__(self, extension: TypedExtension[C, R], table: Any) -> None:
        self._extension, self._table = extension, table

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._extension.name}>"


class TypedTable(_BoundTable[C, R]):
    """The table of a TypedExtension. Its calls block and fail as those of ExtensionTable do."""

    def call(self, command: C, *, request_id: bytes | str | None = None) -> Written:
        """Replicate a command, which `apply` handles on every node.

        Args:
            command: The command to pass to `apply`.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            Invalid: The command cannot be serialized, or `apply` fails on it or refuses it as
                `invalid`.
            Conflict, NotFound: `apply` returned a Refusal with that reason.
            Denied: The caller lacks permission.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
        """
        payload = self._extension.encode_command(command)
        written: Written = self._table.call(payload, request_id=request_id)
        return written

    def get(self, key: str, *, consistency: Consistency = "linearizable") -> R | None:
        """Return the value of one row, or None if it does not exist.

        Args:
            key: The key of the row.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller lacks permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote the row.
        """
        row = self._table.get(key, consistency=consistency)
        return None if row is None else self._extension.decode_row(row)

    def to_dict(
        self, prefix: str = "", *, consistency: Consistency = "linearizable"
    ) -> dict[str, R]:
        """Return the values of the rows whose keys start with `prefix`, sorted by key.

        Args:
            prefix: The start of the keys. The default selects all rows.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller lacks permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote one of the rows.
        """
        rows = self._table.list(prefix, consistency=consistency)
        return {row.name: self._extension.decode_row(row.row) for row in rows}


class AsyncTypedTable(_BoundTable[C, R]):
    """The table of a TypedExtension for an AsyncClient."""

    async def call(self, command: C, *, request_id: bytes | str | None = None) -> Written:
        """Replicate a command, which `apply` handles on every node.

        Args:
            command: The command to pass to `apply`.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            Invalid: The command cannot be serialized, or `apply` fails on it or refuses it as
                `invalid`.
            Conflict, NotFound: `apply` returned a Refusal with that reason.
            Denied: The caller lacks permission.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
        """
        payload = self._extension.encode_command(command)
        written: Written = await self._table.call(payload, request_id=request_id)
        return written

    async def get(self, key: str, *, consistency: Consistency = "linearizable") -> R | None:
        """Return the value of one row, or None if it does not exist.

        Args:
            key: The key of the row.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller lacks permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote the row.
        """
        row = await self._table.get(key, consistency=consistency)
        return None if row is None else self._extension.decode_row(row)

    async def to_dict(
        self, prefix: str = "", *, consistency: Consistency = "linearizable"
    ) -> dict[str, R]:
        """Return the values of the rows whose keys start with `prefix`, sorted by key.

        Args:
            prefix: The start of the keys. The default selects all rows.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller lacks permission.
            NotApplied: The read is linearizable, and the cluster has no leader or no quorum.
            UnsupportedVersion: A newer version of the extension wrote one of the rows.
        """
        rows = await self._table.list(prefix, consistency=consistency)
        return {row.name: self._extension.decode_row(row.row) for row in rows}
