"""Recognize `value and not value.flag` and its variants, where a false value skips the flag.

This module reads bytecode, because a program may have no source. It compares where the program
continues with and without the read, so that the correct `value and value.flag` is not reported.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from dis import Instruction, get_instructions
from types import CodeType
from typing import Final

_NO_EFFECT: Final = ("EXTENDED_ARG", "NOP", "NOT_TAKEN", "PRECALL", "TO_BOOL")
_EXITS: Final = ("RETURN_", "RAISE_", "RERAISE")
_CONSTANTS: Final = {"True": True, "False": False, "None": None}
_MAX_STEPS: Final = 100  # A loop may consist only of jumps.


@dataclass(frozen=True, slots=True)
class _Continuation:
    """What a program does next. The index is not compared, because the compiler duplicates code."""

    index: int = field(compare=False)
    stack: list[bool | None]
    operations: list[str]


def is_read_skipped(code: CodeType, offset: int, flag: str) -> bool:
    """Check whether the truth test at `offset` skips a read of `flag` that would have mattered."""
    try:
        program = list(get_instructions(code))
    except ValueError:  # A constant has more digits than `repr` accepts.
        return False
    test = sum(each.offset <= offset for each in program) - 1
    start = test
    while program[start - 1].opname in ("COPY", "EXTENDED_ARG"):  # The value is also a result.
        start -= 1
    while program[start].opname in ("PRECALL", "CALL"):  # The test is `bool(value)`.
        start += 1
    actual = _follow(program, start, value=False)
    read = _find_read(program, test, _follow(program, start, value=True).index, actual.index, flag)
    if read is None:
        return False
    intended = _follow(program, read + 1, value=False)
    if actual == intended:
        return False
    is_argument = program[read + 1].opname in ("PRECALL", "CALL")
    is_call_reached = actual.operations[-len(intended.operations) :] == intended.operations
    if is_argument and not is_call_reached:
        return False  # Only the skipped function knows what it does with the flag.
    if "@py_assert" in intended.operations[0]:  # pytest has split the condition into statements.
        return False
    if _get_line(program[read]) == _get_line(program[test]):
        return True
    # A wrapped condition compiles like separate statements, so another line needs more evidence:
    # the program continues exactly as if the flag were true.
    is_assertion = "ASSERTION" in intended.operations[0].upper()
    return not is_assertion and actual == _follow(program, read + 1, value=True)


def _get_line(instruction: Instruction) -> int | None:
    return instruction.positions.lineno if instruction.positions else None


def _find_read(
    program: Sequence[Instruction], test: int, if_true: int, if_false: int, flag: str
) -> int | None:
    """Return the index of a read of the tested value's flag that only a true value reaches."""
    for index, each in enumerate(program[if_true:], if_true):
        if index in (test, if_false) or _ends_statement(each, program[index - 1]):
            break
        if (each.opname, each.argval) != ("LOAD_ATTR", flag):
            continue
        if index == if_true or _name_operand(program, index) == _name_operand(program, test):
            return index
    return None


def _ends_statement(instruction: Instruction, previous: Instruction) -> bool:
    if instruction.opname == "POP_TOP":  # After a jump, it only drops an operand of `and` or `or`.
        return not previous.opname.startswith(("POP_JUMP", "NOT_TAKEN"))
    return instruction.opname.startswith((*_EXITS, "STORE_"))


def _name_operand(program: Sequence[Instruction], index: int) -> str:
    """Return the name of the variable or attribute that an instruction operates on."""
    index -= 1
    while program[index].opname in (*_NO_EFFECT, "COPY"):
        index -= 1
    return program[index].argrepr.rpartition(", ")[2]  # One instruction can load two variables.


def _follow(program: Sequence[Instruction], index: int, *, value: bool) -> _Continuation:
    """Evaluate instructions from `index` for as long as they depend only on `value`."""
    stack: list[bool | None] = [value]
    for _ in range(_MAX_STEPS):
        each = program[index]
        jumps = each.opname in ("JUMP_FORWARD", "JUMP_BACKWARD")
        if stack and ("_IF_TRUE" in each.opname or "_IF_FALSE" in each.opname):
            jumps = bool(stack[-1]) == ("_IF_TRUE" in each.opname)
            if not (jumps and each.opname.endswith("_OR_POP")):
                stack.pop()
        elif each.opname == "RETURN_CONST" and each.argrepr in _CONSTANTS:
            return _Continuation(index, [*stack, each.argval], ["RETURN_VALUE "])
        elif not jumps and not _evaluate(each, stack):
            break
        index = [other.offset for other in program].index(each.argval) if jumps else index + 1
    operations = []
    for each in program[index:]:
        operations.append(f"{each.opname} {each.argrepr}")
        if "JUMP" in each.opname or each.opname.startswith(_EXITS):
            break
    return _Continuation(index, stack, operations)


def _evaluate(instruction: Instruction, stack: list[bool | None]) -> bool:
    """Apply an instruction to `stack`. Return False if its result is unknown."""
    match instruction.opname, instruction.argval, stack:
        case "LOAD_CONST" | "LOAD_COMMON_CONSTANT", _, _ if instruction.argrepr in _CONSTANTS:
            stack.append(_CONSTANTS[instruction.argrepr])
        case "COPY", 1, [*_, top]:
            stack.append(top)
        case "POP_TOP", _, [*_, _]:
            stack.pop()
        case "UNARY_NOT", _, [*_, top]:
            stack[-1] = not top
        case "IS_OP" | "COMPARE_OP", 0 | "==", [*_, left, right]:
            stack[-2:] = [left is right]
        case "IS_OP" | "COMPARE_OP", 1 | "!=", [*_, left, right]:
            stack[-2:] = [left is not right]
        case _:
            return instruction.opname in _NO_EFFECT
    return True
