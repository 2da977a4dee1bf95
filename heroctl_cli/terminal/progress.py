"""How far long work is: a bar on a terminal, lines of JSON for programs, else nothing.

Always on stderr: stdout has the result.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import click

from heroctl_core.base.formatting import size as size_in_bytes

from . import output

_EVERY_S: Final = 0.1
_BAR: Final = 24
_ERASE: Final = "\r\x1b[K"
F = TypeVar("F", bound=Callable[..., Any])


def option(function: F) -> F:
    """Adds `--progress json`."""

    def choose(context: click.Context, _: click.Parameter, form: str | None) -> None:
        context.find_object(output.Settings).progress = form  # type: ignore[union-attr]

    return click.option(
        "--progress",
        type=click.Choice(["json"]),
        expose_value=False,
        callback=choose,
        help="For programs: progress as lines of JSON on stderr.",
    )(function)


@contextmanager
def shown(what: str, total: int | None = None, *, unit: str = "bytes") -> Iterator[Progress]:
    """Tells how far `what` is, from now until the block ends; call it with more bytes, or with more
    of another `unit`."""
    tell = _teller()
    progress = Progress(what, total, tell, unit)
    progress.tell()
    try:
        yield progress
    finally:
        progress.tell()
        if tell is _draw:
            _write(_ERASE)


def step(what: str) -> None:
    """Tells that `what` begins, for work that is not counted in bytes."""
    if output.settings().progress == "json":
        output.line(json.dumps({"type": "progress", "what": what}), err=True)
    elif sys.stderr.isatty():
        output.say(f"{what} ...")


class Counted:
    """A stream whose bytes are counted, whichever way they go."""

    def __init__(self, stream: Any, progress: Progress) -> None:
        self.name = getattr(stream, "name", "a stream")  # for errors
        self._stream = stream
        self._progress = progress

    def read(self, size: int = -1) -> bytes:
        """The next bytes."""
        data: bytes = self._stream.read(size)
        self._progress(len(data))
        return data

    def write(self, data: bytes) -> object:
        """Takes the next bytes."""
        self._progress(len(data))
        return self._stream.write(data)


class Progress:
    """Counts bytes, or what else its unit is."""

    def __init__(
        self,
        what: str,
        total: int | None,
        tell: Callable[[Progress], None] | None,
        unit: str = "bytes",
    ) -> None:
        self.what = what
        self.unit = unit
        self.total = total
        self.done = 0
        self._tell = tell
        self.started_s = self._flows_s = self._told_s = time.monotonic()

    def __call__(self, count: int) -> None:
        if not self.done:
            self._flows_s = time.monotonic()  # a node makes a snapshot before it sends one
        self.done += count
        if time.monotonic() - self._told_s >= _EVERY_S:
            self.tell()

    def expect(self, total: int) -> None:
        """Says how many there will be, when that is only known after the beginning."""
        self.total = total

    def counted(self, stream: Any) -> Counted:
        """The stream, whose bytes count from now on."""
        return Counted(stream, self)

    @property
    def per_s(self) -> int:
        """Since the first byte."""
        return int(self.done / max(time.monotonic() - self._flows_s, 0.001))

    def tell(self) -> None:
        """Shows it as it is now."""
        self._told_s = time.monotonic()
        if self._tell is not None:
            self._tell(self)


def _teller() -> Callable[[Progress], None] | None:
    if output.settings().progress == "json":
        return _log
    is_screen = sys.stderr.isatty() and os.environ.get("TERM", "dumb") != "dumb"
    return _draw if is_screen and output.settings().form != "json" else None


def _log(progress: Progress) -> None:
    fields = {
        "type": "progress",
        "what": progress.what,
        f"done_{progress.unit}": progress.done,
        f"total_{progress.unit}": progress.total,
        "elapsed_s": round(time.monotonic() - progress.started_s, 3),
    }
    output.line(json.dumps(fields, ensure_ascii=False), err=True)


def _draw(progress: Progress) -> None:
    columns = shutil.get_terminal_size().columns - 1
    _write(_ERASE + output.visible(line_of(progress))[:columns])


def line_of(progress: Progress) -> str:
    """One line for people: `download  [######------]  50 %  13.6 MB of 27.1 MB  8.1 MB/s`."""
    done, total = progress.done, progress.total
    if not done:
        return f"{progress.what} ..."
    size = size_in_bytes if progress.unit == "bytes" else "{:,}".format
    rate = f"{size(progress.per_s)}/s"
    if not total:
        return f"{progress.what}  {size(done)}  {rate}"
    part = min(done / total, 1.0)
    bar = ("#" * int(part * _BAR)).ljust(_BAR, "-")
    of = f"{size(done)} of {size(total)}"
    return f"{progress.what}  [{bar}]  {part:4.0%}  {of}  {rate}"


def _write(text: str) -> None:
    sys.stderr.write(text)
    sys.stderr.flush()
