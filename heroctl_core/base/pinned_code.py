"""Keep a running process on the release that it started with.

Most modules are imported on first use, which may be weeks after the start. By then the package may
have been upgraded or removed, or the process may be out of file descriptors. The source of the
remaining modules is therefore kept in memory, and used if a file has changed or cannot be read.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from io import FileIO
from pathlib import Path
from types import CodeType, ModuleType


def _identify_file(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_ino, status.st_size, status.st_mtime_ns


class _PinnedLoader(SourceFileLoader):
    """The loader of one module, which remembers the module's source until it has run."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        with FileIO(path) as file:
            self._identity = _identify_file(os.fstat(file.fileno()))
            self.source: bytes | None = file.readall()

    def get_code(self, fullname: str) -> CodeType | None:
        if self.source is None:
            return super().get_code(fullname)
        # The usual way is faster, because it finds cached bytecode. The file is compared afterward,
        # so that a change in the meantime is noticed too. Damaged bytecode is ignored.
        with suppress(OSError, SyntaxError, ImportError, EOFError, ValueError, TypeError):
            code = super().get_code(fullname)
            if _identify_file(Path(self.path).stat()) == self._identity:
                return code
        return compile(self.source, self.path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        self.source = None


class _PinnedFinder:
    """Finds the pinned modules without listing a directory."""

    def __init__(self, loaders: dict[str, _PinnedLoader]) -> None:
        self._loaders = loaders

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        if (loader := self._loaders.get(fullname)) is None:
            return None
        return spec_from_file_location(fullname, loader.path, loader=loader)


def _list_source_modules(directory: str, package: str) -> Iterator[tuple[str, str]]:
    """Yield the name and path of each module, except those that also exist in compiled form."""
    try:
        names = os.listdir(directory)  # noqa: PTH208 (pathlib would take most of the time.)
    except OSError:
        return
    compiled = {name.partition(".")[0] for name in names if name.endswith((".so", ".pyd"))}
    for name in names:
        stem, _, suffix = name.partition(".")
        module = package if stem == "__init__" else f"{package}.{stem}"
        if suffix == "py" and stem not in compiled:
            yield module, f"{directory}{os.sep}{name}"
        elif not suffix and stem != "__pycache__":
            yield from _list_source_modules(f"{directory}{os.sep}{name}", module)


@cache
def pin_code() -> None:
    """Make later imports of `heroctl_core` independent of its files. Repeated calls do nothing."""
    loaders = {}
    package = Path(__file__).parents[1]
    for name, path in _list_source_modules(str(package), package.name):
        if name not in sys.modules:
            with suppress(OSError):  # An import that needs this file reports the error.
                loaders[name] = _PinnedLoader(name, path)
    # The import hooks of other tools keep their precedence.
    finders = sys.meta_path
    position = finders.index(PathFinder) if PathFinder in finders else 0
    finders.insert(position, _PinnedFinder(loaders))
