"""The name, directories and environment of this process's user. A container may lack each."""

from __future__ import annotations

import os
import socket
from pathlib import Path

from ..errors import FileFault, UsageError


def describe_process() -> str:
    """Return the name under which this process holds locks: user, host and pid."""
    import getpass  # Most clients never need this import.

    try:
        user = getpass.getuser()
    except (KeyError, ImportError, OSError):  # Since Python 3.13, it is always OSError.
        user = str(os.getuid()) if hasattr(os, "getuid") else "unknown"
    return f"{user}@{socket.gethostname()}, pid {os.getpid()}"


def expand_home(path: str, hint: str = "set HOME") -> Path:
    """Return `path` with a leading ~ expanded, or raise UsageError with `hint`."""
    try:
        return Path(path).expanduser()
    except RuntimeError:
        raise UsageError(f"{path}: the user has no home directory", hint=hint) from None


def expand_own_home(path: str | os.PathLike[str]) -> str:
    """Expand a first component of ~, or raise UsageError if the user has no home directory.

    `~name` stays a relative path, because a program may already have its data there.
    """
    text = os.fspath(path)
    if text.replace(os.sep, "/").partition("/")[0] != "~":
        return text
    return str(expand_home("~").joinpath(*Path(text).parts[1:]))


def find_temp_dir() -> Path:
    """Return the directory for temporary files, or raise FileFault if none is writable."""
    import tempfile  # This import is slow.

    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError as error:
        raise FileFault(
            "no directory for temporary files is writable",
            hint="mount a volume at /tmp, or set TMPDIR to a writable directory",
        ) from error


def check_environment_selects_one_cluster() -> None:
    """Raise UsageError if HEROCTL_ADDR is set together with another way to select a cluster.

    HEROCTL_CONFIG is no conflict, because the `env` file of `heroctl dev` sets both variables for
    one cluster.
    """
    for other in ("HEROCTL_CONTEXT", "HEROCTL_DATA_DIR"):
        if os.environ.get("HEROCTL_ADDR") and (value := os.environ.get(other)):
            raise UsageError(
                f"HEROCTL_ADDR and {other} ({value}) both select a cluster",
                hint=f"keep one of them: unset HEROCTL_ADDR, or: unset {other}",
            )
