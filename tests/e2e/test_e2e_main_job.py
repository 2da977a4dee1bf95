"""The recovery demo, `scripts/run --once`, with real processes."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

MAIN_JOB = Path(__file__).resolve().parents[2] / "scripts" / "main_job.py"


@pytest.fixture(scope="module")
def story(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Run the demo, which must succeed, and return its output."""
    folder = tmp_path_factory.mktemp("main") / "job"
    command = [sys.executable, MAIN_JOB, "--once", "--folder", folder]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            output, _ = process.communicate(timeout=500)
        finally:
            process.terminate()  # This stops its nodes if it is still running.
    assert process.returncode == 0, output
    return output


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


def test_ctrl_c_leaves_no_process_behind(tmp_path: Path) -> None:
    folder = tmp_path / "job"
    command = [sys.executable, "-u", MAIN_JOB, "--folder", folder]

    def restore_sigint() -> None:  # A background runner may have ignored SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, preexec_fn=restore_sigint
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if "heroctl apply" in line:
                break
        assert len(list_servers_in(folder)) == 3
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)
    assert process.returncode == 130
    assert list_servers_in(folder) == []


def list_servers_in(folder: Path) -> list[str]:
    """Return the command lines of the servers configured in `folder`."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            arguments = path.read_text().split("\0")
        except OSError:
            continue  # The process has just exited.
        if "server" in arguments and any(word.startswith(str(folder)) for word in arguments):
            found.append(" ".join(arguments))
    return found
