"""The recovery demo, `scripts/run`, with real processes."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

pytestmark = pytest.mark.slow


class DemoRun(NamedTuple):
    """The output of a whole demo, and its processes before and after the final Ctrl-C."""

    output: str
    running: dict[int, list[str]]
    remaining: dict[int, list[str]]


@contextmanager
def start_demo(folder: Path) -> Iterator[subprocess.Popen[str]]:
    """Start the demo, and stop it at the end if it is still running."""

    def restore_sigint() -> None:  # A background runner may have ignored SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    with subprocess.Popen(
        [sys.executable, "-u", "-m", "scripts.demo.recovery", "--folder", folder],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        preexec_fn=restore_sigint,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def read_until(process: subprocess.Popen[str], text: str) -> str:
    """Return the output up to the first line that contains `text`."""
    assert process.stdout is not None
    output = ""
    for line in process.stdout:
        output += line
        if text in line:
            return output
    pytest.fail(f"the demo ended before it printed {text!r}:\n{output}")


def list_processes_in(folder: Path) -> dict[int, list[str]]:
    """Return the arguments of each process that works in `folder`, by process id."""
    found = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has just exited, or belongs to another user.
            if (path / "cwd").readlink().is_relative_to(folder.resolve()):
                found[int(path.name)] = (path / "cmdline").read_text().split("\0")
    return found


@pytest.fixture(scope="module")
def demo_run(tmp_path_factory: pytest.TempPathFactory) -> DemoRun:
    """Run the whole demo, which must succeed, and end it with Ctrl-C."""
    folder = tmp_path_factory.mktemp("main") / "job"
    with start_demo(folder) as process:
        output = read_until(process, "Press Ctrl-C")
        running = list_processes_in(folder)
        process.send_signal(signal.SIGINT)
        output += process.communicate(timeout=120)[0]
    assert process.returncode == 0, output
    return DemoRun(output, running, list_processes_in(folder))


@pytest.fixture
def story(demo_run: DemoRun) -> str:
    """Return the demo's output."""
    return demo_run.output


def test_save_prints_the_documented_lines(story: str) -> None:
    assert re.search(r"^ +snapshot saved: \d+\.\d (kB|MB)$", story, re.MULTILINE)
    assert "included: 47 jobs, 23 secrets, 12 acl rules, 4 nodes\n" in story
    assert re.search(r"^ +duration: \d+\.\ds$", story, re.MULTILINE)


def test_every_node_matches_after_each_restore(story: str) -> None:
    """There are nine comparisons, each of 47 + 23 + 6 + 5 + 9 + 4 + 12 rows."""
    names = re.findall(r"(node-\d): all 106 rows match", story)
    assert names == 3 * ["node-1", "node-2", "node-3"]
    assert "12 metric series with 120,960 samples" in story


def test_site_loss_loses_only_the_last_seconds(story: str) -> None:
    """The demo itself fails if the loss exceeds the promised recovery point."""
    assert "heroctl status says: if the site were lost now, you would lose" in story
    acknowledged = re.search(r"([\d,]+) writes were acknowledged before the site was lost", story)
    lost = re.search(r"lost in the last \d+\.\d s: ([\d,]+) writes", story)
    assert acknowledged and lost
    written, missing = (int(found[1].replace(",", "")) for found in (acknowledged, lost))
    assert 0 < missing < written


def test_timings_are_printed(story: str) -> None:
    table = story.split("Timings")[1]
    for step in ("snapshot save", "disk loss: restore", "ordinary restore: restore"):
        assert re.search(rf"{re.escape(step)}.* \d+\.\d s$", table, re.MULTILINE), step


def test_web_service_keeps_its_processes_through_each_restore(demo_run: DemoRun) -> None:
    pattern = r"machine-\d: ([\d,]+) requests so far, 0 failed, answered by process (\d+)$"
    checks = re.findall(pattern, demo_run.output, re.MULTILINE)
    pids = [int(pid) for _, pid in checks]
    assert len(pids) == 6 and pids == 3 * pids[:2]
    services = {pid for pid, arguments in demo_run.running.items() if arguments[1] == "-IS"}
    assert set(pids) == services and len(services) == 2
    counts = [int(count.replace(",", "")) for count, _ in checks[::2]]
    # Each check sends one request itself, so any others were sent during the restore.
    assert all(later > earlier + 1 for earlier, later in pairwise([0, *counts]))


def test_web_service_is_adopted_held_and_resumed(story: str) -> None:
    states = re.findall(r"^ +job web: (stable|adopted|held|resumed)", story, re.MULTILINE)
    assert states == ["stable", "adopted", "held", "resumed"]


def test_nodes_agents_and_web_service_end_with_the_demo(demo_run: DemoRun) -> None:
    words = Counter(word for arguments in demo_run.running.values() for word in arguments)
    assert (words["server"], words["agent"]) == (3, 2)
    assert demo_run.remaining == {}


def test_ctrl_c_leaves_no_process_behind(tmp_path: Path) -> None:
    folder = tmp_path / "job"
    with start_demo(folder) as process:
        read_until(process, "heroctl apply")
        assert len(list_processes_in(folder)) == 3
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)
    assert process.returncode == 130
    assert list_processes_in(folder) == {}
