"""Terminal output of the demos: headings, commands and timings."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

COLOUR = sys.stdout.isatty() and "NO_COLOR" not in os.environ


class DemoFailed(Exception):
    """A step of the demo failed or gave a wrong result."""


def _colorize(text: str, code: str) -> str:
    return f"\033[{code}m{text}\033[0m" if COLOUR else text


def print_heading(text: str) -> None:
    """Print a section heading."""
    print(f"\n{_colorize(text, '1;36')}", flush=True)


def say(text: str) -> None:
    """Print one line of commentary."""
    print(f"  {text}", flush=True)


def print_command(text: str) -> None:
    """Print a command as if it were typed at a shell prompt."""
    print(f"  {_colorize('$', '2')} {_colorize(text, '1')}", flush=True)


def shorten_path(path: Path) -> str:
    """Return the path relative to the working directory, if it is inside it."""
    here = Path.cwd()
    return str(path.relative_to(here)) if path.is_relative_to(here) else str(path)


class Stopwatch:
    """The duration of each step, for the table at the end."""

    def __init__(self) -> None:
        self.rows: list[tuple[str, float]] = []

    @contextmanager
    def time_step(self, name: str) -> Iterator[None]:
        """Time the block and print its duration."""
        started = time.monotonic()
        yield
        duration_s = time.monotonic() - started
        self.rows.append((name, duration_s))
        say(_colorize(f"({name}: {duration_s:.1f} s)", "2"))

    def print_table(self) -> None:
        """Print all steps and their durations."""
        for name, duration_s in self.rows:
            say(f"{name:<58} {duration_s:6.1f} s")


def run(
    program: Path,
    arguments: Sequence[str | Path],
    environment: Mapping[str, str],
    *,
    stdin: str | None = None,
    shown: str | None = None,
    last_line_only: bool = False,
) -> None:
    """Print a command, run it and print its output. Raise DemoFailed if it fails.

    `shown` replaces the printed command, for example to show a pipeline.
    """
    print_command(shown or shlex.join([program.name, *map(_format_argument, arguments)]))
    result = subprocess.run(
        [program, *arguments],
        env={**os.environ, **environment},
        input=stdin,
        stdin=subprocess.DEVNULL if stdin is None else None,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    lines = result.stdout.splitlines()
    for line in lines[-1:] if last_line_only and not result.returncode else lines:
        print(f"    {line}", flush=True)
    if result.returncode:
        command = " ".join(map(_format_argument, arguments[:2]))
        raise DemoFailed(f"{program.name} {command} failed with exit code {result.returncode}")


def _format_argument(word: str | Path) -> str:
    return shorten_path(word) if isinstance(word, Path) else word


def run_to_exit_code(demo: Callable[[], None]) -> int:
    """Run a demo, and return 0 on success, 1 on failure, or 130 after Ctrl-C."""
    signal.signal(signal.SIGTERM, _interrupt)
    for name in [name for name in os.environ if name.startswith("HEROCTL_")]:
        del os.environ[name]  # These variables refer to some other cluster.
    try:
        demo()
    except DemoFailed as error:
        print(f"\nerror: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print()
        return 130
    return 0


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt
