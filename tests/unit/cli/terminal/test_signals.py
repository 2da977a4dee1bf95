"""Tests for the signal queue, and for the cleanup after SIGTERM."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from tests.harness.polling import DEADLINE_S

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


TERMINATED = """
import signal, sys
from heroctl_cli.terminal import signals

{setup}
with signals.clean_up_on_sigterm():
    try:
        signal.raise_signal(signal.SIGTERM)
    finally:
        {cleanup}
        print("cleaned", flush=True)
"""


def _run_terminated_program(setup: str = "", cleanup: str = "") -> tuple[int, str]:
    command = [sys.executable, "-c", TERMINATED.format(setup=setup, cleanup=cleanup)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    return done.returncode, done.stdout + done.stderr


def test_second_sigterm_does_not_interrupt_the_cleanup() -> None:
    result = _run_terminated_program(cleanup="signal.raise_signal(signal.SIGTERM)")
    assert result == (-signal.SIGTERM, "cleaned\n")


def test_blocked_cleanup_does_not_keep_the_process_alive() -> None:
    result = _run_terminated_program("signals._CLEANUP_TIMEOUT_S = 0.01", "signal.pause()")
    assert result == (-signal.SIGTERM, "")


@pytest.mark.parametrize(
    ("handler", "code"), [("signal.SIG_IGN", 0), ("lambda *_: sys.exit(7)", 7)]
)
def test_existing_sigterm_handler_is_kept(handler: str, code: int) -> None:
    result = _run_terminated_program(f"signal.signal(signal.SIGTERM, {handler})")
    assert result == (code, "cleaned\n")


def test_command_can_run_outside_the_main_thread() -> None:
    """Python refuses to install a signal handler there."""
    program = (
        "from threading import Thread; from heroctl_cli.main import main; "
        "thread = Thread(target=main, args=[['snapshot', '--help']]); thread.start(); thread.join()"
    )
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert "Usage:" in done.stdout, done.stderr
