"""Describe where a user's function has raised an exception, without any of its values."""

from __future__ import annotations

import sys
import traceback
from itertools import dropwhile
from types import FrameType
from typing import Final

_OWN_PACKAGE: Final = __name__.partition(".")[0]
_FRAMES_AT_EACH_END: Final = 20  # A RecursionError has a thousand frames.


def locate_user_error(error: BaseException, function: object) -> str:
    """Return the file and line at which the user's `function` has caused `error`.

    The last line of the traceback is often in a library, as for a missing row. If the traceback has
    no line of the user, the function has returned a wrong value, and its definition is given.
    """
    steps = list(traceback.walk_tb(error.__traceback__))
    foreign = [(frame, line) for frame, line in steps if _is_foreign(frame)]
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    in_package = [(frame, line) for frame, line in foreign if _get_package(frame) == package]
    code = getattr(function, "__code__", None)
    if code is not None and not foreign:
        return f"{code.co_filename}, line {code.co_firstlineno}"
    frame, line = (in_package or foreign or steps)[-1]
    return f"{frame.f_code.co_filename}, line {line}"


def format_frames(error: BaseException) -> list[str]:
    """Return the file, line and function of each frame, from the first that is not HeroCtl's.

    Logging with `exc_info` would also give the handlers the message, the source and the variables.
    """
    steps = traceback.walk_tb(error.__traceback__)
    lines = [
        f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}'
        for frame, line in dropwhile(lambda step: not _is_foreign(step[0]), steps)
    ]
    if (omitted := len(lines) - 2 * _FRAMES_AT_EACH_END) > 1:
        lines[_FRAMES_AT_EACH_END:-_FRAMES_AT_EACH_END] = [f"  [{omitted} more frames]"]
    return lines


def _is_foreign(frame: FrameType) -> bool:
    """Check whether a frame is neither HeroCtl's, the standard library's nor a dataclass's."""
    code = frame.f_code
    is_generated = code.co_filename == "<string>" and code.co_name.startswith("__")
    package = _get_package(frame)
    return not (is_generated or package == _OWN_PACKAGE or package in sys.stdlib_module_names)


def _get_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
