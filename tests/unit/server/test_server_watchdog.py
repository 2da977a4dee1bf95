"""Keep-alive notifications to the systemd watchdog."""

from __future__ import annotations

import os
import socket

import pytest

from heroctl_cli.commands.server import Watchdog
from tests.harness.clock import ManualClock


def test_watchdog_is_notified_only_while_the_engine_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is notified three times per interval, unless the last tick is half an interval old."""
    name = f"\0heroctl-watchdog-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", "@" + name[1:])
    clock = ManualClock()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(name)

        def count_notifications(watchdog: Watchdog, *, tick_age_s: float) -> int:
            for _ in range(60):  # Simulate one minute.
                watchdog.send_keepalive_if_due(tick_age_s)
                clock.advance(1.0)
            count = 0
            while True:
                try:
                    assert manager.recv(100) == b"WATCHDOG=1"
                    count += 1
                except BlockingIOError:
                    return count

        enabled = Watchdog({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": str(os.getpid())}, clock)
        assert count_notifications(enabled, tick_age_s=0.05) == 3
        assert count_notifications(enabled, tick_age_s=31.0) == 0
        assert count_notifications(Watchdog({}, clock), tick_age_s=0.0) == 0
        other_process = Watchdog({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "1"}, clock)
        assert count_notifications(other_process, tick_age_s=0.0) == 0
