"""Locks in services that are killed or paused; scripts/faults locks is the long version."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.harness.stress import locks

pytestmark = pytest.mark.slow


def test_lock_stays_exclusive_when_holder_pauses_or_leader_dies(tmp_path: Path) -> None:
    counts, wrong = locks.run(tmp_path, ("stopped", "killed"), random.Random(1), print)
    assert wrong == []
    assert counts["holders"] >= 3
