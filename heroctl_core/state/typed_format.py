"""How one version of a typed extension converts its commands, rows and results to bytes.

Version 1 stores exactly the bytes that `serialize` returns. Later versions prefix each command, row
and result with their number, because one table holds rows of several versions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ..base.codec import (
    pack_canonical,
    pack_hiding_key,
    pack_in_order,
    unpack,
    unpack_revealing_key,
)
from ..base.typed.plain_values import Converter, build_converter
from ..base.typed.unknown_fields import has_named_fields
from ..base.typed.unset_fields import UNSET_KEY
from ..base.typed.version_prefix import add_version_prefix, split_version_prefix
from ..errors import UnsupportedVersion
from .extensions import CallRules
from .old_logs import build_old_converter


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


class TypedFormat:
    """The converters and codecs of one version, by the rules of a call.

    `types` are those of the commands, rows and results. If one of them cannot be stored, the
    constructor raises TypeError, NameError or RecursionError.
    """

    def __init__(
        self,
        name: str,
        types: tuple[Any, Any, Any],
        serialize: Callable[[Any], bytes],
        deserialize: Callable[[bytes], Any],
        previous: TypedFormat | None,
        upgrade: Callable[[Any, int], Any] | None,
    ) -> None:
        self.name = name
        self.version: int = previous.version + 1 if previous else 1
        # This format and all earlier ones.
        self.versions: dict[int, TypedFormat] = {
            **(previous.versions if previous else {}),
            self.version: self,
        }
        self.serialize = serialize
        self.deserialize = deserialize
        self.upgrade = upgrade or (lambda row, _: row)  # Version 1 has no older rows.
        self.converters_by_rules = {rules: _build_converters(*types, rules) for rules in CallRules}
        self.converters = self.converters_by_rules[CallRules.CURRENT]
        # These encode what `apply` returns, where skipping unknown fields would hide a bad codec.
        exact = _Converters(*map(build_converter, types))
        self.exact_converters_by_rules = self.converters_by_rules | {CallRules.CURRENT: exact}
        self.codecs_by_rules = {
            rules: _build_codec(serialize, deserialize, rules) for rules in CallRules
        }
        self.has_row_fields = has_named_fields(types[1])  # A field could be added to their classes.

    def decode(self, data: bytes, noun: str) -> tuple[TypedFormat, Any]:
        """Return the format that wrote a row or a result, and the plain value."""
        writer, data = self.find_writer(data, noun)
        return writer, writer.deserialize(data)

    def find_writer(self, data: bytes, noun: str) -> tuple[TypedFormat, bytes]:
        """Return the format that wrote a row or a result, and the data without its prefix."""
        version, data = split_version_prefix(data)
        if (writer := self.versions.get(version)) is None:
            raise UnsupportedVersion(
                f"version {version} of extension {self.name} wrote this {noun}, not {self.version}",
                hint="upgrade this program",
            )
        return writer, data

    def encode(self, plain: object, serialize: Callable[[Any], bytes]) -> bytes:
        """Return the bytes of a plain value, with the prefix of this version."""
        data = serialize(plain)
        if type(data) is not bytes:
            raise TypeError(f"serialize returned {type(data).__name__}, not bytes")
        return add_version_prefix(self.version, data)
