"""Every command by its number in the log, and as a part of a transaction."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

from . import acl_commands, cluster_commands, commands, lock_commands
from .commands import (
    EXPECT,
    CallExtension,
    Command,
    Expectation,
    PutIngress,
    PutJob,
    PutJobStatus,
    PutNode,
    PutSecret,
    PutSetting,
    PutTask,
    RevertJob,
    RevertSecret,
    RevertSetting,
    Transaction,
)

# What a caller may fill the state with. The rest makes it smaller, has a bound of its own, or is
# needed to lead a full cluster out of it.
_FILLING: Final = frozenset(
    {
        *(CallExtension, PutIngress, PutJob, PutJobStatus, PutNode, PutSecret),
        *(PutSetting, PutTask, RevertJob, RevertSecret, RevertSetting),
    }
)
KINDS: Final[dict[int, type[Command]]] = {
    each.kind: each
    for module in (commands, acl_commands, cluster_commands, lock_commands)
    for each in vars(module).values()
    if isinstance(each, type) and issubclass(each, Command) and hasattr(each, "kind")
}
FIELD_COUNTS: Final = {kind: len(command.__match_args__) for kind, command in KINDS.items()}
# Field values in order; attrgetter with one name gives the bare value.
_BODIES: Final[dict[type[Command], Callable[[Command], Any]]] = {
    command: attrgetter(*command.__match_args__) for command in KINDS.values()
}


def operation(command: Any) -> list[Any]:
    """The command or expectation as a part of a Transaction; TypeError for anything else."""
    if isinstance(command, Expectation):
        return [EXPECT, [command.table, command.key, command.revision]]
    if type(command) not in _BODIES:
        raise TypeError(f"{type(command).__name__} is no command")
    values = _BODIES[type(command)](command)
    return [command.kind, [values] if len(command.__match_args__) == 1 else list(values)]


def part_of(operation: list[Any]) -> Command:
    """The command again; KeyError or TypeError for what `operation` did not make."""
    kind, body = operation
    made: Callable[..., Command] = KINDS[kind]
    return made(*body)


def fills(command: Command) -> bool:
    """Whether callers can fill the state with such commands, alone or in a transaction."""
    if isinstance(command, Transaction):
        return any(KINDS.get(kind) in _FILLING for kind, _ in command.operations)
    return type(command) in _FILLING
