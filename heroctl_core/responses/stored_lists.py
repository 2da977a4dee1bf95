"""The binary form of a list, in which a node sends rows to our clients without decoding them.

A client asks for it with a header, and a node that ignores the header answers in JSON. The body is
a sequence of msgpack values: arrays of [name, row] pairs, and finally a map with `next`. The spaces
that keep a slow response alive are small integers in msgpack.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from ..base.codec import iter_values, pack_frame, unpack

FORM_HEADER: Final = "X-Heroctl-Form"
STORED_FORM: Final = "stored-1"
STORED_TYPE: Final = "application/vnd.heroctl.rows"


def encode_rows(rows: Sequence[tuple[str, bytes]]) -> bytes:
    """Encode a part of a list."""
    return pack_frame(rows)


def encode_end(next_name: str | None) -> bytes:
    """Encode the end of a list, with the cursor of the next page."""
    return pack_frame({"next": next_name})


def decode_page(body: bytes) -> Any:
    """Return a page whose items are the stored fields of each row, with its `name`.

    Raises:
        ValueError: The body is incomplete or malformed.
    """
    items = []
    try:
        for part in iter_values(body):
            if type(part) is dict:
                return {"items": items, "next": part["next"]}
            if type(part) is not int:
                items += [{**unpack(row), "name": name} for name, row in part]
    except (KeyError, TypeError) as error:
        raise ValueError("the list is malformed") from error
    raise ValueError("the list has no end")
