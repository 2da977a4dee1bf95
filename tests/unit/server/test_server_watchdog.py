"""systemd's watchdog hears of a node as long as its engine turns."""

from __future__ import annotations

import os
import socket

import pytest

from heroctl_cli.commands.server import Watchdog
from tests.harness.clock import ManualClock


def test_a_node_whose_engine_hangs_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sign three times in an interval; none when the last turn is half an interval ago."""
    name = f"\0heroctl-watchdog-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", "@" + name[1:])
    clock = ManualClock()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(name)

        def signs(watchdog: Watchdog, *, tick_age_s: float) -> int:
            for _ in range(60):  # a minute
                watchdog.send_keepalive_if_due(tick_age_s)
                clock.advance(1.0)
            count = 0
            while True:
                try:
                    assert manager.recv(100) == b"WATCHDOG=1"
                    count += 1
                except BlockingIOError:
                    return count

        wanted = Watchdog({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": str(os.getpid())}, clock)
        assert signs(wanted, tick_age_s=0.05) == 3
        assert signs(wanted, tick_age_s=31.0) == 0
        assert signs(Watchdog({}, clock), tick_age_s=0.0) == 0
        of_another = Watchdog({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "1"}, clock)
        assert signs(of_another, tick_age_s=0.0) == 0
