"""Find the document files in a directory, and track the files that were skipped.

Hidden files and editor backups (`web.yaml~`, `#web.yaml#`) are ignored, and so is a volume's
`lost+found`, which only root can read.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from heroctl_core import limits
from heroctl_core.base.deferred import LazyPattern, dataclass
from heroctl_core.base.formatting import format_count
from heroctl_core.errors import ConfigError

_SUFFIXES: Final = (".yaml", ".yml", ".json")
_SUFFIX_PATTERN: Final = LazyPattern(r"\.(ya?ml|json)", re.IGNORECASE)
_KIND_KEY_PATTERN: Final = LazyPattern(rb"(?m)(^[\s-]*|[{,]\s*)[\"']?kind[\"']?\s*:")
_MAX_SKIPPED_SHOWN: Final = 5

Identity = tuple[int, int]  # A file's device and inode numbers.


@dataclass(frozen=True, slots=True)
class SkippedPath:
    """A file or directory that was not read, with the reason."""

    file: str
    reason: str
    may_contain_documents: bool = True

    def __str__(self) -> str:
        return f"{self.file} ({self.reason})"


def summarize_files(files: int, skipped: Sequence[SkippedPath]) -> str:
    """Summarize the files read and skipped, listing those that affect --prune first."""
    text = f"{format_count(files, 'file')} read"
    if not skipped:
        return text
    names = [
        str(entry) for entry in sorted(skipped, key=lambda entry: not entry.may_contain_documents)
    ]
    more = f" and {len(names) - _MAX_SKIPPED_SHOWN} more" if len(names) > _MAX_SKIPPED_SHOWN else ""
    return f"{text}, {len(names)} skipped: {', '.join(names[:_MAX_SKIPPED_SHOWN])}{more}"


def find_document_files(root: Path) -> Iterator[Path | SkippedPath]:
    """Yield each file under `root` once, following symbolic links.

    Raises:
        ConfigError: The symbolic links form a loop.
    """
    return _walk_directory(root, {_get_file_identity(root.stat()): root}, set())


def _walk_directory(
    directory: Path, ancestors: Mapping[Identity, Path], seen: set[Identity]
) -> Iterator[Path | SkippedPath]:
    try:
        paths = sorted(directory.iterdir())
    except OSError as error:
        yield SkippedPath(str(directory), _describe_os_error(error))
        return
    if not paths:  # This may be an uninitialized submodule or an unmounted file system.
        yield SkippedPath(str(directory), "empty directory")
    for path in paths:
        if path.name.startswith((".", "#")) or path.name.endswith("~") or path.name == "lost+found":
            continue
        try:
            status = path.stat()
        except OSError as error:
            if error.errno == errno.ELOOP:
                raise ConfigError(f"{path}: symbolic link loop") from error
            yield SkippedPath(str(path), _describe_os_error(error))
            continue
        identity = _get_file_identity(status)
        if identity in ancestors:
            raise ConfigError(f"{path}: links to its own ancestor directory {ancestors[identity]}")
        if identity in seen:
            continue
        seen.add(identity)
        if stat.S_ISDIR(status.st_mode):
            yield from _walk_directory(path, {**ancestors, identity: path}, seen)
        else:
            yield _accept_or_skip_document_file(path, status)


def _accept_or_skip_document_file(path: Path, status: os.stat_result) -> Path | SkippedPath:
    if not stat.S_ISREG(status.st_mode):
        return SkippedPath(str(path), "not a regular file")
    if path.suffix.lower() in _SUFFIXES:
        return path
    return SkippedPath(
        str(path), "not .yaml, .yml or .json", may_contain_documents=_may_contain_documents(path)
    )


def _may_contain_documents(path: Path) -> bool:
    """Check whether a file looks like a copy, a template or a misnamed document."""
    if _SUFFIX_PATTERN.search(path.name):
        return True
    if path.suffix.lower() == ".md" or path.stem.lower() == "readme":
        return False
    try:
        with path.open("rb") as file:
            head = file.read(limits.MIB)
    except OSError:
        return True
    # Removing NUL bytes also matches UTF-16.
    return bool(_KIND_KEY_PATTERN.search(head.replace(b"\0", b"")))


def _get_file_identity(status: os.stat_result) -> Identity:
    return status.st_dev, status.st_ino


def _describe_os_error(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
