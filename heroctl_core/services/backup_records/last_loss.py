"""Read what an automatic recovery has recorded about the writes that restores may have lost."""

from __future__ import annotations

from ...state.machine import StateMachine
from ...tasks.records import LastLoss
from .declarations import ORIGIN
from .record_types import RestoreOrigin


def is_automatic_recovery(origin: RestoreOrigin | None) -> bool:
    return origin is not None and "intact_epoch" in origin


def read_last_loss(machine: StateMachine) -> LastLoss | None:
    """Return the last possible loss, or None unless an automatic recovery began this epoch."""
    origin = ORIGIN.read_state(machine)
    if origin is None or origin.get("epoch") != machine.epoch or not is_automatic_recovery(origin):
        return None
    return LastLoss(origin["intact_epoch"], origin["lost_until_ms"])


def follows_final_sign(machine: StateMachine) -> bool:
    """Check whether an automatic recovery began this epoch with the state of a final sign."""
    loss = read_last_loss(machine)
    return loss is not None and loss.intact_epoch < machine.epoch
