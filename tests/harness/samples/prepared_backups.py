"""Good and defective backups of a small cluster, for testing restore tests.

For each check of a restore test, there is a backup whose defect only that check detects. All are
valid archives, encrypted with the right key, whose rows were modified.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heroctl_core.base.codec import pack, pack_canonical, unpack
from heroctl_core.crypto.keys import parse_key
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.snapshot.archive import Section, write_archive
from heroctl_core.snapshot.manifest import DIGESTS, SECTIONS, ManifestHeader
from heroctl_core.state.acl_commands import Bootstrap, PutToken
from heroctl_core.state.commands import (
    AppendMetrics,
    Command,
    PutIngress,
    PutJob,
    PutKeyring,
    PutSecret,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.state.secrets import KEYRING_KEY
from heroctl_core.state.tables import Table
from heroctl_core.state.view import Row

# Years ago, because the age of a backup must not affect the checks.
SAVED_MS: Final = 1_700_000_000_000
KEY_LINE: Final = b"a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=\n"  # The content of a key file.
KEY: Final = parse_key(KEY_LINE, "the line")
KEYRING: Final = Keyring.create()

Change = Callable[[Row], Row | None]  # Returning None omits the row.


def keep_row(row: Row) -> Row:
    """Return the row unchanged, as in a good backup."""
    return row


def edit_row(kind: str, key: str, **fields: object) -> Change:
    """Return a change that replaces fields of one row."""

    def change(row: Row) -> Row:
        if row[:2] != (kind, key):
            return row
        return kind, key, pack(dict(sorted({**unpack(row[2]), **fields}.items())))

    return change


def omit_row(kind: str, key: str) -> Change:
    """Return a change that omits one row."""
    return lambda row: None if row[:2] == (kind, key) else row


@dataclass(frozen=True, slots=True)
class BackupDefect:
    """A defect in a backup, and a part of the message that the check must report."""

    change: Change
    message: str


DEFECTS_BY_CHECK: Final = {
    "restore": BackupDefect(
        lambda row: ("ingress", "shop", pack({})) if row[0] == "ingress" else row,
        "the archive's rows do not form a valid state",
    ),
    "jobs": BackupDefect(edit_row("jobs", "web", spec=b"\xc1"), "job web: the spec cannot be read"),
    "secrets": BackupDefect(
        edit_row("secrets", "db", sealed=KEYRING.seal("another", b"x")),
        "secret db: tag mismatch",
    ),
    "acl": BackupDefect(
        edit_row("acl", "token/a1", expires_ms=SAVED_MS + 9), "no non-expiring token"
    ),
    "ingress": BackupDefect(omit_row("jobs", "web"), "ingress shop: its job web does not exist"),
    "nodes": BackupDefect(
        lambda row: ("nodes", "n1", row[2]) if row[0] == "metrics" else row,
        "the row has missing or unexpected fields",
    ),
}


def build_small_state(sampled_ms: int = SAVED_MS, *, bootstrap: bool = True) -> StateMachine:
    """Build a small state with one row of each kind and two tokens.

    The administrator's token is only included if `bootstrap` is set.
    """
    machine = StateMachine()
    route = {"host": "shop.example.org", "path": "/", "job": "web", "port": 80, "tls": True}
    commands: tuple[Command, ...] = (
        PutKeyring(KEYRING.wrap(KEY)),
        PutSecret("db", KEYRING.seal("db", b"hunter2"), {}),
        PutJob("web", pack_canonical({"image": "shop:2"}), {}),
        PutIngress("shop", route),
        *([Bootstrap("a1", b"h" * 32)] if bootstrap else []),
        PutToken("b2", "collector", b"i" * 32, []),
        AppendMetrics([["cpu", {}, [[sampled_ms, 0.5]]]]),
    )
    for command in commands:
        apply(machine, command)
    return machine


def apply(machine: StateMachine, command: Command) -> None:
    """Apply a command to the state machine and assert that it is accepted."""
    envelope = Envelope(os.urandom(16), SAVED_MS, "root", "test", command)
    outcome = machine.apply(encode(envelope), Stamp(1, SAVED_MS))
    assert isinstance(outcome, Applied), outcome


def write_prepared_backup(
    directory: Path, machine: StateMachine, change: Change = keep_row, created_ms: int = SAVED_MS
) -> Path:
    """Write an archive of the state with `change` applied to each row."""
    tables = {name: Table(name) for name in SECTIONS if name not in ("keyring", DIGESTS)}
    for row in machine.view().rows():
        if row[0] in tables and (changed_row := change(row)) is not None:
            tables[changed_row[0]].put(*changed_row[1:])
    sections = [
        Section(name, 1, table.current_rows().items(), table.count, table.fingerprint)
        for name, table in tables.items()
    ]
    keyring = Section("keyring", 1, [(KEYRING_KEY, KEYRING.export())])
    lineage = ((1, "r1"),)
    time_ms = machine.time_ms
    header = ManifestHeader(
        "prod", "c" * 32, lineage, 1, machine.revision, 9, 1, created_ms, time_ms, "node-1"
    )
    path = directory / "snap.tar.gz"
    write_archive(path, [keyring, *sections], header, [KEY], directory)
    return path
