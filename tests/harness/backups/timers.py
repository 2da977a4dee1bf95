"""Leave notifications as the only way in which a requested backup can start and be seen to end."""

from __future__ import annotations

import pytest

from tests.harness.polling import DEADLINE_S


def disable_backup_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop the scheduler's regular rounds, and fail a caller that needs a second long poll."""

    def fail(_seconds: float) -> None:
        raise AssertionError("the caller was not notified")

    for name in ("_INTERVAL_S", "_RETRY_S"):
        monkeypatch.setattr(f"heroctl_core.backup.runs.scheduler.{name}", 10 * DEADLINE_S)
    monkeypatch.setattr("heroctl_core.responses.backup_waits._WAIT_MAX_S", DEADLINE_S)
    for client in ("aio", "blocking"):
        procedures = f"heroctl_core.client.{client}.backup_procedures"
        monkeypatch.setattr(f"{procedures}._LONG_POLL_S", DEADLINE_S)
        monkeypatch.setattr(f"{procedures}.sleep", fail)
