"""The commands for membership, backup records and online restores. See state/commands.py."""

from __future__ import annotations

from typing import Any

from .commands import Command, Deletion, command


@command(27, since_schema=4)
class SaveSnapshot(Command):
    """Record in the audit log that a snapshot is saved from `node`. No row changes."""

    node: str


@command(28, since_schema=4)
class RemoveMember(Command):
    """Record in the audit log that the removal of a member was requested. No row changes."""

    name: str


@command(29, since_schema=4)
class TransferLeader(Command):
    """Record in the audit log that a leadership transfer was requested. No row changes.

    The name "*" stands for any member.
    """

    name: str


@command(26, since_schema=5)
class PutBackupRecord(Command):
    """Write the record of a backup run, archive or restore test.

    See services/backup_records/backup_records.py for the content.
    """

    name: str
    record: bytes
    expect: int | None = None


@command(32, since_schema=5)
class DeleteBackupRecord(Deletion):
    """Delete a backup record."""


@command(47, since_schema=9)
class PutSharedConfig(Command):
    """Write the sealed row of the shared configuration. See state/shared_config.py.

    Attributes:
        name: What changes, for the audit log: "settings", "members" or "key".
        sealed: The new row.
        was: If given, write only if the current row has this digest.
    """

    name: str
    sealed: bytes
    was: str | None = None


@command(33, since_schema=5)
class StageRows(Command):
    """Stage rows of an archive, given as [[key, row], ...], for an online restore.

    An empty `table` starts the restore. See state/staging.py.
    """

    name: str
    table: str
    rows: list[list[Any]]


@command(46, since_schema=9)
class StageEmptyRows(Command):
    """Stage extension rows with an empty value for an online restore.

    An extension uses such rows for the members of a set, for example. This is a separate command
    because StageRows rejects empty values, and its replay must not change.
    """

    name: str
    table: str
    keys: list[str]


@command(34, since_schema=5, added_fields={"seen": 6, "versions": 7, "is_recorded": 9})
class CommitRestore(Command):
    """Replace the current rows with the staged rows of an online restore.

    Attributes:
        name: The id of the restore.
        revision: The revision of the archive.
        time_ms: The time of the archive.
        fingerprints: The 32-byte fingerprint of each staged table.
        paused: Whether to pause the cluster. See StateMachine.is_paused.
        seen: If given, commit only if `staging.collect_user_data_fingerprints` still returns this.
        versions: The version of the extension that wrote each table.
        is_recorded: Whether to store the commit's revision as that of the latest restore. The log
            omits this field if it is False, because it needs schema 9.
    """

    name: str
    revision: int
    time_ms: int
    fingerprints: dict[str, bytes]
    paused: bool = False
    seen: dict[str, bytes] | None = None
    versions: dict[str, int] | None = None
    is_recorded: bool = False


@command(36, since_schema=5)
class AbortRestore(Command):
    """Abort an online restore and discard its staged rows."""

    name: str
