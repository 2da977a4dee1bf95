"""Accept open files as the source or target of a snapshot."""

from __future__ import annotations

import io
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ..errors import UsageError
from .files import wrap_os_errors


def check_binary_file(name: str, file: object) -> None:
    """Raise UsageError if the argument `name` is a file that is closed or in text mode."""
    if isinstance(file, io.TextIOBase) or getattr(file, "closed", False) is True:
        raise UsageError(f"{name} is not an open binary file", hint='open it with "rb" or "wb"')


@contextmanager
def copy_to_temporary_file(source: Any, parent: Path | None = None) -> Iterator[Path]:
    """Yield the path of a private, temporary copy of the rest of the binary file `source`.

    A restore needs the archive's size and reads it several times, which a pipe does not allow.
    """
    check_binary_file("source", source)
    with tempfile.TemporaryDirectory(prefix="heroctl-", dir=parent) as directory:
        path = Path(directory, "stream.tar.gz")
        with wrap_os_errors(path), path.open("wb") as copy:
            shutil.copyfileobj(source, copy)
        yield path
