"""Read from a node's status why no scheduled backup can run. This module is pure.

The doctor, the commands and the console all promise a next backup only if there is no such hold.
The conditions are those of `is_active_leader` in services/backup_records/active_leader.py, and a
collision.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from ..base.recorded_phrases import SELF_CONFIRMING

if TYPE_CHECKING:
    from .cluster import StatusJson

_SEE_STATUS: Final = "heroctl status shows what to do"
_UNCONFIRMED: Final = "until this restored cluster is confirmed"


class BackupHold(NamedTuple):
    """A state of the cluster that keeps its scheduled backups from running.

    Attributes:
        condition: The words that complete "backups are on hold".
        advice: The operator's next step.
        is_routine: Whether the state is part of a normal start, and ends by itself.
    """

    condition: str
    advice: str
    is_routine: bool = False

    @property
    def text(self) -> str:
        return f"backups are on hold {self.condition}"


def iter_backup_holds(status: StatusJson) -> Iterator[BackupHold]:
    """Yield each hold, the most urgent first."""
    if status["fencing"] == "contested":
        yield BackupHold("until the split-brain conflict is resolved", _SEE_STATUS)
    elif not status["has_quorum"]:
        is_starting = status["mode"] == "STARTING"
        yield BackupHold("until there is a quorum", _SEE_STATUS, is_routine=is_starting)
    if status["is_rehearsal"]:
        yield BackupHold("in a rehearsal", "do not use this cluster in production")
        return
    if status["fencing"] == "unconfirmed":
        yield _describe_unconfirmed(status)
    if status["is_paused"]:
        advice = "after checking the restored state, run: heroctl cluster resume"
        yield BackupHold("while the cluster is paused", advice)
    for alert in status["alerts"]:
        if alert["name"] == "changes_wrong":
            yield BackupHold("until the alert changes_wrong is resolved", _SEE_STATUS)
            break


def _describe_unconfirmed(status: StatusJson) -> BackupHold:
    if any(SELF_CONFIRMING in warning for warning in status["warnings"]):
        return BackupHold(_UNCONFIRMED, "wait while the node confirms itself", is_routine=True)
    return BackupHold(
        _UNCONFIRMED,
        "heroctl status shows what it waits for; if the old machines are permanently destroyed, "
        "run: heroctl cluster resume --others-destroyed",
    )
