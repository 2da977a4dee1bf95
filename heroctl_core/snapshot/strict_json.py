"""Strict JSON for the unencrypted members of an archive.

Input must be valid UTF-8 of at most 1 MiB, without duplicate keys, NaN, infinity or lone
surrogates. Anything else raises ValueError.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from typing import Any, Final

from .. import limits
from ..base.json_text import build_dict_rejecting_duplicates, reject_nan_or_infinity
from ..state.names import has_hidden_characters

_UINT_MAX: Final = 2**63 - 1


def dump_json(tree: Mapping[str, object]) -> bytes:
    """Serialize `tree` as indented UTF-8 JSON with one trailing newline."""
    return (json.dumps(tree, indent=2, ensure_ascii=False, allow_nan=False) + "\n").encode()


def load_json(data: bytes) -> dict[str, Any]:
    """Parse a JSON object strictly, or raise ValueError."""
    if len(data) > limits.ARCHIVE_JSON_BYTES:
        raise ValueError(f"{len(data)} bytes, more than {limits.ARCHIVE_JSON_BYTES}")
    try:
        tree = json.loads(
            data.decode("utf-8", errors="strict"),
            object_pairs_hook=build_dict_rejecting_duplicates,
            parse_constant=reject_nan_or_infinity,
            parse_float=_parse_finite_float,
        )
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not strict JSON: {error}") from error
    if not isinstance(tree, dict):
        raise ValueError("not a JSON object")
    return tree


def read_text(tree: dict[str, Any], key: str) -> str:
    """Return a string field that is safe to print: at most 4 KiB, no control characters."""
    value = tree.get(key)
    if not isinstance(value, str) or len(value.encode()) > limits.ARCHIVE_KEY_BYTES:
        raise ValueError(f"{key} is not a string, or is too long")
    if has_hidden_characters(value):
        raise ValueError(f"{key} has control characters")
    return value


def read_uint(tree: dict[str, Any], key: str) -> int:
    """Return an integer field between 0 and 2^63-1, or raise ValueError."""
    value = tree.get(key)
    if type(value) is not int or not 0 <= value <= _UINT_MAX:
        raise ValueError(f"{key} is not an integer from 0 to 2^63-1")
    return value


def read_object(tree: dict[str, Any], key: str) -> dict[str, Any]:
    """Return a field that is a JSON object, or raise ValueError."""
    value = tree.get(key)
    if not isinstance(value, dict):
        raise ValueError(f"{key} is not a JSON object")
    return value


def read_list(tree: dict[str, Any], key: str, max_items: int) -> list[Any]:
    """Return a list field with at most `max_items` items, or raise ValueError."""
    value = tree.get(key)
    if not isinstance(value, list) or len(value) > max_items:
        raise ValueError(f"{key} is not a list of at most {max_items} items")
    return value


def _parse_finite_float(digits: str) -> float:
    value = float(digits)
    if not math.isfinite(value):
        raise ValueError(f"{digits[:20]} is too large")
    return value
