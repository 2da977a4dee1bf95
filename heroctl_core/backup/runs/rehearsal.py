"""Guards that keep a rehearsal or an unconfirmed cluster from changing the destinations."""

from __future__ import annotations

from ...base.recorded_phrases import UNCONFIRMED
from ...errors import RecoveryError
from ...raft.interface import Replicator


def refuse_in_rehearsal(replicator: Replicator) -> None:
    """Raise RecoveryError if the cluster was restored with `--rehearsal`."""
    if replicator.machine.is_rehearsal:
        raise build_rehearsal_error()


def build_rehearsal_error() -> RecoveryError:
    return RecoveryError(
        "this cluster is a rehearsal: it never writes to a destination or sends alerts",
        hint="run this on the real cluster; for a real recovery, restore into an empty data "
        "directory without --rehearsal",
    )


def may_change_destinations(replicator: Replicator) -> bool:
    """Check that the cluster is neither a rehearsal nor an unconfirmed restore."""
    return not replicator.machine.is_rehearsal and replicator.status()._unconfirmed_warning is None


def refuse_unless_confirmed(replicator: Replicator) -> None:
    """Raise RecoveryError if the cluster is a rehearsal or an unconfirmed restore."""
    refuse_in_rehearsal(replicator)
    if warning := replicator.status()._unconfirmed_warning:
        raise build_unconfirmed_error(warning.removeprefix(UNCONFIRMED))


def build_unconfirmed_error(hint: str) -> RecoveryError:
    """Return the refusal to write to a destination, or to delete from it."""
    return RecoveryError(
        "this restored cluster changes no backup destination until it is confirmed", hint=hint
    )
