"""Accept open files as the source or target of a snapshot."""

from __future__ import annotations

import io
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from ...errors import UsageError
from .os_errors import wrap_os_errors
from .temporary_files import temporary_directory


def check_binary_file(name: str, file: object, wanted_mode: Literal["rb", "wb"] = "wb") -> None:
    """Raise UsageError if the argument `name` is a file that is closed or has the wrong mode."""
    # Wrappers such as NamedTemporaryFile have no `io` base class, and many custom streams do not
    # override `writable`, so the attributes decide.
    mode = getattr(file, "mode", None)
    is_wrapped_text = isinstance(mode, str) and "b" not in mode and hasattr(file, "newlines")
    is_text = isinstance(file, io.TextIOBase) or is_wrapped_text
    is_reversed = mode in (("rb",) if wanted_mode == "wb" else ("wb", "ab", "xb"))
    if is_text or is_reversed or getattr(file, "closed", False) is True:
        purpose = "writing" if wanted_mode == "wb" else "reading"
        raise UsageError(
            f"{name} is not an open binary file for {purpose}", hint=f'open it with "{wanted_mode}"'
        )


@contextmanager
def copy_to_temporary_file(source: Any, parent: Path | None = None) -> Iterator[Path]:
    """Yield the path of a private, temporary copy of the rest of the binary file `source`.

    A restore needs the archive's size and reads it several times, which a pipe does not allow.
    """
    check_binary_file("source", source, "rb")
    with temporary_directory(parent) as directory:
        path = Path(directory, "stream.tar.gz")
        with wrap_os_errors(path), path.open("wb") as copy:
            shutil.copyfileobj(source, copy)
        if not path.stat().st_size:
            raise UsageError(
                "cannot read the source file: it has no data left",
                hint="after writing it, call seek(0)",
            )
        yield path
