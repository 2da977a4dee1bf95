"""The services in docs/how-to/coordination.md, run unchanged.

Blocks marked `run` are tested in tests/unit/docs/test_snippets.py.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.paths import ROOT
from tests.harness.worker_nodes import stop_node

PAGE = (ROOT / "docs/how-to/coordination.md").read_text("utf-8")
BLOCKS = re.findall(r"^```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
# This imitates gunicorn: it forks workers, and each one calls the hook.
ARBITER = """
import os, runpy, signal
hooks = runpy.run_path("gunicorn.conf.py")
for _ in range(hooks["workers"]):
    if os.fork() == 0:
        hooks["post_worker_init"](None)
        signal.pause()
signal.pause()
"""


@contextmanager
def run_program(folder: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run a Python program, and kill it and its forks at the end of the block."""
    command = [sys.executable, *arguments]
    with subprocess.Popen(
        command, cwd=folder, stdout=subprocess.PIPE, text=True, process_group=0
    ) as process:
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            stop_node(folder / "state")


def heroctl(folder: Path, *arguments: str) -> str:
    """Return a command's output, retrying until the service has registered its task."""
    command = [sys.executable, "-m", "heroctl_cli", *arguments]
    environment = {**os.environ, "HEROCTL_DATA_DIR": "state"}
    deadline = time.monotonic() + 60
    while True:
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, check=False
        )
        if done.returncode == 0:
            return done.stdout
        assert done.returncode in (3, 6) and time.monotonic() < deadline, done.stderr


def test_nightly_job_runs_manually_as_documented(tmp_path: Path) -> None:
    service = BLOCKS[0]
    [(arguments, response)] = re.findall(
        r"^\$ HEROCTL_DATA_DIR=state heroctl (.+)\n(.+)$", PAGE, re.M
    )
    with run_program(tmp_path, "-c", service) as process:
        assert heroctl(tmp_path, *arguments.split()) == f"{response}\n"
        assert process.stdout is not None
        assert process.stdout.readline().startswith("invoice for ann of ")


def test_one_gunicorn_worker_holds_the_task(tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/hosts.md").read_text("utf-8")
    for name, text in re.findall(r'^```python title="(\S+)"\n(.*?)^```', page, re.DOTALL | re.M):
        (tmp_path / name).write_text(text)
    with run_program(tmp_path, "-c", ARBITER) as process:
        assert heroctl(tmp_path, "task", "run", "invoices") == "task invoices: done\n"
        first = int(heroctl(tmp_path, "task", "list").split()[-1])
        assert os.getpgid(first) == process.pid != first
        os.kill(first, signal.SIGKILL)
        assert "invoices" in heroctl(tmp_path, "task", "list")
