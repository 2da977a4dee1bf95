"""The placeholder for a value whose environment variable only the service has.

A command that does not use the value must still work. An entry with a placeholder is kept, because
a restore that silently ignored a destination could select an older state.
"""

from __future__ import annotations

import re
from typing import Final

from ..base.interpreter import is_dedicated_process

# These keys hold credentials, which operators often give to the service alone.
DEFERRED_KEYS: Final = frozenset({"url", "access_key_id", "secret_access_key"})
UNSET_VARIABLE: Final = "the environment has no variable"

_PLACEHOLDER: Final = re.compile(rf"\(({UNSET_VARIABLE} .+)\)")


def build_placeholder(label: str) -> str:
    """Return the text that stands for a value whose variable, called `label`, is not set."""
    return f"({UNSET_VARIABLE} {label})"


def advise_setting_variable() -> str:
    """Return the hint for a variable that this process needs, but does not have."""
    if is_dedicated_process():
        return "give the variable to the service, as with EnvironmentFile=, and restart it"
    return "set the variable for this process; sudo keeps it only with --preserve-env=NAME"


def find_unset_variable_error(value: str | None) -> str | None:
    """Return why `value` cannot be used if it is a placeholder, or else None."""
    match = _PLACEHOLDER.fullmatch(value or "")
    return None if match is None else match[1]
