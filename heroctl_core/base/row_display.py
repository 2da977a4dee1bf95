"""Show the rows of an extension without its code, which alone knows their format."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, TypedDict

from .codec import unpack
from .json_text import ValuePair, diff_fields, replace_non_json_values
from .typed.version_prefix import split_version_prefix


class RowReadings(TypedDict, total=False):
    """What a row holds if it is msgpack (`value`), and if it is printable UTF-8 (`text`)."""

    value: Any
    text: str


def list_readings(row: bytes) -> RowReadings:
    """Return each way to read a row. b"5" has two, because it is also the msgpack of 53."""
    _, data = split_version_prefix(row)
    readings: RowReadings = {}
    with suppress(ValueError):
        readings["value"] = replace_non_json_values(unpack(data))
    with suppress(UnicodeDecodeError):
        text = data.decode()
        if "".join(text.split()).isprintable() and (text.strip() or not readings):
            readings["text"] = text
    return readings


def diff_rows(old: bytes, new: bytes) -> dict[str, ValuePair]:
    """Return the changed fields of a row, or none unless both sides can be read in the same way."""
    before = list_readings(old)
    after = list_readings(new)
    return diff_fields(
        {name: reading for name, reading in before.items() if name in after},
        {name: reading for name, reading in after.items() if name in before},
    )
