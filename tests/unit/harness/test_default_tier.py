"""The conditions of the default tier, seen from one of its tests."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from multiprocessing import get_context

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.raft.runtime import Runtime
from tests.harness.default_tier import PINNED_TIME, forbid_processes_and_nodes

STARTS: dict[str, Callable[[], object]] = {
    "subprocess": lambda: subprocess.run(["true"]),
    "shell": lambda: os.system("true"),
    "multiprocessing": lambda: get_context("spawn").Process().start(),
    "node": lambda: Runtime.start(None),
}


@pytest.mark.parametrize("name", STARTS)
def test_starting_a_process_or_node_fails_and_is_recorded(name: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        violations = forbid_processes_and_nodes(patch)
        with pytest.raises(pytest.fail.Exception, match=r"mark the test with .*process"):
            STARTS[name]()
    assert len(violations) == 1


def test_wall_clock_runs_from_the_pinned_time() -> None:
    assert 0 < time.time() - PINNED_TIME.timestamp() < 3600
    assert 0 <= SystemClock().time_ms() / 1000 - PINNED_TIME.timestamp() < 3600
