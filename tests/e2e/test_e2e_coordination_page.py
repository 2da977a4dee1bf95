"""The services of docs/how-to/coordination.md, as they stand there. What is marked `run` is in
tests/unit/test_docs_snippets.py."""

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

PAGE = (Path(__file__).parents[2] / "docs/how-to/coordination.md").read_text("utf-8")
BLOCKS = re.findall(r"^```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
# What gunicorn does with its configuration: workers are forked, and each one calls the hook.
ARBITER = """
import os, runpy, signal
hooks = runpy.run_path("gunicorn.conf.py")
for _ in range(hooks["workers"]):
    if os.fork() == 0:
        hooks["post_fork"](None, None)
        signal.pause()
signal.pause()
"""


@contextmanager
def begun(folder: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """A Python program until the end of the block, with all that it forks."""
    command = [sys.executable, *arguments]
    with subprocess.Popen(
        command, cwd=folder, stdout=subprocess.PIPE, text=True, process_group=0
    ) as process:
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def heroctl(folder: Path, *arguments: str) -> str:
    """What the command prints, once the service is there and has its task."""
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


def test_the_nightly_job_runs_by_hand(tmp_path: Path) -> None:
    """With the command and the answer that stand below it."""
    service, _ = BLOCKS
    [(words, answer)] = re.findall(r"^\$ HEROCTL_DATA_DIR=state heroctl (.+)\n(.+)$", PAGE, re.M)
    with begun(tmp_path, "-c", service) as process:
        assert heroctl(tmp_path, *words.split()) == f"{answer}\n"
        assert process.stdout is not None
        assert process.stdout.readline().startswith("invoice for ann of ")


def test_one_worker_of_gunicorn_has_the_task(tmp_path: Path) -> None:
    """When that one ends another takes its place."""
    _, configuration = BLOCKS
    (tmp_path / "gunicorn.conf.py").write_text(configuration)
    with begun(tmp_path, "-c", ARBITER) as process:
        assert heroctl(tmp_path, "task", "run", "invoices") == "task invoices: done\n"
        first = int(heroctl(tmp_path, "task", "list").split()[-1])
        assert os.getpgid(first) == process.pid != first
        os.kill(first, signal.SIGKILL)
        assert "invoices" in heroctl(tmp_path, "task", "list")
