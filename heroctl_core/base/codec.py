"""The msgpack adapter: canonical encoding for rows and commands, plain encoding for frames.

The canonical form allows only JSON values: no NaN or infinity, 64-bit integers in their shortest
form, float64, and text map keys sorted by their UTF-8 bytes. Equal values have equal bytes, so
fingerprints and archives can be compared byte by byte.
"""

from __future__ import annotations

import io
import math
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from enum import Enum
from itertools import islice
from typing import Any, Final

import msgpack

from .. import limits
from .quoting import quote

_INT_MIN: Final = -(2**63)
_INT_MAX: Final = 2**63 - 1
_CONTAINERS: Final = frozenset([dict, list])


class NotCanonical(ValueError):
    """A value has no canonical form. The message gives the path within it and the reason."""


def canonicalize(value: object, *, label: str = "value", binary: bool = True) -> Any:
    """Return a copy of `value` with its map keys in canonical order.

    Raises:
        NotCanonical: Part of the value has no canonical form, or is bytes while `binary` is False.
            The message gives its path, starting with `label`.
    """
    # The path is joined only on error. Otherwise a long key above a long list would cost the
    # product of their lengths.
    steps: list[str | int] = []
    try:
        return _canonicalize_value(value, steps, depth=0, binary=binary)
    except NotCanonical as error:
        path = "".join([f"[{step}]" if isinstance(step, int) else f".{step}" for step in steps])
        raise NotCanonical(f"{label}{path} {error}") from None


def _canonicalize_value(
    value: object, path_steps: list[str | int], depth: int, *, binary: bool
) -> Any:
    """Return a copy of `value` with sorted map keys, or raise NotCanonical.

    After an error, `path_steps` holds the keys and indexes that lead to the offending item.
    """
    kind = type(value)
    if kind is str:
        return _require_valid_unicode(value)  # type: ignore[arg-type]
    if value is None or kind is bool:
        return value
    if kind is int:
        if not _INT_MIN <= value <= _INT_MAX:  # type: ignore[operator]
            bits = value.bit_length()  # type: ignore[attr-defined]
            # Python refuses to format very long integers.
            description = value if bits < 200 else f"a number of {bits} bits"
            raise NotCanonical(f"is {description}, beyond 64 bits")
        return value
    if kind is float:
        if not math.isfinite(value):  # type: ignore[arg-type]
            raise NotCanonical(
                f"is {value}, which JSON cannot hold: {suggest_json_alternative(value)}"
            )
        return value
    if kind is bytes:
        if not binary:
            raise NotCanonical(
                f"is bytes, which JSON cannot hold: {suggest_json_alternative(value)}"
            )
        return value
    if depth >= limits.NESTING:
        raise NotCanonical(f"is nested deeper than {limits.NESTING} levels")
    if isinstance(value, list | tuple):
        items = []
        for index, item in enumerate(value):
            path_steps.append(index)
            items.append(_canonicalize_value(item, path_steps, depth + 1, binary=binary))
            path_steps.pop()
        return items
    if isinstance(value, dict | Mapping):  # Most are dicts, which are faster to check.
        return _canonicalize_map(value, path_steps, depth, binary=binary)
    raise NotCanonical(
        f"is a {kind.__name__}, which JSON cannot hold: {suggest_json_alternative(value)}"
    )


def is_canonical_json(value: Any, depth: int = 0) -> bool:
    """Check whether a decoded value is canonical and contains no bytes."""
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


def has_canonical_structure(value: Any) -> bool:
    """Check whether a decoded value has only JSON values and bytes, and sorted text keys."""
    kind = type(value)
    if kind is dict:
        previous = ""
        for key, item in value.items():
            if type(key) is not str or key < previous or not has_canonical_structure(item):
                return False
            previous = key
        return True
    if kind is list:
        return all(has_canonical_structure(item) for item in value)
    return kind is bytes or is_canonical_json(value)


def suggest_json_alternative(value: object) -> str:
    """Return a hint on how to replace a value or key that JSON cannot represent."""
    if isinstance(value, Enum):
        return f"pass {type(value).__name__}.{value.name}.value"
    if isinstance(value, Set):
        return "pass a list"
    if isinstance(value, bytes):
        return "encode it as base64 text"
    return "convert it to text with str()"


def _canonicalize_map(
    value: Mapping[Any, object], path_steps: list[str | int], depth: int, *, binary: bool
) -> dict[str, Any]:
    """Copy a map with its keys in code point order, which is also UTF-8 byte order."""
    for key in value:
        if type(key) is not str:
            raise NotCanonical(
                f"has the key {quote(key)}, which is not text: {suggest_json_alternative(key)}"
            )
    result: dict[str, Any] = {}
    for key in sorted(value):
        item = value[key]
        # ASCII text, the common case, needs no check.
        if type(item) is not str or not item.isascii():
            path_steps.append(key)
            item = _canonicalize_value(item, path_steps, depth + 1, binary=binary)
            path_steps.pop()
        result[key if key.isascii() else _require_valid_unicode(key)] = item
    return result


def _require_valid_unicode(text: str) -> str:
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            raise NotCanonical("is not valid Unicode text") from error
    return text


def pack_canonical(value: object) -> bytes:
    """Encode an untrusted value as canonical msgpack, or raise NotCanonical."""
    return pack(canonicalize(value))


def pack_in_order(value: object) -> bytes:
    """Encode a value that `pack_canonical` accepts, but keep the order of its maps."""
    if _is_plain(value, 0):
        return pack(value)
    canonicalize(value)  # It raises NotCanonical, unless the value only has other containers.
    return msgpack.packb(value, use_bin_type=True, default=dict)  # type: ignore[no-any-return]


def _is_plain(value: Any, depth: int) -> bool:
    """Check quickly whether `pack` accepts a value, and `canonicalize` would only reorder it."""
    kind = type(value)
    if kind is dict:
        for key, item in value.items():
            if type(key) is not str or not (key.isascii() or _is_valid_unicode(key)):
                return False
            if not ((type(item) is str and item.isascii()) or _is_plain_part(item, depth)):
                return False
        return depth < limits.NESTING
    if kind is list:
        for item in value:
            if not ((type(item) is str and item.isascii()) or _is_plain_part(item, depth)):
                return False
        return depth < limits.NESTING
    return _is_plain_part(value, depth)


def _is_plain_part(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind is int:
        return bool(_INT_MIN <= value <= _INT_MAX)
    if kind is dict or kind is list:
        return depth < limits.NESTING and _is_plain(value, depth + 1)
    if kind is str:
        return _is_valid_unicode(value)
    if kind is float:
        return math.isfinite(value)
    return value is None or kind is bool or kind is bytes


def _is_valid_unicode(text: str) -> bool:
    try:
        _require_valid_unicode(text)
    except NotCanonical:
        return False
    return True


def pack_hiding_key(value: object, key: str) -> bytes:
    """Encode like `pack_in_order`, but so that `unpack` skips the entry `key` of each map.

    The entry comes first, under the name of the map's next key. A decoder keeps only the last of
    two entries with one name, whereas `unpack_revealing_key` returns both.
    """
    data = pack_in_order(value)
    if key.encode() not in data:
        return data
    packer = msgpack.Packer(use_bin_type=True, default=dict, autoreset=False, buf_size=len(data))
    _write_hiding_key(packer, value, key)
    return packer.bytes()  # type: ignore[no-any-return]


def _write_hiding_key(packer: Any, value: Any, hidden: str) -> None:
    if type(value) is list:
        packer.pack_array_header(len(value))
        for item in value:
            _write_hiding_key(packer, item, hidden)
        return
    if type(value) is not dict:
        packer.pack(value)
        return
    others = value.copy()
    entries = []
    if hidden in value and len(value) > 1:
        entry = [hidden, others.pop(hidden)]
        entries.append((next(iter(others)), entry))
    if _CONTAINERS.isdisjoint(map(type, others.values())):
        packer.pack_map_pairs([*entries, *others.items()])
        return
    packer.pack_map_header(len(value))
    for key, item in [*entries, *others.items()]:
        packer.pack(key)
        _write_hiding_key(packer, item, hidden)


def unpack_revealing_key(data: bytes, key: str) -> Any:
    """Decode like `unpack`, but with the entries that `pack_hiding_key` has hidden."""
    if key.encode() not in data:
        return unpack(data)

    def build_map(entries: list[tuple[Any, Any]]) -> dict[Any, Any]:
        result = dict(entries)
        if len(result) < len(entries):
            first = entries[0][1]
            if type(first) is list and len(first) == 2 and first[0] == key:
                result[key] = first[1]
        return result

    unpack(data)  # It reports malformed data.
    return msgpack.unpackb(data, raw=False, strict_map_key=True, object_pairs_hook=build_map)


# A pool of idle packers, because creating one takes as long as packing a row. Only one call uses a
# packer at a time.
_idle_packers: Final[list[msgpack.Packer]] = []
_BUFFER_BYTES: Final = 256 * limits.KIB  # A packer whose buffer grew beyond this is not reused.


def pack(value: object) -> bytes:
    """Encode a value that is already in canonical order as msgpack."""
    try:
        packer = _idle_packers.pop()
    except IndexError:
        packer = msgpack.Packer(use_bin_type=True, strict_types=True, buf_size=_BUFFER_BYTES)
    data: bytes = packer.pack(value)
    if len(data) <= _BUFFER_BYTES:
        _idle_packers.append(packer)
    return data


def pack_list(
    length: int, items: Iterable[object], pack_item: Callable[[object], bytes] = pack
) -> Iterator[bytes]:
    """Yield the msgpack encoding of a list incrementally: the header, then each item.

    Building a long list first would keep enough objects alive to trigger a full garbage collection,
    which pauses every thread.
    """
    yield msgpack.Packer().pack_array_header(length)
    yield from map(pack_item, items)


def pack_frame(value: object) -> bytes:
    """Encode a frame for another member as msgpack. Tuples are encoded as lists."""
    return msgpack.packb(value, use_bin_type=True)  # type: ignore[no-any-return]


def create_frame_packer() -> Callable[[object], bytes]:
    """Return a faster `pack_frame` for one thread. It keeps the buffer of its largest frame."""
    pack_value: Callable[[object], bytes] = msgpack.Packer(use_bin_type=True).pack
    return pack_value


def unpack(
    data: bytes | memoryview, *, max_bytes: int = limits.FRAME_BYTES, use_list: bool = True
) -> Any:
    """Decode exactly one msgpack value from `data`, or raise ValueError.

    Arrays are decoded as lists, or as tuples if `use_list` is False. The error messages are part of
    replicated outcomes and must not change.
    """
    if len(data) > max_bytes:
        raise ValueError(f"{len(data)} bytes, more than {max_bytes}")
    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=True, use_list=use_list)
    except (msgpack.UnpackException, ValueError, RecursionError) as error:
        raise ValueError(f"not msgpack: {error}") from error


def iter_values(data: bytes) -> Iterator[Any]:
    """Yield the complete msgpack values that follow each other in `data`, or raise ValueError."""
    try:
        yield from msgpack.Unpacker(io.BytesIO(data), raw=False)
    except (msgpack.UnpackException, RecursionError) as error:
        raise ValueError(f"not msgpack: {error}") from error


def iter_array_items(chunks: Iterable[bytes | memoryview], *, max_bytes: int) -> Iterator[Any]:
    """Yield the items of the one msgpack array in all of `chunks`, or raise ValueError.

    The chunks are never joined, so only the items that the caller keeps are in memory. Inner arrays
    are decoded as tuples. `max_bytes` limits each item; the caller must limit the total.
    """
    unpacker = msgpack.Unpacker(raw=False, use_list=False, max_buffer_size=max_bytes)
    remaining: int | None = None
    fed_bytes = 0
    for chunk in chunks:
        fed_bytes += len(chunk)
        if remaining == 0:
            continue  # The source verifies its end only when it is exhausted.
        try:
            unpacker.feed(chunk)
            if remaining is None:
                remaining = int(unpacker.read_array_header())
            items = list(islice(unpacker, remaining))
        except msgpack.OutOfData:
            continue
        except (msgpack.UnpackException, ValueError, RecursionError) as error:
            raise ValueError(f"not msgpack: {error}") from error
        remaining -= len(items)
        yield from items
    if remaining != 0:
        raise ValueError("not msgpack: the value is incomplete")
    if unpacker.tell() != fed_bytes:
        raise ValueError("not msgpack: extra bytes after the value")


class RecordPacker:
    """An encoder for archive records, each of which is the pair [key, row]."""

    def __init__(self) -> None:
        self._packer = msgpack.Packer(use_bin_type=True, autoreset=False)

    def pack(self, records: Iterable[tuple[str, bytes]]) -> bytes:
        """Return the concatenated encodings of `records`."""
        pack = self._packer.pack
        for record in records:
            pack(record)
        packed: bytes = self._packer.bytes()
        self._packer.reset()
        return packed


class RecordUnpacker:
    """An incremental decoder for the output of RecordPacker, fed in chunks of any size."""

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
        self._fed_bytes = 0

    def feed(self, chunk: bytes | memoryview) -> list[tuple[str, bytes]]:
        """Add a chunk and return the records that it completes, or raise ValueError."""
        self._fed_bytes += len(chunk)
        try:
            self._unpacker.feed(chunk)
            records = list(self._unpacker)
        except (msgpack.UnpackException, ValueError, RecursionError) as error:
            raise ValueError(f"not msgpack: {error}") from error
        # Comparing sets of types and lengths avoids a Python-level loop over the records.
        if records:
            if set(map(type, records)) != {tuple} or set(map(len, records)) != {2}:
                raise ValueError("a record is not a pair of key and row")
            keys, rows = zip(*records, strict=True)
            if set(map(type, keys)) != {str} or set(map(type, rows)) != {bytes}:
                raise ValueError("a record does not have a text key and a binary row")
        return records

    @property
    def incomplete_bytes(self) -> int:
        """The number of buffered bytes that belong to an incomplete record."""
        return self._fed_bytes - int(self._unpacker.tell())


def shard_for_key(key: str) -> int:
    """Return the shard number of a key, which is the same on every node and in every release."""
    return zlib.crc32(key.encode()) % limits.SHARDS


def crc32(data: bytes | memoryview, start: int = 0) -> int:
    """Return the CRC-32 of `data`, continuing from `start`. It does not detect tampering."""
    return zlib.crc32(data, start)
