"""Look up commands by their kind number, and convert them to and from [kind, body] lists."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

from . import acl_commands, cluster_commands, commands, lock_commands
from .commands import EXPECT, Command, Expectation

KINDS: Final[dict[int, type[Command]]] = {
    member.kind: member
    for module in (commands, acl_commands, cluster_commands, lock_commands)
    for member in vars(module).values()
    if isinstance(member, type) and issubclass(member, Command) and hasattr(member, "kind")
}
FIELD_COUNTS: Final = {kind: len(command.__match_args__) for kind, command in KINDS.items()}
# Getters for the field values in order. An attrgetter with one name returns the bare value.
_FIELD_GETTERS: Final[dict[type[Command], Callable[[Command], Any]]] = {
    command: attrgetter(*command.__match_args__) for command in KINDS.values()
}


def to_operation(command: Any) -> list[Any]:
    """Convert a command or expectation to [kind, body], or raise TypeError."""
    if isinstance(command, Expectation):
        return [EXPECT, [command.table, command.key, command.revision]]
    if type(command) not in _FIELD_GETTERS:
        raise TypeError(f"{type(command).__name__} is not a command")
    values = _FIELD_GETTERS[type(command)](command)
    if (type(command) is cluster_commands.CommitRestore and command.is_recorded is False) or (
        type(command) is lock_commands.BreakLock and command.expect is None
    ):
        values = values[:-1]
    return [command.kind, [values] if len(command.__match_args__) == 1 else list(values)]


def from_operation(operation: list[Any]) -> Command:
    """Convert [kind, body] back to a command. Invalid input raises KeyError or TypeError."""
    kind, body = operation
    command_class: Callable[..., Command] = KINDS[kind]
    return command_class(*body)
