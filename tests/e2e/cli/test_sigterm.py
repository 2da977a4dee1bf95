"""Commands and watches stop on SIGTERM, whichever thread the kernel delivers it to."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration import enroll_machine
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait

# A second thread takes the signal once the main thread has stayed at one instruction for a while.
SIGNAL_TAKER = """
import collections, signal, sys, threading
from tests.harness.polling import wait

positions = collections.deque(maxlen=20)

def is_main_thread_waiting():
    frame = sys._current_frames()[threading.main_thread().ident]
    positions.append((frame.f_code, frame.f_lasti))
    return positions.count(positions[0]) == positions.maxlen

def take_signal():
    wait(lambda: callable(signal.getsignal(signal.SIGTERM)))
    wait(is_main_thread_waiting, every_s=0.02)
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

threading.Thread(target=take_signal, daemon=True).start()
"""
CLI = f"{SIGNAL_TAKER}from heroctl_cli.main import main; main()"
WATCHER = f"""{SIGNAL_TAKER}
from heroctl_core import ControlPlane

with ControlPlane.open(data_dir=sys.argv[1]) as cp, cp.watch("jobs/") as watch:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
    list(watch)
"""
COMMANDS = {
    "agent": "--machine m1 --driver process --data-dir m1 --job-user {uid} --ports {port}-{port}",
    "ingress write": "nginx routes.conf --reload true",
    "task serve": "report --every 24h -- true",
    "template": "source --to target --watch",
}


@pytest.mark.parametrize("command", COMMANDS)
def test_command_stops_when_another_thread_takes_the_signal(command: str, tmp_path: Path) -> None:
    arguments = COMMANDS[command].format(uid=os.geteuid(), port=find_free_ports(1)[0])
    (tmp_path / "source").write_text("text")
    with ControlPlane.open(data_dir=tmp_path / "state") as node, Client(node.address) as client:
        enroll_machine(client, "m1", address="127.0.0.1")
        result = subprocess.run(
            [sys.executable, "-c", CLI, *command.split(), *arguments.split()],
            cwd=tmp_path,
            env=os.environ | {"HEROCTL_ADDR": node.address, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
    assert result.returncode == 0, result.stderr


def test_embedded_watch_lets_the_signal_handler_run(tmp_path: Path) -> None:
    command = [sys.executable, "-c", WATCHER, tmp_path / "state"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S)
    assert result.returncode == 7, result.stderr


def test_snapshot_command_deletes_its_temporary_copy(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "heroctl_cli", "-o", "json", "snapshot", "inspect", "-"]
    env = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, cwd=ROOT, env=env, stdin=subprocess.PIPE) as process:
        wait(lambda: list(tmp_path.glob("heroctl-*/stdin")))
        process.terminate()
    assert process.returncode == -signal.SIGTERM
    assert not list(tmp_path.glob("heroctl-*"))
