"""Keep secrets out of errors and logs when they were typed in the wrong place.

Code that handles a secret never quotes it. This module covers the remaining case: a token, key or
password that ends up where a path, an address, a name or a key of a document was expected.
"""

from __future__ import annotations

import os
import re
from typing import Final

HIDDEN: Final = "(hidden)"

_RECOGNIZABLE_SECRET: Final = re.compile(
    r"heroctl_[0-9a-f]{16}_[\w-]+"  # an access token
    r"|(?<![A-Za-z0-9+])[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=(?![\w+/=])"  # a backup key
    r"|-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?)(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)"
    # The credentials in a URL. A password may contain "/" and "@", but HOST:PORT/a@b is a path.
    r"|(?<=://)(?:[^\s/@:]*:(?![0-9]+[/,])\S{0,256}|[^\s/@:]{1,256})(?=@)"
)
_WORD: Final = re.compile(
    r"[a-z][a-z0-9_.-]{0,23}|[a-z_]{1,32}|[A-Z_]{1,32}|[a-z]*(?:[A-Z][a-z]+){1,4}"
)
_PATH_START: Final = re.compile(r"/[a-z_.-]+(?:/|\Z)|\.{1,2}/|~/")
_FILE_NAME: Final = re.compile(r"[a-z0-9._-]{0,31}")
_FILE_EXTENSION: Final = re.compile(r"\.(?:[a-z]{2,5}|token|secret|password)\Z")


def redact(text: str) -> str:
    """Replace tokens, backup keys, private keys and URL credentials in `text` with a marker."""
    return _RECOGNIZABLE_SECRET.sub(HIDDEN, text)


def is_plain_word(text: str) -> bool:
    """Return whether `text` looks like a keyword or name rather than a generated secret."""
    return _WORD.fullmatch(text) is not None


def looks_like_path(text: str | os.PathLike[str]) -> bool:
    """Return whether `text` names a file, rather than being the secret that belongs in the file."""
    text = os.fspath(text)
    if "\n" in text or ":/" in text:
        return False
    is_path = _PATH_START.match(text) and _FILE_NAME.fullmatch(text.rpartition("/")[2])
    return bool(is_path or _FILE_EXTENSION.search(text)) or os.path.lexists(text)
