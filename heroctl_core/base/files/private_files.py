"""Read files that only their owner may access."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from ...errors import FileFault
from .. import portable
from ..formatting import shell_quote
from ..hidden_values import HiddenBytes
from .mounts import is_accessible_to_others
from .os_errors import wrap_os_errors


def read_private_file(path: Path | str, *, max_bytes: int, any_mode: bool = False) -> bytes:
    """Read a file that only its owner may access, or raise FileFault with a chmod hint.

    `any_mode` skips the permission check. Use it for directories that are private themselves, such
    as systemd's credentials directory.
    """
    with wrap_os_errors(path), open(path, "rb", opener=_open_without_blocking) as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise FileFault(f"{path} is not a regular file", hint="check the path")
        if not any_mode and is_accessible_to_others(path, status):
            mode = stat.S_IMODE(status.st_mode)
            raise FileFault(
                f"{path} can be read or written by others (mode {mode:04o}, must be 0600)",
                hint=_advise_private_mode(Path(path), status.st_uid),
            )
        data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        data = HiddenBytes(data)
        raise FileFault(f"{path} has more than {max_bytes} bytes", hint="check the path")
    return data


def _open_without_blocking(path: str, flags: int) -> int:
    """Open a file for `open`, which unlike `os.fdopen` closes it again if it is a directory."""
    return os.open(path, flags | portable.O_NONBLOCK)


def _advise_private_mode(path: Path, owner: int) -> str:
    command = f"chmod 600 {shell_quote(path)}"
    if (user := os.geteuid()) in (0, owner):
        return command
    return (
        f"it belongs to user {owner:d}: make user {user:d} its owner (in a data directory, "
        f"the owner of everything), then run: {command}"
    )
