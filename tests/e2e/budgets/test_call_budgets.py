"""The work of one request stays within its budget. A commit that raises a budget says why.

benchmarks/helpers/lockstep.py counts exactly, so load does not matter. To find what has grown,
compare the output of `python -m benchmarks.helpers.lockstep --functions` before and after a change.
"""

from __future__ import annotations

import json
import os
import sys
import sysconfig
from pathlib import Path
from typing import Any, Final

import pytest

from tests.harness.checkouts import run
from tests.harness.compiled_wheel import unpack_compiled_wheel
from tests.harness.paths import ROOT

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the counting needs epoll")

# The client and all three nodes together. "follower" is a write through a follower.
CALL_BUDGETS: Final = {
    "compiled": {"write": 980, "follower": 1075, "read": 505},
    "pure": {"write": 1175, "follower": 1290, "read": 528},
}
SYSTEM_CALL_BUDGETS: Final = {"write": 41, "follower": 45, "read": 23}
ITERATION_BUDGETS: Final = {"write": 5, "follower": 6, "read": 3}
FRAME_BUDGETS: Final = {"write": 4, "follower": 6, "read": 2}

Counts = dict[str, Any]

needs_python_of_ci = pytest.mark.skipif(
    sysconfig.get_python_version() != (ROOT / ".python-version").read_text().strip()
    or bool(sysconfig.get_config_var("Py_GIL_DISABLED")),
    reason="each version's standard library makes other calls",
)


@pytest.fixture(scope="module", params=CALL_BUDGETS)
def counts(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Counts:
    """Count the requests with one build."""
    library: Path = ROOT
    if request.param == "compiled":
        library = unpack_compiled_wheel(tmp_path_factory.mktemp("wheel"))
    variable = f"PYTHONPATH={library}{os.pathsep}{ROOT}"
    command = sys.executable, "-P", "-m", "benchmarks.helpers.lockstep", "--json"
    result: Counts = json.loads(run("env", variable, *command, cwd=ROOT))
    assert result["build"] == request.param
    return result


def check_budgets(counts: Counts, unit: str, budgets: dict[str, int]) -> None:
    for name, budget in budgets.items():
        count = counts[name][unit]
        assert count <= budget, f"{name}: {count} {unit} exceed the budget of {budget}"
        assert count >= 0.9 * budget, f"{name}: lower the budget, if {count} {unit} is correct"


def test_iterations_and_frames_are_within_budget(counts: Counts) -> None:
    check_budgets(counts, "iterations", ITERATION_BUDGETS)
    check_budgets(counts, "frames", FRAME_BUDGETS)


@needs_python_of_ci
def test_python_calls_are_within_budget(counts: Counts) -> None:
    check_budgets(counts, "calls", CALL_BUDGETS[counts["build"]])


@needs_python_of_ci
def test_system_calls_are_within_budget(counts: Counts) -> None:
    check_budgets(counts, "system_calls", SYSTEM_CALL_BUDGETS)
