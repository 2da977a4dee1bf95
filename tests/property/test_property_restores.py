"""Any state comes back from its archive."""

from __future__ import annotations

import os
from pathlib import Path
from tempfile import TemporaryDirectory

from command_strategies import BODIES, NOW_MS, commands
from hypothesis import given, settings
from hypothesis import strategies as st
from test_state_properties import machine_with_notes

from heroctl_core.backup.save import unwrap_keyring, write_view
from heroctl_core.base.codec import unpack
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.node.offline import LocalSettings, open_restore
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.commands import Command, PutKeyring, PutSecret
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine, View
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.state.rows import NOT_ARCHIVED

KEY = BackupKey(bytes(32))
# Without what would write secrets that no keyring opens.
OTHERS = tuple(BODIES.keys() - {3, 15, 17, 19, 20, 22, 33, 34})
histories = st.lists(commands(OTHERS), max_size=40)
secrets = st.dictionaries(st.sampled_from(["db", "team/mail", "x" * 253]), st.binary(max_size=99))


def write(machine: StateMachine, command: Command) -> None:
    """Applies a command that must have an effect."""
    envelope = Envelope(os.urandom(16), NOW_MS, "operator", "test", command)
    assert isinstance(machine.apply(encode(envelope), Stamp(1, NOW_MS)), Applied)


def opened(view: View) -> dict[str, bytes]:
    """The secrets of a state, in the clear."""
    keyring = unwrap_keyring(view, [KEY])
    assert keyring is not None
    return {name: keyring.open(name, unpack(row)["sealed"]) for name, row in view.items("secrets")}


def restored(archive: Path, data_dir: Path) -> View:
    """What a restore into an empty folder leaves on its disk."""
    with open_restore(
        archive, LocalSettings(data_dir, [KEY]), RestoreOptions(), probe=lambda _: []
    ) as restore:
        restore.execute()
    folder = DataDirectory.open_existing(data_dir)
    try:
        assert folder.header is not None
        generation, header = folder.generation_directory, folder.header
        return read_stored_state(generation, header, include_uncommitted=True).machine.view()
    finally:
        folder.close()


@settings(max_examples=25)
@given(histories, secrets)
def test_any_state_comes_back(history: list[tuple[bytes, Stamp]], values: dict[str, bytes]) -> None:
    """Archived and restored into an empty folder it has equal fingerprints, and secrets open."""
    machine, keyring = machine_with_notes(), Keyring.create()
    write(machine, PutKeyring(keyring.wrap(KEY), None))
    for name, value in values.items():
        write(machine, PutSecret(name, keyring.seal(name, value), {}, None))
    for command, stamp in history:
        machine.apply(command, stamp)
    view = machine.view()
    facts = ("prod", "ab" * 16, ((1, "a1"),), 1, view.revision, 9, 1, NOW_MS, NOW_MS, "n")
    with TemporaryDirectory() as name:
        archive, folder = Path(name) / "snap.tar.gz", Path(name)
        write_view(
            archive, view, ManifestHeader(*facts), [KEY], keyring, folder, machine.audit.head()
        )
        found = restored(archive, folder / "data")
    assert [name for name, _ in found.items("backups")] == ["hold"]
    archived = set(found.kinds) - {"backups"}
    assert archived == set(view.kinds) - set(NOT_ARCHIVED)
    same = archived - {"keyring"}  # it is wrapped anew
    assert {k: found.fingerprint(k) for k in same} == {k: view.fingerprint(k) for k in same}
    assert opened(found) == opened(view)
