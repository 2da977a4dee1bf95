"""Read what an automatic recovery has recorded about the writes that restores may have lost."""

from __future__ import annotations

from ...state.machine import StateMachine
from ...tasks.records import LastLoss
from .declarations import ORIGIN


def read_last_loss(machine: StateMachine) -> LastLoss | None:
    """Return the last possible loss, or None unless an automatic recovery began this epoch."""
    origin = ORIGIN.read_state(machine)
    if origin is None or origin.get("epoch") != machine.epoch or "intact_epoch" not in origin:
        return None
    return LastLoss(origin["intact_epoch"], origin["lost_until_ms"])
