"""The methods of `cp.backups` that do what the `heroctl backup` commands do."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from ...base.service import Service
from ...errors import UsageError
from ..access_control.authorization import OPERATOR, Actor
from ..reads import check_type

if TYPE_CHECKING:
    from ...values.backups import ClusterPosition
    from .backup_records import RestoreTest
    from .backup_results import BackupResult, BackupStatus


class BackupCommands(Protocol):
    """What a node does for one caller. See node/backups/commands.py."""

    def run(self, *, accept_older: bool) -> BackupResult: ...
    def status(self) -> BackupStatus: ...
    def flush(self) -> ClusterPosition: ...
    def test(self) -> RestoreTest: ...


def refuse_backup_commands(_actor: Actor) -> BackupCommands:
    """Raise UsageError, for a catalog that is not part of a node."""
    raise UsageError("backup commands need a running node")


class BackupActions(Service):
    """The part of `Backups` that needs the node's destinations, which a catalogue does not have."""

    def __init__(self, open_commands: Callable[[Actor], BackupCommands]) -> None:
        self._open_commands = open_commands

    def run(self, *, accept_older: bool = False, actor: Actor = OPERATOR) -> BackupResult:
        """Take a snapshot now, and block until every destination has stored it or has failed.

        This is `heroctl backup run`. It first waits for a run in progress, so the snapshot has all
        earlier writes. Only `within` limits the time of a run that makes progress.

        Args:
            accept_older: Keep the cluster's state, and give up every other history in the backups,
                including newer writes. This can take effect even if the run fails.
            actor: The caller, who needs `write` and `read` permission on `backup`.

        Returns:
            The snapshot's name, size and copies.

        Raises:
            PartialCopy: A destination has not stored the snapshot. The upload is retried. Or the
                snapshot is stored, but without the current data of a hook.
            UsageError: Backups are off.
            Denied: The caller does not have permission.
            RecoveryError: The cluster is paused or is a rehearsal.
            NotApplied: The cluster has no quorum, or no leader has started the run.
            Busy: Another run has not ended in time.
            OutcomeUnknown: The time of `within` has elapsed. The run continues.
            HeroctlError: The run failed with this error.
        """
        check_type("accept_older", accept_older, bool)
        return self._open_commands(actor).run(accept_older=accept_older)

    def status(self, *, actor: Actor = OPERATOR) -> BackupStatus:
        """Return whether backups work, the recovery point, the snapshots and the latest runs.

        This is `heroctl backup status`, which fails if the result has `failures`. It contacts no
        destination. Without a quorum, it returns this node's records, and that is a failure.

        Args:
            actor: The caller, who needs `list` permission on `backup`.

        Raises:
            Denied: The caller does not have permission.
            NoLeader: This node has yet to receive or load the cluster's state.
        """
        return self._open_commands(actor).status()

    def flush(self, *, actor: Actor = OPERATOR) -> ClusterPosition:
        """Store all changes made so far, and block until every destination has them.

        This is `heroctl backup flush`.

        Args:
            actor: The caller, who needs `write` permission on `backup`.

        Returns:
            The revision at each destination. `unchecked` names those that acknowledged the uploads,
            but could not be listed afterwards.

        Raises:
            PartialCopy: A destination is still missing changes, or has writes that this cluster
                has lost. Or `SnapshotHooks` could not save.
            UsageError: Continuous backup is off.
            Denied: The caller does not have permission.
            RecoveryError: The cluster is a rehearsal.
            NotApplied: The cluster has no quorum.
        """
        return self._open_commands(actor).flush()

    def test(self, *, actor: Actor = OPERATOR) -> RestoreTest:
        """Restore the newest backup into a temporary node, check it, and block until that is done.

        This is `heroctl backup test --run`. `restore_tests` returns the earlier results, and the
        details of a test that has not passed. Only `within` limits the time.

        Args:
            actor: The caller, who needs `write` and `list` permission on `backup`.

        Returns:
            The test, which has passed. Its `ended_ms` is accurate to a second.

        Raises:
            DrillFailed: The backup is bad.
            DrillNoVerdict: The test was inconclusive, for example because there is no backup.
            Busy: A restore test is already running on this node.
            Denied: The caller does not have permission.
            OutcomeUnknown: The time of `within` has elapsed. The test continues.
        """
        return self._open_commands(actor).test()
