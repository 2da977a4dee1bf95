"""Explain to the backup doctor why a node's schedule starts no backups. This module is pure.

The conditions are those of `is_active_leader` in catalogue/records/active_leader.py.
"""

from __future__ import annotations

from ...backup.destination_doctor import Finding, Level
from ...raft.generations.messages import SELF_CONFIRMING
from ...raft.interface import Mode, RaftStatus


def find_backup_obstacles(raft: RaftStatus, *, is_paused: bool) -> list[Finding]:
    """Return a finding for each state of the cluster that keeps its backups from running."""
    problems = []
    if raft.mode is Mode.READ_ONLY:
        text = "this node is read-only, and no backup runs without a quorum that accepts writes"
        problems.append(
            Finding(Level.FAIL, "schedule", text, "follow the advice of heroctl status")
        )
    if raft.fencing == "unconfirmed":
        text = "no backup runs until this restored cluster is confirmed"
        if SELF_CONFIRMING in (raft._unconfirmed_warning or ""):
            action = "wait a few seconds, while the node confirms itself"
            problems.append(Finding(Level.WARN, "schedule", text, action))
        else:
            action = (
                "heroctl status shows what it waits for; if the old machines are permanently "
                "destroyed, run: heroctl cluster resume --others-destroyed"
            )
            problems.append(Finding(Level.FAIL, "schedule", text, action))
    if is_paused:
        text = "no backup runs while this restored cluster is paused"
        action = "after checking the restored state, run: heroctl cluster resume"
        problems.append(Finding(Level.FAIL, "schedule", text, action))
    return problems
