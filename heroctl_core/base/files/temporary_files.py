"""Temporary directories whose errors explain how to choose a larger disk."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ...errors import FileFault
from ..user import find_temp_dir
from .os_errors import wrap_os_errors

_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)


@contextmanager
def temporary_directory(spool: Path | None = None) -> Iterator[Path]:
    """Create a private directory in `spool`, or else in the system's temporary directory."""
    with wrap_os_errors(spool or find_temp_dir()):
        directory = TemporaryDirectory(prefix="heroctl-", dir=spool)
    with directory as path, nullcontext() if spool else suggest_tmpdir(Path(path)):
        yield Path(path)


@contextmanager
def suggest_tmpdir(directory: Path) -> Iterator[None]:
    """Name TMPDIR in the hint if the block runs out of space in the temporary `directory`.

    The block may also write elsewhere, for example to a data directory. Setting TMPDIR would not
    help there, so errors about other paths keep their hints.
    """
    try:
        yield
    except FileFault as error:
        is_full = isinstance(error.__cause__, OSError) and error.__cause__.errno in _NO_SPACE
        if is_full and error.message.startswith(str(directory)):
            error.hint = (
                f"free some space in {find_temp_dir()}, or set TMPDIR to a directory with more room"
            )
        raise
