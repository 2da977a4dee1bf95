"""Log a truth test of an object that is always true, although it holds a negative answer.

Such objects stay true, because programs also use `if result:` to tell them from None. This module
does not use `warnings`, which `-W error` would turn into an exception in such a program.
"""

from __future__ import annotations

import sys
from types import FrameType
from typing import Final

_MAX_LOGGED_LINES: Final = 1000  # Generated code can have any number of file names.
_logged_lines: Final[set[tuple[str, int]]] = set()


def log_misleading_truth_test(value: object, fact: str, alternative: str) -> None:
    """Warn once for each line of the user's program. Call this from `value.__bool__`."""
    caller: FrameType | None = sys._getframe().f_back
    if caller is not None and caller.f_code.co_name == "__bool__":  # Compiled code has no frame.
        caller = caller.f_back
    if caller is None:
        return
    if str(caller.f_globals.get("__name__")).startswith(("heroctl_core.", "heroctl_cli.")):
        return
    line = (caller.f_code.co_filename, caller.f_lineno)
    if line in _logged_lines or len(_logged_lines) >= _MAX_LOGGED_LINES:
        return
    _logged_lines.add(line)
    import logging  # Importing the library does not need it.

    logging.getLogger("heroctl").warning(
        "%s:%s: %s, but a %s object is always true; use %s, or `is not None` to test for existence",
        *line,
        fact,
        type(value).__name__,
        alternative,
    )
