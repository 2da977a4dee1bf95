"""The placeholder for a value whose environment variable only the service has.

A command that does not use the value must still work. An entry with a placeholder is kept, because
a restore that silently ignored a destination could select an older state.
"""

from __future__ import annotations

import re
from typing import Final

# These keys hold credentials, which operators often give to the service alone.
DEFERRED_KEYS: Final = frozenset({"url", "access_key_id", "secret_access_key"})
UNSET_VARIABLE_HINT: Final = (
    "set the variable for this command too; under sudo, pass it with --preserve-env=NAME"
)

_PLACEHOLDER: Final = re.compile(r"\((the environment has no variable .+)\)")


def build_placeholder(label: str) -> str:
    """Return the text that stands for a value whose variable, called `label`, is not set."""
    return f"(the environment has no variable {label})"


def find_unset_variable_error(value: str | None) -> str | None:
    """Return why `value` cannot be used if it is a placeholder, or else None."""
    match = _PLACEHOLDER.fullmatch(value or "")
    return None if match is None else match[1]
