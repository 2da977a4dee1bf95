"""Convert the names and values of secrets and settings to those of environment variables."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Mapping
from typing import Any, Final

from ..errors import UsageError
from .deferred import LazyPattern

# The key in a secret's metadata that keeps the exact spelling of its variable, such as http_proxy.
SPELLING_KEY: Final = "variable"
VARIABLE_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*")

_SEPARATORS: Final = str.maketrans("-./", "___")
# These variables configure HeroCtl, or make a loader or an interpreter run other code.
_PROTECTED: Final = LazyPattern(
    r"(HEROCTL_|LD_|DYLD_|PYTHON|PERL5).*|PATH|BASH_ENV|ENV|NODE_OPTIONS|NODE_PATH|PERLLIB|RUBYOPT"
    r"|RUBYLIB|CLASSPATH|JAVA_TOOL_OPTIONS|JDK_JAVA_OPTIONS|_JAVA_OPTIONS|GCONV_PATH"
    r"|PS4|PROMPT_COMMAND"
)
# These are common in .env files, and their values only turn a behavior on or off.
_HARMLESS: Final = ("PYTHONUNBUFFERED", "PYTHONDONTWRITEBYTECODE")


def check_prefix(prefix: str) -> str:
    """Return `prefix`, or raise UsageError if it could match the names of another service."""
    if prefix[-1:].isalnum():
        raise UsageError(
            f"the prefix {prefix} does not end in a separator", hint=f"write {prefix}/"
        )
    return prefix


def derive_variable_name(relative_name: str, spelling: str = "") -> str:
    """Return the variable for a name without its prefix, such as DB_PASSWORD for db-password.

    `spelling` is used instead if it differs only in case and separators.
    """
    variable = relative_name.translate(_SEPARATORS).upper()
    return spelling if spelling.translate(_SEPARATORS).upper() == variable else variable


def is_protected_variable(variable: str) -> bool:
    """Return whether a variable may be set only by an explicit mapping."""
    return variable not in _HARMLESS and _PROTECTED.fullmatch(variable) is not None


def encode_value(document: Mapping[str, Any]) -> bytes:
    """Return the value in a secret's or setting's document: text as it is, and the rest as JSON."""
    if "value_base64" in document:
        return b64decode(document["value_base64"])
    value = document["value"]
    return (value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)).encode()
