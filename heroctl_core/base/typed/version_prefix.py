"""The prefix that says which version of a typed extension wrote a command, row or result."""

from __future__ import annotations

from typing import Final

_VERSION_MARK: Final = b"\xc1hv"  # Neither msgpack nor UTF-8 can start with the byte 0xC1.
_HEADER_BYTES: Final = len(_VERSION_MARK) + 2


def add_version_prefix(version: int, data: bytes) -> bytes:
    """Return the data with its version. Version 1 has no prefix, unless the data resembles one."""
    if version == 1 and not data.startswith(_VERSION_MARK):
        return data
    return _VERSION_MARK + version.to_bytes(2) + data


def split_version_prefix(data: bytes) -> tuple[int, bytes]:
    """Return the version and the rest of the data. Version 1 has no prefix."""
    if not data.startswith(_VERSION_MARK):
        return 1, data
    return int.from_bytes(data[len(_VERSION_MARK) : _HEADER_BYTES]), data[_HEADER_BYTES:]
