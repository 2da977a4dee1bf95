"""Decode the rows that a typed extension's call reads, and encode those that it returns."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, cast

from ..base.typed.plain_values import Converter
from ..base.typed.repeated_loading import check_loading_settles
from ..base.typed.unknown_fields import CONVERSION_ERRORS, FieldName, UnknownFields
from ..errors import UnsupportedVersion
from .extensions import CallRules
from .table_view import TableView
from .typed_format import TypedFormat

R = TypeVar("R")


class DecodedRows(Mapping[str, R]):
    """The rows that `apply` receives. Each is decoded once, so it can be changed in place.

    By the oldest rules, each access decodes a new value.
    """

    def __init__(self, own_format: TypedFormat, rows: TableView, rules: CallRules) -> None:
        self._format = own_format
        self._rows = rows
        self._rules = rules
        self._values: dict[str, tuple[R, str]] = {}  # Each value and its original description.
        self._unknown = UnknownFields()
        self._keeps_unknown = rules is CallRules.CURRENT and own_format.has_row_fields
        self._upgraded: set[str] = set()  # The keys of rows that an older version wrote.
        self._exact_converters = own_format.exact_converters_by_rules[rules]
        self._serialize = own_format.codecs_by_rules[rules].serialize

    def __getitem__(self, key: str) -> R:
        if key in self._values:
            return self._values[key][0]
        if (row := self._rows.get(key)) is None:
            raise KeyError(key)
        try:
            writer, value = self._load(row)
            dumped = self._record_unknown_fields(key, row, writer, value)
            if writer is not self._format:
                value = self._format.upgrade(value, writer.version)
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
        self._format.find_writer(row, "row")  # An older version must not act on newer rows.
        return True

    def _load(self, row: bytes) -> tuple[TypedFormat, Any]:
        """Return the format that wrote a row, and the row as that format's type."""
        writer, plain = self._format.decode(row, "row")
        return writer, writer.converters_by_rules[self._rules].row.load(plain)

    def _record_unknown_fields(self, key: str, row: bytes, writer: TypedFormat, value: Any) -> Any:
        """Remember the fields of `row` missing from `value`. Return its plain data, or None."""
        # The plain data of one format need not fit into another.
        is_same_format = writer.serialize == self._format.serialize
        if not (self._keeps_unknown and writer.has_row_fields and is_same_format):
            return None
        try:
            dumped = writer.converters.row.dump(value)
        except (TypeError, ValueError, AttributeError):  # A row that cannot be stored can be read.
            return None
        _, stored = writer.decode(row, "row")  # Loading may have changed the first copy.
        self._unknown.record(key, value, stored, dumped)
        if writer is not self._format:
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
        converters = (self._exact_converters.row, self._format.converters.row)
        return {
            key: None if value is None else self._encode(key, value, *converters, noun=f"row {key}")
            for key, value in values.items()
        }

    def encode_result(self, value: object) -> bytes | None:
        """Encode the result of the call, with the unknown fields of the rows that it holds."""
        if value is None:
            return None
        converters = (self._exact_converters.result, self._format.converters.result)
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
        dumped = exact.dump(value)
        data = self._format.encode(dumped, self._serialize)
        try:
            loaded = exact.load(self._format.decode(data, noun)[1])
            if self._rules is CallRules.CURRENT:
                check_loading_settles(exact, value, loaded)
        except CONVERSION_ERRORS as error:
            raise ValueError(f"{noun} cannot be read back: {error}") from error
        if not self._unknown.names:
            return data
        restored = self._unknown.restore(key, value, dumped, partial(self._read_back, lenient))
        return self._format.encode(restored, self._serialize)

    def _read_back(self, converter: Converter, plain: object) -> str:
        """Return a text with the known fields that a reader would get if `plain` were stored."""
        data = self._format.encode(plain, self._serialize)
        return repr(converter.dump(converter.load(self._format.decode(data, "row")[1])))

    def find_lost_field(self, changes: Mapping[str, object]) -> FieldName | None:
        """Return an unknown field that the encoded rows may have lost by copying its object."""
        if not self._unknown.names:
            return None
        # No node could ever change a row whose leftover fields `upgrade` drops.
        keys = [key for key in changes if key not in self._upgraded]
        read_back = partial(self._read_back, self._format.converters.row)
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
