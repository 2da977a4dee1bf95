"""The status line, which shows the current step and the elapsed time while a command is silent.

A thread draws it on stderr, which must be a terminal. The standard streams erase it before each
write, so only code that prompts has to know about it.
"""

from __future__ import annotations

import os
import stat
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

_STDERR: Final = 2
_ERASE_LINE: Final = "\r\x1b[K"
_POLL_S: Final = 0.25
_REDRAW_AFTER_S: Final = 0.75
_PLAIN_LINE_AFTER_S: Final = 3.0
_DEFAULT_COLUMNS: Final = 80


class StatusLine:
    """The last line of the terminal. All methods are thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._steps: list[Callable[[], str]] = []
        self._ended = threading.Event()
        self._started_s = 0.0
        self._written_s = 0.0
        self._is_drawn = False
        self._is_paused = False
        self._has_partial_line = False

    @property
    def is_active(self) -> bool:
        return bool(self._steps)

    @contextmanager
    def show(self, describe: Callable[[], str]) -> Iterator[None]:
        """Show a step during the block. The newest step whose text is not empty is displayed."""
        with self._lock:
            if not self._steps:
                self._start()
            self._steps.append(describe)
        try:
            yield
        finally:
            with self._lock:
                self._erase()
                self._steps.remove(describe)
                if not self._steps:
                    self._ended.set()

    @contextmanager
    def pause(self) -> Iterator[None]:
        """Leave the terminal to a prompt, whose time does not count as elapsed."""
        paused_s = time.monotonic()
        with self._lock:
            self._erase()
            self._is_paused = True
        try:
            yield
        finally:
            with self._lock:
                self._written_s = time.monotonic()
                self._started_s += self._written_s - paused_s
                self._has_partial_line = False  # The user's answer has ended it.
                self._is_paused = False

    @contextmanager
    def hide_for_output(self, data: memoryview, *, is_terminal: bool) -> Iterator[None]:
        """Hide the line while the block writes `data`, even to a pipe, whose reader may show it."""
        with self._lock:
            self._erase()
            if is_terminal:
                yield
                self._written_s = time.monotonic()
                self._has_partial_line = bytes(data[-1:]) != b"\n"
                return
        yield  # A slow reader must not stop the line, or the output of other threads.

    def redraw(self) -> None:
        """Draw the line now, if the terminal can erase it again."""
        with self._lock:
            if _can_erase() and (text := self._build_text()):
                self._is_drawn = True
                self._written_s = time.monotonic()
                _write(_ERASE_LINE + _fit_to_terminal(text))

    def _start(self) -> None:
        self._started_s = time.monotonic()
        self._written_s = self._started_s
        self._ended = threading.Event()
        threading.Thread(
            target=self._refresh_until, args=(self._ended,), name="heroctl-status", daemon=True
        ).start()

    def _refresh_until(self, ended: threading.Event) -> None:
        # Erasing could remove a question of another program in the pipeline, such as ssh.
        is_plain = not _can_erase() or _is_in_pipeline()
        refresh = self._print_plain_line if is_plain else self.redraw
        after_s = _PLAIN_LINE_AFTER_S if is_plain else _REDRAW_AFTER_S
        while not ended.wait(_POLL_S):
            with self._lock:
                if time.monotonic() - self._written_s >= after_s:
                    refresh()

    def _print_plain_line(self) -> None:
        if text := self._build_text():
            self._erase()
            self._written_s = time.monotonic()
            _write(text + "\n")

    def _build_text(self) -> str:
        """Return the text of the line, or "" if nothing may be shown now."""
        if self._is_paused or self._has_partial_line or _is_used_by_another_program():
            return ""
        for describe in reversed(self._steps):
            if text := describe():
                return f"{text}  {time.monotonic() - self._started_s:.0f} s"
        return ""

    def _erase(self) -> None:
        if self._is_drawn:
            _write(_ERASE_LINE)
            self._is_drawn = False


STATUS_LINE: Final = StatusLine()


def _can_erase() -> bool:
    # The streams of a Windows console are not wrapped, so they would not erase the line.
    return sys.platform != "win32" and os.environ.get("TERM", "") not in ("", "dumb")


def _is_in_pipeline() -> bool:
    return any(stat.S_ISFIFO(os.fstat(descriptor).st_mode) for descriptor in (0, 1))


def _is_used_by_another_program() -> bool:
    """Check for a pager or password prompt, which turn echo off, and for another foreground job."""
    if sys.platform == "win32":
        return False
    import termios  # Windows has no such module.

    try:
        has_echo = termios.tcgetattr(_STDERR)[3] & termios.ECHO
        return not has_echo or os.tcgetpgrp(_STDERR) != os.getpgrp()
    except (OSError, termios.error):  # It is closed, or is not the controlling terminal.
        return False


def _fit_to_terminal(text: str) -> str:
    """Shorten the middle of `text`, because a line that has wrapped cannot be erased."""
    columns = _DEFAULT_COLUMNS
    with suppress(OSError):
        columns = os.get_terminal_size(_STDERR).columns or columns
    room = columns - len("^C ")
    # Other characters may be two columns wide.
    *fields, elapsed = text.encode("ascii", "replace").decode().split("  ")
    suffix = f"  {elapsed}"
    while len(fields) > 1 and len("  ".join(fields) + suffix) > room:
        fields.pop()  # A part of a number would mislead.
    return ("  ".join(fields)[: max(0, room - len(suffix))] + suffix)[:room]


def _write(text: str) -> None:
    # This bypasses `sys.stderr`, whose lock a thread may hold while it waits for the line's lock.
    with suppress(OSError):  # A terminal that has gone away must not end a restore.
        os.write(_STDERR, text.encode(sys.stderr.encoding, "replace"))
