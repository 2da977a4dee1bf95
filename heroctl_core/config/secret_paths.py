"""Decide which values of a document or of server.yaml an error message may quote."""

from __future__ import annotations

import re
from typing import Final

from ..base.formatting import did_you_mean
from ..base.json_text import Path

SECRET_KEYS: Final = frozenset({"value", "secret_access_key", "url"})
_SECRET_WORD: Final = re.compile(r"secret|passw|token|base64|key(?:_file)?$|^url", re.I)


def is_secret_path(path: Path) -> bool:
    """Return whether the value at `path` may be a secret, even if its key is misspelled."""
    key = next((part for part in reversed(path) if isinstance(part, str)), "")
    return bool(_SECRET_WORD.search(key) or did_you_mean(key, SECRET_KEYS))
