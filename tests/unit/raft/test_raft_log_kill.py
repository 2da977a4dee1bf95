"""Tests that entries reported as durable survive SIGKILL."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

import heroctl_core
from heroctl_core.raft.log.entry_log import RaftLog
from tests.harness.paths import PROGRAMS

pytestmark = pytest.mark.process

WRITER = PROGRAMS / "log_writer.py"
ROUNDS = 20


def data_of(index: int) -> bytes:
    return b"\0" + random.Random(index).randbytes(index * 37 % 3000)


def run_and_kill(folder: Path, seed: int, lines: int) -> list[list[str]]:
    """Kill the writer after about `lines` lines and return its output."""
    source = str(Path(heroctl_core.__file__).parents[1])
    process = subprocess.Popen(
        [sys.executable, str(WRITER), str(folder), str(seed)],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": source},
    )
    assert process.stdout is not None
    reports = [process.stdout.readline() for _ in range(lines)]
    process.kill()
    reports += process.stdout.readlines()
    process.stdout.close()
    process.wait()
    return [line.split() for line in reports if line.endswith("\n")]


@pytest.mark.timeout(90)
def test_synced_entries_and_term_survive_repeated_sigkill(tmp_path: Path) -> None:
    chance = random.Random(4)
    folder = tmp_path / "log"
    RaftLog.create(folder, segment_bytes=256 * 1024).close()
    for seed in range(1, ROUNDS + 1):
        reports = run_and_kill(folder, seed, chance.randint(1, 150))
        assert reports
        log = RaftLog.open(folder, segment_bytes=256 * 1024)
        for what, index, term in reports:
            assert int(index) <= log.last_index, reports[-1]
            assert int(term) <= log.term
            if what == "compacted":
                assert log.dump is not None
                assert log.dump.index >= int(index)
        assert log.vote == f"{seed:032x}"
        for data, at, _ in log.load(log.entries[1:]):
            assert data == data_of(at)
        assert log.commit_index <= log.last_index
        log.close()
    assert log.last_index > 2000
