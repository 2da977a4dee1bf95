"""Log truth tests that probably do not mean what their author intended.

Most objects with a negative answer stay true, because programs also use `if result:` to tell them
from None. A denied `Decision` is false, so that idiom mistakes it for None. This module does not
use `warnings`, which `-W error` would turn into an exception in such a program.
"""

from __future__ import annotations

import sys
import threading
from types import CodeType, FrameType
from typing import Final

_MAX_LOGGED_LINES: Final = 1000  # Generated code can have any number of file names.
_logged_lines: Final[set[tuple[str, int]]] = set()
_MAX_CHECKED_TESTS: Final = 1000
# Hashing code is slow, so the key has its id. The value keeps that id from being reused.
_checked_tests: Final[dict[tuple[int, int], CodeType]] = {}
_denial_logged: Final = threading.Lock()  # The thread that logs acquires it and keeps it.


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


def log_skipped_denial() -> None:
    """Warn once about `if decision and not decision.allowed`. Call this from `__bool__`."""
    caller = sys._getframe(1).f_back
    if caller is None or "allowed" not in caller.f_code.co_names or _denial_logged.locked():
        return
    code = caller.f_code
    test = (id(code), caller.f_lasti)
    if test in _checked_tests:
        return
    if sys.is_finalizing():  # A late `__del__` method cannot import anything.
        return
    import logging  # Importing the library needs neither of these.

    from .skipped_reads import is_read_skipped

    if len(_checked_tests) >= _MAX_CHECKED_TESTS:
        _checked_tests.clear()
    _checked_tests[test] = code
    if is_read_skipped(code, caller.f_lasti, "allowed") and _denial_logged.acquire(blocking=False):
        logging.getLogger("heroctl").warning(
            "%s:%s: a denied Decision is false, so this condition never reads `allowed` and may "
            "let a denied caller in; use `if not decision.allowed`, or `decision is not None` to "
            "test for existence. Only the first such condition is logged",
            code.co_filename,
            caller.f_lineno,
        )
