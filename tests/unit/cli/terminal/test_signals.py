"""Tests that a signal handler never waits for the thread that it interrupts."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

PROGRAM = """
import os, signal, subprocess, sys
from heroctl_cli.terminal import signals

came = signals.create_signal_queue(signal.SIGTERM)
sends = f"import os\\nfor _ in range(100000): os.kill({os.getpid()}, {signal.SIGTERM:d})"
sender, seen = subprocess.Popen([sys.executable, "-c", sends]), 0
while sender.poll() is None:
    seen += signals.wait_for_signal(came, 1e-6) is not None
print(seen > 0)
"""


def test_signal_flood_does_not_deadlock() -> None:
    """With threading.Event this deadlocks, and a server stopped at the wrong moment never exits."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, timeout=100)
    assert done.stdout == b"True\n", done.stderr
