"""Simulated key changes with crashes, partitions, lost disks and a holder of the old key."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from heroctl_core.crypto.key_state import KeyState
from tests.harness.simulation.simulate import run_keys

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(4))
def test_key_changes_complete_and_lock_out_the_old_key(seed: int) -> None:
    run = run_keys(seed)
    assert run.violation is None, run.command()
    assert run.stats["intrusions refused"] and run.stats["acknowledged"]


def test_simulation_detects_a_node_that_goes_back(monkeypatch: pytest.MonkeyPatch) -> None:
    def start_with_oldest_key(_: object, chain: Sequence[str], **__: bool) -> KeyState:
        return KeyState(chain[-1], is_tentative=True)

    monkeypatch.setattr("tests.harness.simulation.keys.load_key_state", start_with_oldest_key)
    assert "accepts the retired key" in str(run_keys(0).violation)
