"""Decide which node does the background work of backups."""

from __future__ import annotations

from ...raft.interface import Mode, Replicator


def is_active_leader(replicator: Replicator) -> bool:
    """Check whether this node is the leader and may do background backup work.

    That requires a quorum, a confirmed generation, and a cluster that is not paused or a rehearsal.

    A restored generation is unconfirmed while the old cluster, or a second recovery, may still run
    and use the same destinations. If both stored backups, `restore --latest` would find two rival
    histories, or take a trial restore for the successor of production.

    The wait ends when most of the old voters have rejoined (`raft/generations/markers.py`), or when
    an operator has declared them destroyed and the destinations show no rival. That check is run by
    `node/restores/confirmation.py`, with the rules in `recovery/planning/confirmation_rules.py`.
    """
    status = replicator.status()
    has_quorum = status.mode in (Mode.NORMAL, Mode.DEGRADED)
    # "serving" means that the generation is confirmed, and that this node votes in it.
    is_confirmed = status.fencing == "serving"
    if status.role != "leader" or not has_quorum or not is_confirmed:
        return False
    machine = replicator.machine
    return not (machine.is_paused or machine.is_rehearsal)
