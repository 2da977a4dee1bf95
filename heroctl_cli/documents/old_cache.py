"""Delete the files in which release 0.6.0 cached the documents of `apply` as plain text."""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from heroctl_core.base.portable import IS_WINDOWS

_FILE_NAME: Final = re.compile(r"[0-9a-f]{32}(\.partial)?")
_FILE_START: Final = re.compile(rb"\d{1,10}\n[0-9a-f]{64} \[")  # a checksum, then the first entry


def delete_old_cache() -> None:
    """Delete this user's cache files, and their directories if nothing else is in them.

    A failure is not reported, because nothing reads these files and the next run tries again.
    """
    with suppress(OSError, RuntimeError):  # RuntimeError means that there is no home directory.
        base = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        directory = base / "heroctl" / "apply"
        for path in directory.iterdir():
            with suppress(OSError):
                if _is_own_cache_file(path):
                    path.unlink()
        directory.rmdir()
        directory.parent.rmdir()


def _is_own_cache_file(path: Path) -> bool:
    status = path.lstat()
    is_own = IS_WINDOWS or status.st_uid == os.geteuid()
    if not (is_own and stat.S_ISREG(status.st_mode) and _FILE_NAME.fullmatch(path.name)):
        return False
    with path.open("rb") as file:
        start = file.read(100)
    return not start or _FILE_START.match(start) is not None  # A killed run may leave an empty one.
