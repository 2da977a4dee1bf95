"""Make the standard streams safe to use when they are closed or lose their reader."""

from __future__ import annotations

import errno
import io
import os
import sys
from typing import Any, Final, TextIO

from heroctl_core.base import portable
from heroctl_core.errors import HeroctlError

from .status_line import STATUS_LINE

_STDOUT: Final = 1
_broken_descriptors: Final[set[int]] = set()


class _OutputFile(io.FileIO):
    """An output file that erases the status line, and tolerates a closed pipe.

    A command that is piped to `head -1` can thus finish its work and exit with its own code.
    """

    def write(self, data: Any, /) -> int:
        if not STATUS_LINE.is_active:
            return self._write_or_discard(data)
        with STATUS_LINE.hide_for_output(memoryview(data), is_terminal=self.isatty()):
            return self._write_or_discard(data)

    def _write_or_discard(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            # Windows reports a closed pipe as EINVAL.
            is_closed = portable.IS_WINDOWS and error.errno == errno.EINVAL
            if not (is_closed or isinstance(error, BrokenPipeError)):
                raise
            _broken_descriptors.add(self.fileno())
            return memoryview(data).nbytes


def prepare_standard_streams() -> None:
    """Make the standard streams of this process safe to use.

    A stream that was closed at startup is opened on /dev/null. Otherwise one of our files could get
    its descriptor and receive stray output. Only `sys.stdout` stays None, so that a result is not
    lost silently. Pipes and files use UTF-8, and characters that a terminal cannot encode are
    escaped.
    """
    for name, flags in (("stdin", os.O_RDONLY), ("stdout", os.O_WRONLY), ("stderr", os.O_WRONLY)):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, flags)
            if name != "stdout":
                setattr(sys, name, os.fdopen(descriptor, "w" if flags else "r", closefd=False))
    if sys.stdout is not None:
        sys.stdout = _wrap_output_stream(sys.stdout)
    sys.stderr = _wrap_output_stream(sys.stderr)


def discard_unwritable_output() -> None:
    """Drop what stdout cannot write, or Python would print a traceback and exit with 120."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), _STDOUT)


def check_token_was_written() -> None:
    """Raise HeroctlError if stdout has discarded output, which may have included a new token."""
    if _STDOUT in _broken_descriptors:
        raise HeroctlError(
            "stdout was closed, so the new token may be lost; it cannot be shown again",
            hint="create another: heroctl acl token put NAME --replace, or heroctl agent token "
            "MACHINE --replace; without any token, run this on a node's machine",
        )


def stdout_has_reader() -> bool:
    return _STDOUT not in _broken_descriptors and not portable.has_lost_reader(_STDOUT)


def _wrap_output_stream(stream: TextIO) -> TextIO:
    is_terminal = stream.isatty()
    if is_terminal and portable.IS_WINDOWS:
        return stream  # Its console does not take UTF-8 bytes.
    return io.TextIOWrapper(
        io.BufferedWriter(_OutputFile(stream.fileno(), "w", closefd=False)),
        encoding=stream.encoding if is_terminal else "utf-8",
        errors="backslashreplace",
        line_buffering=is_terminal or stream is sys.stderr,
    )
