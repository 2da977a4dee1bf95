"""The constructor of `Doctor` from release 0.6.0 keeps working."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core import OPERATOR, Doctor
from tests.harness.clock import ManualClock
from tests.harness.in_memory.memory_node import KEY, MemoryNode


def test_released_arguments_give_the_same_results_and_warn(tmp_path: Path) -> None:
    node = MemoryNode(tmp_path, clock=(clock := ManualClock()))
    next_ms = node.planned.timetable().next_ms[0]
    with pytest.deprecated_call(match="ControlPlane.doctor"):
        doctor = Doctor(lambda: node.config, node.backups, [KEY.key_id], clock, lambda: next_ms)
    assert doctor.keys() == node.doctor.keys()
    findings = [each.examine(actor=OPERATOR) for each in (doctor, node.doctor)]
    old, new = ([f for f in each if f.subject in ("key", "schedule")] for each in findings)
    assert old == new and old
