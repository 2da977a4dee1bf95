"""Extensions whose commands and rows are Python values, as a layer over `Extension`.

Version 1 stores exactly the bytes that `serialize` returns. Later versions prefix each command, row
and result with their number, because one table holds rows of several versions.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypedDict, Unpack, cast, overload

from .base.codec import pack_canonical, pack_hiding_key, pack_in_order, unpack, unpack_revealing_key
from .base.model_loading import UnknownName
from .base.plain_values import Converter, build_converter
from .base.quoting import quote
from .base.repeated_loading import check_loading_settles, runs_code_on_load
from .base.unknown_fields import CONVERSION_ERRORS, FieldName, UnknownFields, has_named_fields
from .base.unset_fields import UNSET_KEY
from .base.version_prefix import add_version_prefix, split_version_prefix
from .errors import Invalid, UnsupportedVersion, UsageError
from .state.extensions import (
    Apply,
    CallRules,
    CallStamp,
    Extension,
    Refusal,
    Reply,
    UnreadableCommand,
)
from .state.old_logs import build_old_converter
from .state.table_view import TableView
from .typed_table import AsyncTypedTable as AsyncTypedTable
from .typed_table import C, R, T
from .typed_table import TypedTable as TypedTable

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from .client.aio.client import AsyncClient
    from .cluster import Cluster

_ANY: Final[Any] = Any


class _Hooks(TypedDict, total=False):
    before_save: Callable[[], object]
    after_save: Callable[[int], object]
    after_restore: Callable[[], object]
    on_mode_change: Callable[[Any], object]


class _Converters(NamedTuple):
    command: Converter
    row: Converter
    result: Converter


def _build_converters(command: Any, row: Any, result: Any, rules: CallRules) -> _Converters:
    if rules is CallRules.CURRENT:
        return _Converters(
            # Applying only the known part of a command would not do what its caller asked for.
            build_converter(command, on_unknown="refuse"),
            build_converter(row, on_unknown="skip"),
            build_converter(result, on_unknown="skip"),
        )
    return _Converters(*(build_old_converter(each, rules) for each in (command, row, result)))


class _Codec(NamedTuple):
    """The functions that convert the plain data of commands and of stored values in a call."""

    serialize_command: Callable[[Any], bytes]
    deserialize_command: Callable[[bytes], Any]
    serialize: Callable[[Any], bytes]


def _build_codec(
    serialize: Callable[[Any], bytes], deserialize: Callable[[bytes], Any], rules: CallRules
) -> _Codec:
    if serialize is not pack_in_order:
        return _Codec(serialize, deserialize, serialize)
    if rules is not CallRules.CURRENT:
        return _Codec(pack_canonical, unpack, pack_canonical)  # Old calls sort every dict.
    # A node of the previous release would refuse a command in which it sees this key.
    return _Codec(
        lambda plain: pack_hiding_key(plain, UNSET_KEY),
        lambda data: unpack_revealing_key(data, UNSET_KEY),
        pack_in_order,
    )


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
        try:
            types = (command_type, row_type, result_type)
            converters = {rules: _build_converters(*types, rules) for rules in CallRules}
            # Skipping unknown fields in what was just encoded would hide a faulty codec.
            exact = converters | {CallRules.CURRENT: _Converters(*map(build_converter, types))}
        except (TypeError, NameError, RecursionError) as error:
            raise ValueError(f"extension {name}: unsupported type: {error}") from None
        versions = {**(previous._versions if previous else {}), version: self}
        codecs = {rules: _build_codec(serialize, deserialize, rules) for rules in CallRules}
        # Extension is frozen, so attributes cannot be assigned.
        vars(self).update(
            _functions=functions,
            _converters=converters[CallRules.CURRENT],
            _converters_by_rules=converters,
            _exact_converters_by_rules=exact,
            _codec=codecs[CallRules.CURRENT],
            _codecs_by_rules=codecs,
            # A model may be incomplete until it is first used.
            _runs_code_on_commands=cache(partial(runs_code_on_load, command_type)),
            _has_row_fields=has_named_fields(row_type),
            _versions=versions,
        )

    _functions: dict[str, Any]
    _converters: _Converters
    _converters_by_rules: dict[CallRules, _Converters]
    _exact_converters_by_rules: dict[CallRules, _Converters]  # They encode what `apply` returns.
    _codec: _Codec
    _codecs_by_rules: dict[CallRules, _Codec]
    _runs_code_on_commands: Callable[[], bool]
    _has_row_fields: bool  # Whether the rows have classes to which a field could be added.
    _versions: dict[int, TypedExtension[Any, Any, Any]]  # This definition and all earlier ones.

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
            converter = self._converters.command
            data = self._serialize(plain := converter.dump(command), self._codec.serialize_command)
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
        writer, plain = self._deserialize(row, "row")
        value: R = writer._converters.row.load(plain)
        return value if writer is self else self._functions["upgrade"](value, writer.version)

    def _decode_result(self, result: bytes) -> Any:
        writer, plain = self._deserialize(result, "result")
        return writer._converters.result.load(plain)

    def _deserialize(self, data: bytes, noun: str) -> tuple[TypedExtension[Any, Any, Any], Any]:
        """Return the definition that wrote a row or a result, and the plain value."""
        writer, data = self._find_writer(data, noun)
        return writer, writer._functions["deserialize"](data)

    def _find_writer(self, data: bytes, noun: str) -> tuple[TypedExtension[Any, Any, Any], bytes]:
        """Return the definition that wrote a row or a result, and the data without its prefix."""
        version, data = split_version_prefix(data)
        if (writer := self._versions.get(version)) is None:
            raise UnsupportedVersion(
                f"version {version} of extension {self.name} wrote this {noun}, not {self.version}",
                hint="upgrade this program",
            )
        return writer, data

    def _serialize(self, plain: object, serialize: Callable[[Any], bytes]) -> bytes:
        """Return the bytes of a plain value, with the prefix of this version."""
        data = serialize(plain)
        if type(data) is not bytes:
            raise TypeError(f"serialize returned {type(data).__name__}, not bytes")
        return add_version_prefix(self.version, data)

    def _read_call_version(self, payload: bytes) -> int:
        """Return the version of a command, so that an older one needs no upgraded members."""
        version, _ = split_version_prefix(payload)
        return min(max(version, 1), self.version)  # The call refuses any other version.

    def _get_user_apply(self) -> object:
        return self._functions["apply"]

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
        writer = self._versions[version]
        try:
            plain = writer._codecs_by_rules[rules].deserialize_command(data)
            command = writer._converters_by_rules[rules].command.load(plain)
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
        decoded = _DecodedRows(writer, rows, rules)
        try:
            returned = writer._functions["apply"](decoded, command, stamp)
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


class _DecodedRows(Mapping[str, R]):
    """The rows that `apply` receives. Each is decoded once, so it can be changed in place.

    By the oldest rules, each access decodes a new value.
    """

    def __init__(
        self, extension: TypedExtension[Any, R, Any], rows: TableView, rules: CallRules
    ) -> None:
        self._extension = extension
        self._rows = rows
        self._rules = rules
        self._values: dict[str, tuple[R, str]] = {}  # Each value and its original description.
        self._unknown = UnknownFields()
        self._keeps_unknown = rules is CallRules.CURRENT and extension._has_row_fields
        self._upgraded: set[str] = set()  # The keys of rows that an older version wrote.
        self._exact_converters = extension._exact_converters_by_rules[rules]
        self._serialize = extension._codecs_by_rules[rules].serialize

    def __getitem__(self, key: str) -> R:
        if key in self._values:
            return self._values[key][0]
        if (row := self._rows.get(key)) is None:
            raise KeyError(key)
        try:
            writer, value = self._load(row)
            dumped = self._record_unknown_fields(key, row, writer, value)
            if writer is not self._extension:
                value = self._extension._functions["upgrade"](value, writer.version)
                dumped = None
        except UnsupportedVersion:
            raise
        except Exception as error:  # The user's classes and codec may raise anything.
            # Older rules name the row only for a KeyError, which `get` would take for no row.
            if self._rules is not CallRules.CURRENT and not isinstance(error, KeyError):
                raise
            cause = f"{type(error).__name__}: {error}"
            raise ValueError(f"row {key} cannot be decoded: {cause}") from error
        if self._rules is not CallRules.OLDEST:
            self._values[key] = value, self._describe(value) if dumped is None else repr(dumped)
        return cast("R", value)

    def __contains__(self, key: Any) -> bool:
        """Check for a row without decoding it, so that a call can delete an undecodable one."""
        if self._rules is not CallRules.CURRENT:
            return super().__contains__(key)
        if (row := self._rows.get(key)) is None:
            return False
        self._extension._find_writer(row, "row")  # An older version must not act on newer rows.
        return True

    def _load(self, row: bytes) -> tuple[TypedExtension[Any, Any, Any], Any]:
        """Return the definition that wrote a row, and the row as that definition's type."""
        writer, plain = self._extension._deserialize(row, "row")
        return writer, writer._converters_by_rules[self._rules].row.load(plain)

    def _record_unknown_fields(
        self, key: str, row: bytes, writer: TypedExtension[Any, Any, Any], value: Any
    ) -> Any:
        """Remember the fields of `row` missing from `value`. Return its plain data, or None."""
        # The plain data of one format need not fit into another.
        is_same_format = writer._functions["serialize"] == self._extension._functions["serialize"]
        if not (self._keeps_unknown and writer._has_row_fields and is_same_format):
            return None
        try:
            dumped = writer._converters.row.dump(value)
        except (TypeError, ValueError, AttributeError):  # A row that cannot be stored can be read.
            return None
        _, stored = writer._deserialize(row, "row")  # Loading may have changed the first copy.
        self._unknown.record(key, value, stored, dumped)
        if writer is not self._extension:
            self._upgraded.add(key)
        return dumped

    def _describe(self, value: R) -> str:
        """Return a text that covers every stored field, even one that the class's `repr` omits."""
        try:
            return repr(self._exact_converters.row.dump(value))
        except (TypeError, ValueError, AttributeError):  # A row that cannot be stored can be read.
            return repr(value)

    def encode_rows(self, values: Mapping[str, R | None]) -> dict[str, bytes | None]:
        """Encode the new values of rows, with the stored fields that their classes do not know."""
        if self._keeps_unknown:
            for key, value in values.items():
                if value is not None and key not in self._values:
                    self._record_overwritten_row(key)
        converters = (self._exact_converters.row, self._extension._converters.row)
        return {
            key: None if value is None else self._encode(key, value, *converters, noun=f"row {key}")
            for key, value in values.items()
        }

    def encode_result(self, value: object) -> bytes | None:
        """Encode the result of the call, with the unknown fields of the rows that it holds."""
        if value is None:
            return None
        converters = (self._exact_converters.result, self._extension._converters.result)
        return self._encode(None, value, *converters, noun="the result")

    def _record_overwritten_row(self, key: str) -> None:
        """Read a row that `apply` overwrites unread, perhaps with a copy that the caller made."""
        # An invalid key is refused later. The user's classes and codec may reject a row with any
        # exception, and a call must be able to repair that row by replacing it.
        with suppress(Exception):
            if (row := self._rows.get(key)) is not None:
                self._record_unknown_fields(key, row, *self._load(row))

    def _encode(
        self, key: str | None, value: object, exact: Converter, lenient: Converter, *, noun: str
    ) -> bytes:
        """Encode a row or a result and read it back, so that a faulty codec stores nothing."""
        extension = self._extension
        dumped = exact.dump(value)
        data = extension._serialize(dumped, self._serialize)
        try:
            loaded = exact.load(extension._deserialize(data, noun)[1])
            if self._rules is CallRules.CURRENT:
                check_loading_settles(exact, value, loaded)
        except CONVERSION_ERRORS as error:
            raise ValueError(f"{noun} cannot be read back: {error}") from error
        if not self._unknown.names:
            return data
        restored = self._unknown.restore(key, value, dumped, partial(self._read_back, lenient))
        return extension._serialize(restored, self._serialize)

    def _read_back(self, converter: Converter, plain: object) -> str:
        """Return a text with the known fields that a reader would get if `plain` were stored."""
        data = self._extension._serialize(plain, self._serialize)
        return repr(converter.dump(converter.load(self._extension._deserialize(data, "row")[1])))

    def find_lost_field(self, changes: Mapping[str, object]) -> FieldName | None:
        """Return an unknown field that the encoded rows may have lost by copying its object."""
        if not self._unknown.names:
            return None
        # No node could ever change a row whose leftover fields `upgrade` drops.
        keys = [key for key in changes if key not in self._upgraded]
        read_back = partial(self._read_back, self._extension._converters.row)
        return self._unknown.find_lost_field(keys, read_back)

    def find_lost_change(self, changes: Mapping[str, object]) -> str | None:
        """Return the key of a row that was changed in place but is not among `changes`."""
        for key, (value, original) in self._values.items():
            if key not in changes and self._describe(value) != original:
                return key
        return None

    def __iter__(self) -> Iterator[str]:
        return (key for key, _ in self._rows.by_name())

    def __len__(self) -> int:
        return self._rows.count
