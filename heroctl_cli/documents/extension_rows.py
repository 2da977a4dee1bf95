"""The rows of an extension as documents, whose kind is ext-NAME.

The body of such a document holds its `row` as bytes until it is sent, because the base64 of a
large table would exceed the memory that the manual asks for.
"""

from __future__ import annotations

import base64
from typing import Any, Final

from .reading import ResourceDocument

KIND_PREFIX: Final = "ext-"
_FRAMING_BYTES: Final = 48  # An upper bound for a row's digest and other fields in a transaction.


def is_row_kind(kind: str) -> bool:
    """Check whether a kind names the table of an extension."""
    return kind.startswith(KIND_PREFIX)


def encode_body(document: ResourceDocument) -> dict[str, Any]:
    """Return the body of any document as the API accepts it."""
    if not is_row_kind(document.kind):
        return document.body
    return document.body | {"row": base64.b64encode(document.body["row"]).decode()}


def estimate_row_bytes(document: ResourceDocument | None) -> int:
    """Return the space that a row takes in a transaction, or 0 for any other document."""
    if document is None or not is_row_kind(document.kind):
        return 0
    key_bytes = 2 * len(document.name.encode())  # The key is also in the write's condition.
    return len(document.body["row"]) + len(document.kind) + key_bytes + _FRAMING_BYTES
