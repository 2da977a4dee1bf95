"""Describe rejected configuration values without revealing secrets."""

from __future__ import annotations

import re
from typing import Final

from ..base.formatting import did_you_mean
from ..base.hidden_values import get_plain_type
from ..base.json_text import Path
from ..base.redaction import HIDDEN, looks_like_path
from .model import Config
from .options import list_keys
from .secret_paths import SECRET_KEYS, is_secret_path

_TYPE_NAMES: Final[dict[type, str]] = {
    bool: "true or false",
    int: "a whole number",
    list: "a list",
    dict: "a mapping",
}
_BOOLEAN_WORDS: Final = {"yes": "true", "on": "true", "no": "false", "off": "false"}
_LEADING_ZEROS: Final = re.compile("0+([0-9]{1,18})")
_USER_AND_PASSWORD: Final = re.compile("//.*@")
# In these blocks, wrong indentation or a mistyped key can put a secret under any other key.
_SENSITIVE_KEYS: Final = frozenset({"alerts", "clusters", "drill", "secrets", "storage", "tls"})
_HARMLESS_TEXT: Final = re.compile(r"[a-z0-9._:/\[\]-]{0,48}|[A-Za-z -]{1,16}")


def describe_unknown_key(name: str, block: type) -> str:
    """Describe a key that `block` does not have, and suggest the intended one."""
    allowed = list_keys(block)
    nested_keys = [
        f"{key.name}.{name}"
        for key in allowed.values()
        if block is Config and key.is_block and not key.container and name in list_keys(key.type)
    ]
    suggestion = (
        f"; did you mean {' or '.join(nested_keys)}?"
        if nested_keys
        else did_you_mean(name, list(allowed))
    )
    return f"unknown key{suggestion}; allowed: {', '.join(allowed)}"


def describe_wrong_type(
    path: Path, value: object, expected: type, spelling: str | None, *, is_quoted: bool = True
) -> str:
    """Return the error message for a configuration value that has the wrong type.

    If the value is a number, `spelling` may give its original text in the file, such as `3.10`.
    If it is text, `is_quoted` says whether it may have been written in quotes.
    """
    placeholder = _get_placeholder_if_secret(path, value, is_misplaced=expected in (list, dict))
    advice = ""
    if expected is str and not placeholder and isinstance(value, int | float):
        advice = ": quote this"
    elif expected in (int, bool) and isinstance(value, str):
        advice = ", without quotes" if is_quoted else ""
        if not placeholder and (correction := _correct_spelling(value, expected)):
            advice = f": write {correction}"
    description = placeholder or spelling or describe_value(path, value)
    return f"is {description}; allowed: {_TYPE_NAMES.get(expected, 'text')}{advice}"


def _correct_spelling(text: str, expected: type) -> str | None:
    """Return the accepted spelling of a number such as `030`, or of a boolean such as `yes`."""
    if expected is bool:
        return _BOOLEAN_WORDS.get(text.lower())
    match = _LEADING_ZEROS.fullmatch(text)
    return None if match is None else match[1]


def describe_failed_check(path: Path, value: object, error: ValueError) -> str:
    """Return the message of `error`, without the value if that may be a secret."""
    if _may_be_secret(path, value, is_misplaced=False):
        return str(error).replace(repr(value), "the value")
    return str(error)


def describe_value(path: Path, value: object) -> str:
    """Return a short description of a value, or a placeholder if it may be a secret."""
    if placeholder := _get_placeholder_if_secret(path, value, is_misplaced=False):
        return placeholder
    if isinstance(value, dict | list):
        return _TYPE_NAMES[get_plain_type(value)]
    text = "empty" if value is None else _USER_AND_PASSWORD.sub("//(hidden)@", repr(value))
    return text if len(text) <= 60 else text[:57] + "..."


def _get_placeholder_if_secret(path: Path, value: object, *, is_misplaced: bool) -> str | None:
    if SECRET_KEYS.intersection(path[-1:]):
        return "a secret of another type"
    return HIDDEN if _may_be_secret(path, value, is_misplaced=is_misplaced) else None


def _may_be_secret(path: Path, value: object, *, is_misplaced: bool) -> bool:
    """Return whether a rejected value may be a secret written in the wrong place.

    `is_misplaced` means that a list or a mapping belongs at `path`.
    """
    if not isinstance(value, str | int | float) or isinstance(value, bool):
        return False
    key = next((part for part in reversed(path) if isinstance(part, str)), "")
    if key.endswith("_file") or is_secret_path(path):
        return not looks_like_path(str(value))
    if not isinstance(value, str) or _SENSITIVE_KEYS.isdisjoint(path):
        return False
    if is_misplaced or ("alerts" in path and "/" in value):
        return True
    return not _HARMLESS_TEXT.fullmatch(_USER_AND_PASSWORD.sub("//", value))
