"""The file that `heroctl template` keeps current, and the commands that check and load it."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Final

from heroctl_core.base import portable
from heroctl_core.base.files.config_files import ConfigFile, run_shell_command
from heroctl_core.errors import UsageError

from ..terminal import signals

COMMAND_TIMEOUT_S: Final = 60.0
_NEW_FILE: Final = "{}"


def build_target(
    path: Path, mode: str | None, owner: str | None, check: str | None, then: str | None
) -> ConfigFile:
    """Return the file that these options describe, or raise UsageError."""
    if mode is not None and not re.fullmatch("0?[0-7]{3}", mode):
        raise UsageError(f"--mode {mode} is not an octal mode, such as 640")
    if check and _NEW_FILE not in check:
        check += f" {_NEW_FILE}"  # It would otherwise check the old file.

    def check_new_file(new_path: Path) -> None:
        name = str(new_path.absolute())
        quoted = f'"{name}"' if portable.IS_WINDOWS else shlex.quote(name)
        command = str(check).replace(_NEW_FILE, quoted)
        _run_shell(command, f"{path} was not replaced, because --check")

    def reload() -> None:
        _run_shell(str(then), f"{path} is current, but --then")

    return ConfigFile(
        path,
        mode=None if mode is None else int(mode, 8),
        owner=(-1, -1) if owner is None else _look_up_owner(owner),
        check=check_new_file if check else None,
        reload=reload if then else None,
    )


def _run_shell(command: str, subject: str) -> None:
    """Run a command that holds only the user's own text, never a value."""
    try:
        run_shell_command(command, subject, timeout_s=COMMAND_TIMEOUT_S)
    finally:
        signals.reap_orphans([])


def _look_up_owner(text: str) -> tuple[int, int]:
    """Return the ids for USER, USER:GROUP or :GROUP. The one that is not given is -1."""
    portable.require_posix("--owner")
    import grp  # Windows has neither module.
    import pwd

    def look_up(name: str, find_id: Callable[[], int]) -> int:
        if not name:
            return -1
        try:
            return int(name) if re.fullmatch("[0-9]{1,9}", name) else find_id()
        except KeyError:
            raise UsageError(f"--owner {text}: this machine has no user or group {name}") from None

    user, _, group = text.partition(":")
    return (
        look_up(user, lambda: pwd.getpwnam(user).pw_uid),
        look_up(group, lambda: grp.getgrnam(group).gr_gid),
    )
