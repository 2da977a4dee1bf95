"""The files of a folder: which may have documents, and which were not read.

Hidden files and what editors leave beside a file (`web.yaml~`, `#web.yaml#`) are not looked at.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heroctl_core import limits
from heroctl_core.base.formatting import counted
from heroctl_core.errors import ConfigError

_SUFFIXES: Final = (".yaml", ".yml", ".json")
_NAME: Final = re.compile(r"\.(ya?ml|json)", re.IGNORECASE)
_KIND: Final = re.compile(rb"(?m)(^[\s-]*|[{,]\s*)[\"']?kind[\"']?\s*:")
_SKIPPED_SHOWN: Final = 5

Identity = tuple[int, int]  # device and inode


@dataclass(frozen=True, slots=True)
class Skipped:
    """A file or folder that was not read. `may_hold`: perhaps there are documents in it."""

    file: str
    why: str
    may_hold: bool = True

    def __str__(self) -> str:
        return f"{self.file} ({self.why})"


def summary(files: int, skipped: Sequence[Skipped]) -> str:
    """How many files were read, and which were not: first those that matter to --prune."""
    told = f"{counted(files, 'file')} read"
    if not skipped:
        return told
    names = [str(each) for each in sorted(skipped, key=lambda each: not each.may_hold)]
    more = f" and {len(names) - _SKIPPED_SHOWN} more" if len(names) > _SKIPPED_SHOWN else ""
    return f"{told}, {len(names)} skipped: {', '.join(names[:_SKIPPED_SHOWN])}{more}"


def files_of(top: Path) -> Iterator[Path | Skipped]:
    """Every file below `top`, also behind links, each once. ConfigError for links in a loop."""
    return _walk(top, {_identity(top.stat()): top}, set())


def _walk(
    folder: Path, above: Mapping[Identity, Path], seen: set[Identity]
) -> Iterator[Path | Skipped]:
    try:
        paths = sorted(folder.iterdir())
    except OSError as error:
        yield Skipped(str(folder), _reason(error))
        return
    if not paths:  # as a submodule or a mount is before it is there
        yield Skipped(str(folder), "an empty folder")
    for path in paths:
        if path.name.startswith((".", "#")) or path.name.endswith("~"):
            continue
        try:
            status = path.stat()
        except OSError as error:
            if error.errno == errno.ELOOP:
                raise ConfigError(f"{path}: is a link that leads back to itself") from error
            yield Skipped(str(path), _reason(error))
            continue
        identity = _identity(status)
        if identity in above:
            raise ConfigError(f"{path}: leads back to {above[identity]}, where it is in")
        if identity in seen:
            continue
        seen.add(identity)
        if stat.S_ISDIR(status.st_mode):
            yield from _walk(path, {**above, identity: path}, seen)
        else:
            yield _judged(path, status)


def _judged(path: Path, status: os.stat_result) -> Path | Skipped:
    if not stat.S_ISREG(status.st_mode):
        return Skipped(str(path), "no file")
    if path.suffix.lower() in _SUFFIXES:
        return path
    return Skipped(str(path), "not .yaml, .yml or .json", may_hold=_may_hold(path))


def _may_hold(path: Path) -> bool:
    """True for a copy, a template, or a document whose suffix has a typing error."""
    if _NAME.search(path.name):
        return True
    if path.suffix.lower() == ".md" or path.stem.lower() == "readme":
        return False
    try:
        with path.open("rb") as file:
            begin = file.read(limits.MIB)
    except OSError:
        return True
    return bool(_KIND.search(begin.replace(b"\0", b"")))  # UTF-16 has one beside each letter


def _identity(status: os.stat_result) -> Identity:
    return status.st_dev, status.st_ino


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
