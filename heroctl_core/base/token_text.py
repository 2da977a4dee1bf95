"""Recognize the text of an access token, also within the output of the command that created it."""

from __future__ import annotations

import re
from typing import Final

# The groups are the accessor and the secret.
TOKEN_PATTERN: Final = re.compile(r"\bheroctl_([a-z0-9]{1,64})_([A-Za-z0-9_-]{43})(?![\w-])")


def find_tokens(text: str) -> set[str]:
    return {match[0] for match in TOKEN_PATTERN.finditer(text)}


def extract_token(text: str) -> str:
    """Return the token in `text` if it contains exactly one, or else `text` unchanged."""
    tokens = find_tokens(text)
    return tokens.pop() if len(tokens) == 1 else text
