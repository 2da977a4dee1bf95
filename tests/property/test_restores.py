"""Any state can be restored from its archive."""

from __future__ import annotations

import os
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.backup.runs.save import unwrap_keyring, write_view
from heroctl_core.base.codec import unpack
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.commands import Command, PutKeyring, PutSecret
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.state.rows import NOT_ARCHIVED
from heroctl_core.state.view import View
from tests.harness.example_counts import scale_examples
from tests.harness.samples.command_strategies import BODIES, NOW_MS, commands
from tests.harness.samples.notes_extension import make_machine_with_notes

KEY = BackupKey(bytes(32))
# Exclude commands that would write secrets that no keyring can open.
OTHERS = tuple(BODIES.keys() - {3, 15, 17, 19, 20, 22, 33, 34})
histories = st.lists(commands(OTHERS), max_size=40)
secrets = st.dictionaries(st.sampled_from(["db", "team/mail", "x" * 253]), st.binary(max_size=99))


def write(machine: StateMachine, command: Command) -> None:
    """Apply a command that must succeed."""
    envelope = Envelope(os.urandom(16), NOW_MS, "operator", "test", command)
    assert isinstance(machine.apply(encode(envelope), Stamp(1, NOW_MS)), Applied)


def decrypt_secrets(view: View) -> dict[str, bytes]:
    keyring = unwrap_keyring(view, [KEY])
    assert keyring is not None
    return {name: keyring.open(name, unpack(row)["sealed"]) for name, row in view.items("secrets")}


def restore_into_empty(archive: Path, data_dir: Path) -> View:
    """Restore into an empty directory, and return the stored state."""
    with open_restore(
        archive, LocalSettings(data_dir, [KEY]), RestoreOptions(), probe=lambda _: []
    ) as restore:
        restore.execute()
    directory = DataDirectory.open_existing(data_dir)
    try:
        assert directory.header is not None
        generation = directory.generation_directory
        header = directory.header
        return read_stored_state(generation, header, include_uncommitted=True).machine.view()
    finally:
        directory.close()


@settings(max_examples=scale_examples(25))
@given(histories, secrets)
def test_any_state_survives_save_and_restore(
    history: list[tuple[bytes, Stamp]], values: dict[str, bytes]
) -> None:
    machine = make_machine_with_notes()
    keyring = Keyring.create()
    write(machine, PutKeyring(keyring.wrap(KEY), None))
    for name, value in values.items():
        write(machine, PutSecret(name, keyring.seal(name, value), {}, None))
    for command, stamp in history:
        machine.apply(command, stamp)
    view = machine.view()
    facts = ("prod", "ab" * 16, ((1, "a1"),), 1, view.revision, 9, 1, NOW_MS, NOW_MS, "n")
    with TemporaryDirectory() as name:
        archive = Path(name) / "snap.tar.gz"
        directory = Path(name)
        write_view(
            archive, view, ManifestHeader(*facts), [KEY], keyring, directory, machine.audit.head()
        )
        found = restore_into_empty(archive, directory / "data")
    assert sorted(dict(found.items("backups"))) == ["former-size", "hold", "missed", "restored"]
    archived = set(found.kinds) - {"backups"}
    assert archived == set(view.kinds) - set(NOT_ARCHIVED)
    same = archived - {"keyring"}  # The keyring is wrapped again.
    assert {k: found.fingerprint(k) for k in same} == {k: view.fingerprint(k) for k in same}
    assert decrypt_secrets(found) == decrypt_secrets(view)
