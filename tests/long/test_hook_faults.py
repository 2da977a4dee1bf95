"""Many seeds of the faults in tests/harness/hook_faults, which has the rules and limitations."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.hook_faults.rounds import ROUNDS, choose_rounds, run_rounds

pytestmark = pytest.mark.timeout(1800)


def test_every_round_leaves_the_right_data(tmp_path: Path) -> None:
    print(run_rounds(tmp_path, 0, list(ROUNDS)))


@pytest.mark.parametrize("seed", range(1, 21))
def test_random_rounds_leave_the_right_data(tmp_path: Path, seed: int) -> None:
    print(run_rounds(tmp_path, seed, choose_rounds(seed, 15)))
