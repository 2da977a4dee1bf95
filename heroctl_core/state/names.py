"""Validate resource names. A valid name is also safe to use as a relative path."""

from __future__ import annotations

import re
from typing import Final

from .. import limits

TASK_LOCK_PREFIX: Final = "task/"  # A task's lock is named by this prefix and the task's name.
RESTORE_TEST_JOB: Final = "heroctl-restore-test"  # A restore test writes it to the restored state.

# These are listed explicitly because `str.isprintable` depends on Python's Unicode tables, and
# nodes with different Python versions must agree.
_CONTROLS: Final = "\x00-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff\\ud800-\\udfff"
_PLAIN: Final = re.compile(r"[A-Za-z0-9_-][A-Za-z0-9_.-]*(?<!\.)")
_HIDDEN: Final = re.compile(f"[{_CONTROLS}]")


def has_hidden_characters(text: str) -> bool:
    """Check whether text contains a control, invisible or direction-changing character."""
    return _HIDDEN.search(text) is not None


def find_name_error(name: object) -> str | None:
    """Return why `name` is not a valid resource name, or None if it is valid.

    A name has 1 to limits.NAME_BYTES bytes and no control or invisible characters. Its
    "/"-separated segments are not empty or ".", and contain no ".." or backslash, so it cannot
    escape a directory.
    """
    if type(name) is not str:
        return f"must be text, not {type(name).__name__}"
    if not name:
        return "is empty"
    if len(name) <= limits.NAME_BYTES and _PLAIN.fullmatch(name) and ".." not in name:
        return None  # This is the fast path for nearly every name.
    if has_hidden_characters(name):
        return "has a control or invisible character"
    size = len(name.encode())
    if size > limits.NAME_BYTES:
        return f"has {size} bytes, the limit is {limits.NAME_BYTES}"
    return _find_unsafe_path_error(name)


def _find_unsafe_path_error(name: str) -> str | None:
    if name.startswith("/"):
        return 'begins with "/"'
    if ".." in name:
        return 'has ".." in it'
    if "\\" in name:
        return "has a backslash in it"
    for segment in name.split("/"):
        if segment in {"", "."}:
            return f'has the segment "{segment}"'
        if segment != segment.strip(" "):
            return "has a space at the edge of a segment"
    return None
