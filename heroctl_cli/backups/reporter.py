"""Show the warnings and the progress of a recovery on the terminal."""

from __future__ import annotations

from contextlib import AbstractContextManager

from heroctl_core.backup.storage.base import ProgressCallback
from heroctl_core.recovery.source.downloads import Reporter

from ..terminal import output, progress
from . import possible_loss


class TerminalReporter(Reporter):
    """Print each message when it occurs, so that it is visible even if the recovery fails."""

    def warn(self, text: str) -> None:
        super().warn(text)
        output.warn(text)

    def report_possible_loss(self, text: str, *, is_stored_end: bool = False) -> None:
        super().warn(text)
        possible_loss.report(text, is_stored_end=is_stored_end)

    def note(self, text: str) -> None:
        output.print_prose(text, err=True)

    def track(
        self, label: str, total_bytes: int | None = None
    ) -> AbstractContextManager[ProgressCallback]:
        return progress.track_progress(label, total_bytes)
