"""Count the bytes of single-request uploads, so that a closing node sees a long one advance."""

from __future__ import annotations

from collections import Counter
from typing import Final

_SENT_BYTES: Final = Counter[str]()  # A lost update is harmless, because only a rise matters.


def record_sent_bytes(destination: str, size_bytes: int) -> None:
    _SENT_BYTES[destination] += size_bytes


def count_sent_bytes(destination: str) -> int:
    return _SENT_BYTES[destination]
