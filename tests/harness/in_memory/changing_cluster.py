"""An in-memory cluster that makes random changes and backs them up as change segments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256
from itertools import count
from pathlib import Path
from random import Random

from heroctl_core.backup.continuous.capture import group_by_revision
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.runs.save import write_view
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.recovery.source.chain import ReplayState, StatePosition
from heroctl_core.snapshot.change_segment import ChangeSegment, SegmentHeader, encode_segment
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.acl_commands import PutPolicy
from heroctl_core.state.command_kinds import to_operation
from heroctl_core.state.commands import (
    AppendMetrics,
    CallExtension,
    CloseKeyring,
    Command,
    DeleteJob,
    DeleteSecret,
    PutJob,
    PutJobStatus,
    PutKeyring,
    PutNode,
    PutSecret,
    ResealSecret,
    Transaction,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.extensions import Extension
from heroctl_core.state.journal import Journal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.state.secrets import KEYRING_KEY, list_ciphertexts
from heroctl_core.state.tables import Table

START_MS = 1_780_000_000_000
KEY = BackupKey(b"k" * 32)
LINEAGE: tuple[tuple[int, str], ...] = ((1, "ab" * 8),)
CLUSTER_ID = "c1" * 16
NAMES = 12


def _apply_flag(_: object, payload: bytes, __: object) -> Mapping[str, bytes | None]:
    key, _, value = payload.decode().partition("=")
    return {key: value.encode() or None}


class ChangingCluster:
    """A state machine with its keyring and its stored change segments.

    `files` holds the segments by name, and `seen` holds the fingerprints at each revision. `key`
    encrypts the segments that are stored from now on.
    """

    def __init__(self, seed: int = 0) -> None:
        self.random = Random(seed)
        self.key = KEY
        self.name = "shop"
        self.cluster_id = CLUSTER_ID
        self.lineage = LINEAGE
        self.replaces: dict[str, int] = {}
        self.clock_offset_ms = 7  # How far the wall clock is ahead of the state's time.
        self.files: dict[str, bytes] = {}
        self.fingerprints_by_revision: dict[int, dict[str, int]] = {}
        self.time_ms = START_MS
        self._ids = count(seed << 64)
        self._keyring = Keyring.create()
        self.machine = self._create_machine()
        self.stored = 0
        self.apply_command(PutKeyring(self._keyring.wrap(KEY)))

    def _create_machine(self) -> StateMachine:
        machine = StateMachine()
        machine.register([Extension("flags", _apply_flag, version=3)])
        machine.journal = Journal(0)
        return machine

    def copy(self, seed: int) -> ChangingCluster:
        """Return a cluster with the same state that has not stored any segments yet."""
        other = ChangingCluster(seed)
        other.machine, view = self._create_machine(), self.machine.view()
        other.machine.load(
            view.rows(),
            revision=view.revision,
            epoch=view.epoch,
            time_ms=view.time_ms,
            versions=view.versions,
        )
        other.time_ms = self.time_ms
        other._keyring = self._keyring
        other.stored = view.revision
        return other

    def apply_command(self, command: Command) -> bool:
        """Advance the clock slightly, apply a command, and return whether it was accepted."""
        self.time_ms += self.random.randrange(2000)
        envelope = Envelope(next(self._ids).to_bytes(16), self.time_ms, "root", "t", command)
        is_applied = isinstance(
            self.machine.apply(encode(envelope), Stamp(1, self.time_ms)), Applied
        )
        self.fingerprints_by_revision[self.machine.revision] = self.machine.fingerprints()
        return is_applied

    def apply_random_changes(self, times: int = 1) -> None:
        """Apply `times` random commands."""
        for _ in range(times):
            self.apply_command(self._make_random_command())

    def _make_random_command(self) -> Command:
        rng = self.random
        name = f"n{self.random.randrange(NAMES)}"
        kind = rng.choices(range(10), [8, 8, 3, 5, 1, 2, 2, 4, 3, 3])[0]
        match kind:
            case 0:
                return PutJob(name, pack_canonical({"image": rng.random()}), {})
            case 1:
                return PutJobStatus(name, pack_canonical({"up": rng.random()}))
            case 2:
                return DeleteJob(name)
            case 3:
                return PutSecret(name, self._keyring.seal(name, rng.randbytes(4)), {})
            case 4:
                return DeleteSecret(name)
            case 5:
                return PutPolicy(name, [])
            case 6:
                return PutNode(name, "10.0.0.1", {}, {"cpu": rng.random()})
            case 7:
                return AppendMetrics([["cpu", {"n": name}, [[self.time_ms, rng.random()]]]])
            case 8:
                payload = f"{name}={rng.choice(['', 'on', 'off'])}".encode()
                return CallExtension("flags", rng.choice([2, 3]), payload)
        jobs = (PutJob(f"{name}-{i}", pack_canonical({"i": rng.random()}), {}) for i in range(3))
        return Transaction([to_operation(job) for job in jobs])

    def rotate_data_key(self) -> None:
        """Re-encrypt every secret and drop the old data key, as `heroctl secret reencrypt` does."""
        both = self._keyring.with_new_key()
        self.apply_command(PutKeyring(both.wrap(KEY)))
        for name, row in list(self.machine.view().items("secrets")):
            texts = [
                both.seal(name, both.open(name, text)) for text in list_ciphertexts(unpack(row))
            ]
            self.apply_command(ResealSecret(name, texts))
        self._keyring = both.without_old_keys()
        self.apply_command(CloseKeyring(self._keyring.wrap(KEY), self._keyring.active))

    def store_segment(self, *, after: int | None = None) -> str:
        """Store the changes since the last segment, or since `after`, and return the name."""
        machine = self.machine
        start = self.stored if after is None else after
        journal = machine.journal
        assert journal is not None and journal.floor <= start < machine.revision
        head = SegmentHeader(self.cluster_id, self.lineage, machine.epoch, start, machine.revision)
        view = machine.view()
        segment = ChangeSegment(
            head,
            machine.time_ms,
            machine.time_ms + self.clock_offset_ms,
            view.versions,
            machine.audit.head(),
            machine.fingerprints(),
            group_by_revision(journal.read_after(start)),
        )
        data = encode_segment(
            segment,
            self._unwrap_keyring(machine.get("keyring", KEYRING_KEY)),
            [self.key],
            self._unwrap_keyring,
        ).tobytes()
        name = build_segment_name(head, sha256(data).hexdigest())
        self.files[name] = data
        self.stored = machine.revision
        return name

    def _unwrap_keyring(self, row: bytes | None) -> Keyring | None:
        return None if row is None else Keyring.unwrap(unpack(row)["wrapped"], [KEY])

    def state(self) -> ReplayState:
        """Return the current state as a restore would load it from a snapshot."""
        view = self.machine.view()
        tables = {}
        for kind in view.kinds:
            if kind != "backups":
                table = tables[kind] = Table(kind)
                table.bulk_load(self._convert_to_archive_rows(kind, list(view.items(kind))))
                table.version = view.versions.get(kind, 0)
        now = StatePosition(view.revision, view.time_ms, view.time_ms + 7, view.versions, b"")
        return ReplayState(tables, now)

    def save(self, file: Path) -> ManifestHeader:
        """Write a snapshot to `file` and return its manifest header."""
        view = self.machine.view()
        head = ManifestHeader(
            cluster_name=self.name,
            cluster_id=self.cluster_id,
            lineage=self.lineage,
            epoch=view.epoch,
            revision=view.revision,
            raft_index=1,
            raft_term=1,
            created_ms=view.time_ms + self.clock_offset_ms,
            time_ms=view.time_ms,
            node="node-1",
            replaces=tuple(sorted(self.replaces.items())),
        )
        keyring = self._unwrap_keyring(view.get("keyring", KEYRING_KEY))
        write_view(file, view, head, [KEY], keyring, file.parent, self.machine.audit.head())
        return head

    def upload(self, storage: BackupStorage) -> None:
        """Upload all stored segments to `storage`."""
        for name, data in self.files.items():
            storage.put_bytes(name, data)

    def _convert_to_archive_rows(
        self, kind: str, rows: Sequence[tuple[str, bytes]]
    ) -> Sequence[tuple[str, bytes]]:
        if kind != "keyring":
            return rows
        keyrings = ((key, self._unwrap_keyring(row)) for key, row in rows)
        return [(key, keyring.export()) for key, keyring in keyrings if keyring]
