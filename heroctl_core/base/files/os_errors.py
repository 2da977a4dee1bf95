"""Convert an error of the operating system to a FileFault that names the file and has a hint."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ...errors import FileFault
from ..interpreter import is_dedicated_process
from .access_advice import advise_handover, advise_service_access
from .names import LOCK_NAME

_OWNER_HINT: Final = "run the command as the user who owns the path, or choose another path"
_HINTS: Final = {
    errno.ENOSPC: "free some space or choose another directory, then try again",
    errno.EDQUOT: "this user's disk quota is exhausted: free some space, then try again",
    errno.EROFS: "the file system is mounted read-only: choose another directory",
    errno.EPERM: _OWNER_HINT,
    errno.ENOENT: "check the path",
    errno.EIO: "the disk reports errors: check the kernel log and use another disk",
}


@contextmanager
def wrap_os_errors(path: Path | str) -> Iterator[None]:
    """Convert an OSError raised in this block to a FileFault that names `path`."""
    try:
        yield
    except OSError as error:
        text = error.strerror or str(error)
        hint = advise_access(path) if error.errno == errno.EACCES else _HINTS.get(error.errno or 0)
        raise FileFault(f"{path}: {text.lower()}", hint=hint) from error


def advise_access(path: str | os.PathLike[str], *, through_group: bool = False) -> str:
    """Return the hint for a denied path. `advise_service_access` describes `through_group`."""
    if not through_group and (advice := advise_handover(Path(path), LOCK_NAME)):
        return advice
    if is_dedicated_process():
        return advise_service_access(Path(path), through_group=through_group)
    return _OWNER_HINT
