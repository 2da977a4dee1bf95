"""The binary form of a list, in which a node sends rows to our clients without decoding them.

A client asks for it with a header, and a node that ignores the header answers in JSON. The body is
a sequence of msgpack values: the name and the fields of each row, and finally an array with the
cursor. The spaces that keep a slow response alive are small integers in msgpack.

The codec is imported late, because every command loads this module and few need msgpack.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

FORM_HEADER: Final = "X-Heroctl-Form"
STORED_FORM: Final = "stored-1"
STORED_TYPE: Final = "application/vnd.heroctl.rows"


def encode_rows(rows: Iterable[tuple[str, bytes]]) -> bytes:
    """Encode a part of a list. A stored row is already a msgpack map."""
    from ..base.codec import pack

    return b"".join([part for name, row in rows for part in (pack(name), row)])


def encode_end(next_name: str | None) -> bytes:
    """Encode the end of a list, with the cursor of the next page."""
    from ..base.codec import pack

    return pack([next_name])


def decode_page(body: bytes) -> Any:
    """Return a page whose items are the stored fields of each row, with its `name`.

    Raises:
        ValueError: The body is incomplete or malformed.
    """
    from ..base.codec import iter_values

    items = []
    name = None
    for value in iter_values(body):
        if type(value) is str:
            name = value
        elif type(value) is dict:
            value["name"] = name
            items.append(value)
        elif type(value) is list and value:
            return {"items": items, "next": value[0]}
    raise ValueError("the list has no end")
