"""The door of msgpack: canonical bytes for rows and commands, plain bytes for frames.

Canonical (guarantees.md, "Canonical encoding"): JSON values only, no NaN or infinity, integers of
64 bits, map keys are text in the order of their UTF-8 bytes, shortest integer form, float64. Equal
values have equal bytes, so fingerprints and archives can be compared byte by byte.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from enum import Enum
from typing import Any, Final

import msgpack

from .. import limits
from .quoting import quote

_INT_MIN: Final = -(2**63)
_INT_MAX: Final = 2**63 - 1


class NotCanonical(ValueError):
    """A value that has no canonical form; the message names the place and the reason."""


def canonical(value: object, *, place: str = "value", depth: int = 0, binary: bool = True) -> Any:
    """A copy of `value` with map keys in canonical order; raises NotCanonical with the place, also
    for bytes unless `binary`."""
    # The place is only joined for an error: a long key above a long list would cost their product.
    steps: list[str | int] = []
    try:
        return _canonical(value, steps, depth, binary=binary)
    except NotCanonical as error:
        path = "".join([f"[{step}]" if isinstance(step, int) else f".{step}" for step in steps])
        raise NotCanonical(f"{place}{path} {error}") from None


def _canonical(value: object, steps: list[str | int], depth: int, *, binary: bool) -> Any:
    """Copy `value`. After an error, `steps` leads to the part that has no canonical form."""
    kind = type(value)
    if kind is str:
        return _text(value)  # type: ignore[arg-type]
    if value is None or kind is bool:
        return value
    if kind is int:
        if not _INT_MIN <= value <= _INT_MAX:  # type: ignore[operator]
            bits = value.bit_length()  # type: ignore[attr-defined]
            told = (
                value if bits < 200 else f"a number of {bits} bits"
            )  # Python shows no longer ones
            raise NotCanonical(f"is {told}, beyond 64 bits")
        return value
    if kind is float:
        if not math.isfinite(value):  # type: ignore[arg-type]
            raise NotCanonical(f"is {value}, which JSON cannot hold: {advice(value)}")
        return value
    if kind is bytes:
        if not binary:
            raise NotCanonical(f"is bytes, which JSON cannot hold: {advice(value)}")
        return value
    if depth >= limits.NESTING:
        raise NotCanonical(f"is nested deeper than {limits.NESTING} levels")
    if isinstance(value, list | tuple):
        items = []
        for index, item in enumerate(value):
            steps.append(index)
            items.append(_canonical(item, steps, depth + 1, binary=binary))
            steps.pop()
        return items
    if isinstance(value, dict | Mapping):  # most are the first, which is quicker to see
        return _canonical_map(value, steps, depth, binary=binary)
    raise NotCanonical(f"is a {kind.__name__}, which JSON cannot hold: {advice(value)}")


def is_canonical_json(value: Any, depth: int = 0) -> bool:
    """Return whether a decoded value is one that `canonical(value, binary=False)` returns."""
    kind = type(value)
    if (kind is dict or kind is list) and depth >= limits.NESTING:
        return False
    if kind is dict:
        previous = None
        for key, item in value.items():
            if type(key) is not str or (previous is not None and key <= previous):
                return False
            if type(item) is not str and not is_canonical_json(item, depth + 1):
                return False
            previous = key
        return True
    if kind is list:
        for item in value:
            if type(item) is not str and not is_canonical_json(item, depth + 1):
                return False
        return True
    if kind is int:
        return bool(value <= _INT_MAX)
    if kind is float:
        return math.isfinite(value)
    return value is None or kind is bool or kind is str


def advice(value: object) -> str:
    """What a program can give in place of a value or key that only Python has."""
    if isinstance(value, Enum):
        return f"give {type(value).__name__}.{value.name}.value"
    if isinstance(value, Set):
        return "give a list"
    if isinstance(value, bytes):
        return "give text, as base64 makes it"
    return "give text, as str() makes it"


def _canonical_map(
    value: Mapping[Any, object], steps: list[str | int], depth: int, *, binary: bool
) -> dict[str, Any]:
    """In code point order, which is the order of UTF-8 bytes."""
    for key in value:
        if type(key) is not str:
            raise NotCanonical(f"has the key {quote(key)}, which is no text: {advice(key)}")
    result: dict[str, Any] = {}
    for key in sorted(value):
        item = value[key]
        if type(item) is not str or not item.isascii():  # most are: they need no place and no call
            steps.append(key)
            item = _canonical(item, steps, depth + 1, binary=binary)
            steps.pop()
        result[key if key.isascii() else _text(key)] = item
    return result


def _text(text: str) -> str:
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            raise NotCanonical("is no valid unicode text") from error
    return text


def pack_canonical(value: object) -> bytes:
    """Canonical msgpack of a value from outside; raises NotCanonical."""
    return pack(canonical(value))


# Packers that nobody uses: making one takes as long as packing a row. Each is one call's at a time.
_idle: Final[list[msgpack.Packer]] = []
_BUFFER_BYTES: Final = 256 * limits.KIB  # one that had to grow is not kept


def pack(value: object) -> bytes:
    """Msgpack of a value that our own code built in canonical order."""
    try:
        packer = _idle.pop()
    except IndexError:
        packer = msgpack.Packer(use_bin_type=True, strict_types=True, buf_size=_BUFFER_BYTES)
    data: bytes = packer.pack(value)
    if len(data) <= _BUFFER_BYTES:
        _idle.append(packer)
    return data


def pack_list(
    length: int, items: Iterable[object], each: Callable[[object], bytes] = pack
) -> Iterator[bytes]:
    """`pack(list(items))` in pieces. Of a long list Python would otherwise keep so many objects at
    a time that its collector looks at all there are, and every thread waits for that."""
    yield msgpack.Packer().pack_array_header(length)
    yield from map(each, items)


def pack_frame(value: object) -> bytes:
    """Msgpack of a frame between members; tuples become lists on the way."""
    return msgpack.packb(value, use_bin_type=True)  # type: ignore[no-any-return]


def unpack(
    data: bytes | memoryview, *, max_bytes: int = limits.FRAME_BYTES, use_list: bool = True
) -> Any:
    """The value in `data`, its arrays as tuples unless `use_list`; ValueError for anything that is
    not exactly one whole value."""
    if len(data) > max_bytes:
        raise ValueError(f"{len(data)} bytes, more than {max_bytes}")
    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=True, use_list=use_list)
    except (msgpack.UnpackException, ValueError, RecursionError) as error:
        raise ValueError(f"not msgpack: {error}") from error


class RecordPacker:
    """Packs rows of archives: each record is the pair [key, row]."""

    def __init__(self) -> None:
        self._packer = msgpack.Packer(use_bin_type=True, autoreset=False)

    def pack(self, records: Iterable[tuple[str, bytes]]) -> bytes:
        """The records, one behind the other."""
        pack = self._packer.pack
        for record in records:
            pack(record)
        packed: bytes = self._packer.bytes()
        self._packer.reset()
        return packed


class RecordUnpacker:
    """Unpacks what RecordPacker packed, from pieces of any size."""

    def __init__(self, *, max_key_bytes: int, max_row_bytes: int) -> None:
        self._unpacker = msgpack.Unpacker(
            raw=False,
            use_list=False,
            max_buffer_size=max_key_bytes + max_row_bytes + limits.FRAME_BYTES,
            max_str_len=max_key_bytes,
            max_bin_len=max_row_bytes,
            max_array_len=2,
            max_map_len=0,
            max_ext_len=0,
        )
        self._fed = 0

    def feed(self, piece: bytes) -> list[tuple[str, bytes]]:
        """The records that are whole with this piece; ValueError for anything else."""
        self._fed += len(piece)
        try:
            self._unpacker.feed(piece)
            records = list(self._unpacker)
        except (msgpack.UnpackException, ValueError, RecursionError) as error:
            raise ValueError(f"not msgpack: {error}") from error
        if records:  # sets of types and lengths: no step of Python's own for each record
            if set(map(type, records)) != {tuple} or set(map(len, records)) != {2}:
                raise ValueError("a record is not the pair of key and row")
            keys, rows = zip(*records, strict=True)
            if set(map(type, keys)) != {str} or set(map(type, rows)) != {bytes}:
                raise ValueError("a record is not a text and bytes")
        return records

    @property
    def rest(self) -> int:
        """How many bytes of a record that is not whole yet."""
        return self._fed - int(self._unpacker.tell())


def shard_of(key: str) -> int:
    """The shard of a key: the same on every node and in every release."""
    return zlib.crc32(key.encode()) % limits.SHARDS


def crc32(data: bytes | memoryview, start: int = 0) -> int:
    """CRC-32 of `data`, continued from `start`: detects damage, not intent."""
    return zlib.crc32(data, start)
