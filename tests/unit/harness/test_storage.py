"""A few rounds of scripts/faults storage, and checks that it detects real faults."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from heroctl_core.errors import Damaged
from heroctl_core.raft.log.disk import Disk
from heroctl_core.raft.log.scan import _SegmentScanner
from tests.harness.stress import storage

pytestmark = pytest.mark.process


def test_kills_lose_nothing(tmp_path: Path) -> None:
    seen = storage.run_kill_rounds(tmp_path, 2, random.Random(5))
    assert seen["kills"] == 2


def test_failing_system_calls_lose_nothing(tmp_path: Path) -> None:
    seen = storage.run_failing_call_rounds(tmp_path, start=4, step=14)
    assert min(seen.values()) >= 5


def test_damage_is_refused_or_harmless(tmp_path: Path) -> None:
    seen = storage.corrupt_files(tmp_path, 25, random.Random(7))
    assert seen["refused"] > 25


def test_log_that_ignores_write_errors_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def write(_disk: Disk, fd: int, data: bytes, offset: int) -> None:
        try:
            os.pwrite(fd, data, offset)
        except OSError:
            pass

    monkeypatch.setattr(Disk, "write", write)
    with pytest.raises((AssertionError, Damaged)):
        storage.run_failing_call_rounds(tmp_path, start=41, step=9)


def test_log_that_treats_damage_as_its_end_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_SegmentScanner, "_measure_torn_tail", lambda *_, **__: 0)
    with pytest.raises(AssertionError, match="silently lost"):
        storage.corrupt_files(tmp_path, 25, random.Random(7))
