"""Parse, check and compare JSON values."""

from ..base.json_text import diff_fields, is_same_json, looks_like_json
from ..base.json_text import load as load_json
from ..base.text import (
    TextParseError,
    check_name,
    describe_character,
    find_stray_character,
    from_base64,
)
from ..values.deny_patterns import list_pattern_warnings

__all__ = [
    "TextParseError",
    "check_name",
    "describe_character",
    "diff_fields",
    "find_stray_character",
    "from_base64",
    "is_same_json",
    "list_pattern_warnings",
    "load_json",
    "looks_like_json",
]
