"""Run code between two bytecodes of a function, as a thread switch would."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, TypeVar

T = TypeVar("T")


def interleave(
    function: Callable[[], T], on_step: Callable[[], object], event: str = "opcode"
) -> T:
    """Call `function`, and call `on_step` before each of its bytecodes, or each "line".

    The steps of the functions that it calls are included. Compiled code has none.
    """

    def trace(frame: FrameType, traced_event: str, _argument: object) -> Any:
        frame.f_trace_opcodes = event == "opcode"
        if traced_event == event:
            on_step()
        return trace

    previous = sys.gettrace()
    sys._getframe().f_trace_opcodes = True  # Python 3.12 traces no bytecodes without this.
    sys.settrace(trace)
    try:
        return function()
    finally:
        sys.settrace(previous)


def interrupt_at(function: Callable[[], object], action: Callable[[], object], step: int) -> bool:
    """Call `action` before bytecode `step` of `function`, and return whether it has that many."""
    steps = 0

    def count_step() -> None:
        nonlocal steps
        steps += 1
        if steps == step:
            action()

    interleave(function, count_step)
    return steps >= step
