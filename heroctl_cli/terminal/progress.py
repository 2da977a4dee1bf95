"""Progress reporting: a status line on a terminal, JSON lines on request, and otherwise nothing.

Progress always goes to stderr, because stdout carries the result.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import wraps
from typing import Any, Final, TypeVar, cast

import click

from heroctl_core.base.formatting import format_size as size_in_bytes

from . import output
from .status_line import STATUS_LINE

_REFRESH_INTERVAL_S: Final = 0.1
_BAR_WIDTH: Final = 24
_FULL_BAR_S: Final = 0.5  # After this time, a full bar gives way to the enclosing step.
F = TypeVar("F", bound=Callable[..., Any])


def add_progress_option(function: F) -> F:
    """Add the status line and the `--progress json` option to a command."""

    def store_progress_format(
        context: click.Context, _: click.Parameter, progress_format: str | None
    ) -> None:
        context.find_object(output.CliSettings).progress = progress_format  # type: ignore[union-attr]

    return click.option(
        "--progress",
        type=click.Choice(["json"]),
        expose_value=False,
        callback=store_progress_format,
        help="Report progress as JSON lines on stderr.",
    )(add_status_line(function))


def add_status_line(function: F) -> F:
    """Make a command show its name and the elapsed time on a terminal while it is silent."""

    @wraps(function)
    def run_command(*arguments: Any, **options: Any) -> Any:
        with show_step(click.get_current_context().command_path.partition(" ")[2]):
            return function(*arguments, **options)

    return cast("F", run_command)


def show_step(label: str) -> AbstractContextManager[None]:
    """Name the work of the block in the status line, if there is one."""
    return _show_status(lambda: f"{label} ...")


def _show_status(describe: Callable[[], str]) -> AbstractContextManager[None]:
    if not has_status_line():
        return nullcontext()
    return STATUS_LINE.show(lambda: output.escape_to_single_line(describe()))


def has_status_line() -> bool:
    """Check whether stderr is a terminal and is not reserved for JSON."""
    if not sys.stderr.isatty():
        return False
    settings = output.get_settings()
    return "json" not in (settings.progress, settings.output_format)


@contextmanager
def track_progress(
    label: str, total: int | None = None, *, unit: str = "bytes"
) -> Iterator[ProgressCounter]:
    """Display the progress of the operation `label` until the block exits.

    Call the yielded object with the amount of newly completed work, measured in `unit`.
    """
    progress = ProgressCounter(label, total, _choose_progress_renderer(), unit)
    with _show_status(progress.describe):
        progress.render()
        try:
            yield progress
        finally:
            progress.render()


def report_step(label: str) -> None:
    """Report the start of a step whose progress cannot be measured."""
    if output.get_settings().progress == "json":
        output.print_line(json.dumps({"type": "progress", "what": label}), err=True)
    else:
        click.get_current_context().with_resource(show_step(label))


class CountingStream:
    """A stream wrapper that reports the bytes read or written as progress."""

    def __init__(self, stream: Any, progress: ProgressCounter) -> None:
        self.name = getattr(stream, "name", "a stream")  # Error messages use this name.
        self._stream = stream
        self._progress = progress

    def read(self, size: int = -1) -> bytes:
        data: bytes = self._stream.read(size)
        self._progress(len(data))
        return data

    def write(self, data: bytes) -> object:
        self._progress(len(data))
        return self._stream.write(data)


class ProgressCounter:
    """A counter of completed work, in bytes or another unit."""

    def __init__(
        self,
        label: str,
        total: int | None,
        renderer: Callable[[ProgressCounter], None] | None,
        unit: str = "bytes",
    ) -> None:
        self.label = label
        self.unit = unit
        self.total = total
        self.done = 0
        self._renderer = renderer
        self.started_s = self._first_progress_at_s = self._rendered_at_s = time.monotonic()
        self._advanced_at_s = self.started_s

    def __call__(self, count: int) -> None:
        if not self.done:
            # A node builds a snapshot before sending it, so the rate is measured from the first
            # byte.
            self._first_progress_at_s = time.monotonic()
        if count:
            self._advanced_at_s = time.monotonic()
        self.done += count
        if time.monotonic() - self._rendered_at_s >= _REFRESH_INTERVAL_S:
            self.render()

    def set_total(self, total: int) -> None:
        """Set the total amount of work, if it becomes known only after the start."""
        self.total = total

    def wrap_stream(self, stream: Any) -> CountingStream:
        return CountingStream(stream, self)

    @property
    def rate_per_s(self) -> int:
        """The average rate per second since the first unit of work was completed."""
        return int(self.done / max(time.monotonic() - self._first_progress_at_s, 0.001))

    def describe(self) -> str:
        """Return the text for the status line, or "" if the counted work has ended."""
        is_full = self.total is not None and self.done >= self.total
        if is_full and time.monotonic() - self._advanced_at_s > _FULL_BAR_S:
            return ""
        return format_progress_line(self)

    def render(self) -> None:
        """Display the current progress immediately."""
        self._rendered_at_s = time.monotonic()
        if self._renderer is not None:
            self._renderer(self)


def _choose_progress_renderer() -> Callable[[ProgressCounter], None] | None:
    if output.get_settings().progress == "json":
        return _print_json_progress
    return (lambda _: STATUS_LINE.redraw()) if has_status_line() else None


def _print_json_progress(progress: ProgressCounter) -> None:
    fields = {
        "type": "progress",
        "what": progress.label,
        f"done_{progress.unit}": progress.done,
        f"total_{progress.unit}": progress.total,
        "elapsed_s": round(time.monotonic() - progress.started_s, 3),
    }
    output.print_line(json.dumps(fields, ensure_ascii=False), err=True)


def format_progress_line(progress: ProgressCounter) -> str:
    """Format progress as a line of text.

    For example: `download  [######------]  50%  13.6 MB of 27.1 MB  8.1 MB/s`.
    """
    done = progress.done
    total = progress.total
    if not done:
        return f"{progress.label} ..."
    format_amount = size_in_bytes if progress.unit == "bytes" else "{:,}".format
    rate = f"{format_amount(progress.rate_per_s)}/s"
    if not total:
        return f"{progress.label}  {format_amount(done)}  {rate}"
    fraction = min(done / total, 1.0)
    bar = ("#" * int(fraction * _BAR_WIDTH)).ljust(_BAR_WIDTH, "-")
    amount = f"{format_amount(done)} of {format_amount(total)}"
    return f"{progress.label}  [{bar}]  {fraction:4.0%}  {amount}  {rate}"
