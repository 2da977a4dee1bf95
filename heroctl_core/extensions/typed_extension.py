"""Extensions whose commands and rows are Python values, as a layer over `Extension`."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import cache, partial
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Final, Generic, TypedDict, Unpack, cast, overload

from ..base.codec import pack_in_order, unpack
from ..base.quoting import quote
from ..base.typed.model_loading import UnknownName
from ..base.typed.plain_values import Converter
from ..base.typed.repeated_loading import check_loading_settles, runs_code_on_load
from ..base.typed.unknown_fields import CONVERSION_ERRORS
from ..base.typed.version_prefix import split_version_prefix
from ..errors import Invalid, UnsupportedVersion, UsageError
from ..state.extensions import (
    Apply,
    CallRules,
    CallStamp,
    Extension,
    Refusal,
    Reply,
    UnreadableCommand,
)
from ..state.table_view import TableView
from ..state.typed_format import TypedFormat
from ..state.typed_rows import DecodedRows
from .typed_table import AsyncTypedTable as AsyncTypedTable
from .typed_table import C, R, T
from .typed_table import TypedTable as TypedTable

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from ..client.aio.client import AsyncClient
    from ..node.node_or_client import Cluster

_ANY: Final[Any] = Any


class _Hooks(TypedDict, total=False):
    before_save: Callable[[], object]
    after_save: Callable[[int], object]
    after_restore: Callable[[], object]
    on_mode_change: Callable[[Any], object]


class TypedExtension(Extension, Generic[C, R, T]):
    """An extension whose commands and rows are Python values. See docs/how-to/extensions.md.

    Register it with `ControlPlane.open(extensions=[...])`, and use it through `bind`. `apply` runs
    on the node that receives a call, possibly several times, so it must have no side effects.

    A field with a default can be added to a dataclass or pydantic model of the rows or results
    without a new version. Code without the field ignores it, and keeps it when it changes the
    row, or else refuses the call. A command with an unknown field is refused. A field that you
    remove from a class stays in the rows, until they are deleted or a new version converts them to
    another class.

    The keys of a declared dict can be str, int, an enum, UUID, date, datetime or Decimal. Dicts
    keep their order, and the unset fields of a command's pydantic models stay unset.

    Args:
        name: The name of the extension. Its table is called ext-NAME.
        apply: A function of the rows (a read-only mapping), the command and a CallStamp. It
            returns the new value of each changed key (None deletes the row), a Reply or a
            Refusal. It may change a row in place, and must then return it.
        command_type: The type of the commands, such as a dataclass, a pydantic model or a union.
            By default, commands are passed to `serialize` as they are.
        row_type: The type of the rows, with the same choices.
        result_type: The type of the result in a Reply, with the same choices.
        serialize: The function that converts a command, row or result to bytes. It receives
            dataclasses and models of the declared types as dicts. The default writes msgpack.
        deserialize: The inverse of `serialize`. It also decodes the payloads of callers, so
            pickle would let them execute code.
        version: The version of `apply` and of the stored format, starting at 1.
        previous: The definition of the preceding version, which is required after version 1. It
            decodes that version's rows, and applies the commands of older clients.
        upgrade: A function of a row from an older version and that version's number, which
            returns the row as this version's type. It is required after version 1, and sees only
            the fields that the older version declares.
        hooks: `before_save`, `after_save`, `after_restore` and `on_mode_change`, as for Extension.

    Raises:
        ValueError: An argument is invalid, or a type cannot be stored.
    """

    def __init__(
        self,
        name: str,
        apply: Callable[
            [Mapping[str, R], C, CallStamp], Mapping[str, R | None] | Reply[R, T] | Refusal
        ],
        *,
        command_type: TypeForm[C] = _ANY,
        row_type: TypeForm[R] = _ANY,
        result_type: TypeForm[T] = _ANY,
        serialize: Callable[[Any], bytes] = pack_in_order,
        deserialize: Callable[[bytes], Any] = unpack,
        version: int = 1,
        previous: TypedExtension[Any, Any, Any] | None = None,
        upgrade: Callable[[Any, int], R] | None = None,
        **hooks: Unpack[_Hooks],
    ) -> None:
        super().__init__(name, self._apply_encoded_command, version, **cast("Any", hooks))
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
        if (serialize is pack_in_order) != (deserialize is unpack):
            raise ValueError(f"extension {name}: pass both serialize and deserialize, or neither")
        types = (command_type, row_type, result_type)
        previous_format = previous._format if previous else None
        try:
            own_format = TypedFormat(name, types, serialize, deserialize, previous_format, upgrade)
        except (TypeError, NameError, RecursionError) as error:
            raise ValueError(f"extension {name}: unsupported type: {error}") from None
        # Extension is frozen, so attributes cannot be assigned.
        vars(self).update(
            _format=own_format,
            _applies={**(previous._applies if previous else {}), version: apply},
            # A model may be incomplete until it is first used.
            _runs_code_on_commands=cache(partial(runs_code_on_load, command_type)),
        )

    _format: TypedFormat
    _applies: dict[int, Callable[..., Any]]  # The `apply` of this version and all earlier ones.
    _runs_code_on_commands: Callable[[], bool]

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)  # The type of the results is optional.

    def __repr__(self) -> str:
        return f"<TypedExtension {self.name}, version {self.version}>"

    @overload
    def bind(self, cp: Cluster) -> TypedTable[C, R, T]: ...
    @overload
    def bind(self, cp: AsyncClient) -> AsyncTypedTable[C, R, T]: ...
    def bind(self, cp: Cluster | AsyncClient) -> TypedTable[C, R, T] | AsyncTypedTable[C, R, T]:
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
            converter = self._format.converters.command
            serialize = self._format.codecs_by_rules[CallRules.CURRENT].serialize_command
            data = self._format.encode(plain := converter.dump(command), serialize)
            if self._runs_code_on_commands():
                _check_command_settles(converter, command, plain)
            return data
        except (TypeError, ValueError, AttributeError) as error:
            raise Invalid(f"extension {self.name} cannot store this command: {error}") from error

    def decode_row(self, row: bytes) -> R:
        """Return the value of a stored row, such as one from a watch, upgrading it if it is old.

        Args:
            row: The bytes of the row, as they are stored.

        Raises:
            UnsupportedVersion: A newer version of the extension wrote the row.
        """
        writer, plain = self._format.decode(row, "row")
        value: R = writer.converters.row.load(plain)
        return value if writer is self._format else self._format.upgrade(value, writer.version)

    def _decode_result(self, result: bytes) -> Any:
        writer, plain = self._format.decode(result, "result")
        return writer.converters.result.load(plain)

    def _read_call_version(self, payload: bytes) -> int:
        """Return the version of a command, so that an older one needs no upgraded members."""
        version, _ = split_version_prefix(payload)
        return min(max(version, 1), self.version)  # The call refuses any other version.

    def _get_user_apply(self) -> object:
        return self._applies[self.version]

    def _get_apply(self, rules: CallRules) -> Apply:
        return partial(self._apply_encoded_command, rules=rules)

    def _apply_encoded_command(
        self,
        rows: TableView,
        payload: bytes,
        stamp: CallStamp,
        *,
        rules: CallRules = CallRules.CURRENT,
    ) -> dict[str, bytes | None] | Reply[bytes, bytes | None] | Refusal:
        """Apply a command with the extension version that encoded it."""
        version, data = split_version_prefix(payload)
        if not 1 <= version <= stamp.version:  # Only `stamp.version` is known to be on every voter.
            return Refusal(
                "invalid", f"the node does not have version {version} of extension {self.name}"
            )
        writer = self._format.versions[version]
        try:
            plain = writer.codecs_by_rules[rules].deserialize_command(data)
            command = writer.converters_by_rules[rules].command.load(plain)
        except UnknownName as error:
            if rules is not CallRules.CURRENT:
                raise  # Members with other classes may apply it, so a refusal would diverge.
            return Refusal(
                "invalid",
                f"extension {self.name} cannot apply this command: {error}; "
                "the node and the caller must have the same command classes",
            )
        except Exception as error:  # The user's classes and codec may raise anything.
            if rules is not CallRules.CURRENT:
                raise  # Every member may run the call, and would report it in its fault.
            raise UnreadableCommand from error
        decoded: DecodedRows[Any] = DecodedRows(writer, rows, rules)
        try:
            returned = self._applies[version](decoded, command, stamp)
        except UnsupportedVersion as error:
            return Refusal("conflict", error.message)
        if isinstance(returned, Refusal):
            return returned
        values = returned.changes if isinstance(returned, Reply) else returned
        changes = decoded.encode_rows(values)
        if (lost := decoded.find_lost_change(changes)) is not None:
            return Refusal(
                "invalid", f"extension {self.name} changed row {lost} but did not return it"
            )
        if (field := decoded.find_lost_field(changes)) is not None:
            return Refusal(
                "conflict",
                f"this call of extension {self.name} could lose the stored field "
                f"{quote(field.name)}, which {field.owner.__name__} lacks on this node; repeat "
                "the call on an upgraded node, or change the object in place instead of copying "
                "it; if the field was removed, see docs/how-to/extensions.md#adding-a-field",
            )
        if not isinstance(returned, Reply):
            return changes
        return Reply(changes, decoded.encode_result(returned.result))


def _check_command_settles(converter: Converter, command: object, plain: object) -> None:
    try:
        loaded = converter.load(plain)
    except CONVERSION_ERRORS:  # The node refuses this command, and says why.
        return
    check_loading_settles(converter, command, loaded)
