"""The commands about the cluster as a whole: its members, its backups, a restore into it; see
state/commands.py."""

from __future__ import annotations

from typing import Any

from .commands import Command, Deletion, command


@command(27)
class SaveSnapshot(Command):
    """Note that somebody takes all that there is, from that node. Like the two below it changes no
    row: it is for the audit log."""

    node: str


@command(28)
class RemoveMember(Command):
    """Note that somebody asks the leader to remove a member."""

    name: str


@command(29)
class TransferLeader(Command):
    """Note that somebody asks the leader to hand over to a member; "*": to any."""

    name: str


@command(26)
class PutBackupRecord(Command):
    """Write what is known of a run, an archive or a test of the backups
    (catalogue/backup_records.py)."""

    name: str
    record: bytes
    expect: int | None = None


@command(32)
class DeleteBackupRecord(Deletion):
    """Forget it."""


@command(33)
class StageRows(Command):
    """Lay rows of an archive, [[key, row], ...], beside the present ones; without a kind: begin a
    restore into the running cluster (state/staging.py)."""

    name: str
    table: str
    rows: list[list[Any]]


@command(46)
class StageEmptyRows(Command):
    """Stage rows of an extension that have no bytes, such as the members of a set.

    StageRows refuses them, and must keep doing so to agree with nodes of schema 8.
    """

    name: str
    table: str
    keys: list[str]


@command(34)
class CommitRestore(Command):
    """Put the staged rows in place of all. `fingerprints` by kind, 32 bytes each; `paused`: see
    StateMachine.is_paused. `seen`: only while the present rows have these fingerprints, by
    staging.seen(). `versions`: of the extensions that wrote the rows, by kind."""

    name: str
    revision: int
    time_ms: int
    fingerprints: dict[str, bytes]
    paused: bool = False
    seen: dict[str, bytes] | None = None
    versions: dict[str, int] | None = None


@command(36)
class AbortRestore(Command):
    """Forget the staged rows."""

    name: str
