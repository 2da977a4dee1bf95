"""The results of commands that run in the test's process."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class CommandResult:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str


Cli = Callable[..., CommandResult]
CheckedCli = Callable[..., str]  # It checks the exit code itself, and returns all output.


def list_changes(done: Any) -> list[tuple[str, str]]:
    """Return the action and name of every change in a JSON result."""
    assert done.code == 0, done.err
    return [(change["action"], change["name"]) for change in json.loads(done.out)["changes"]]
