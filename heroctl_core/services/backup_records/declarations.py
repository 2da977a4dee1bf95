"""The name and type of every record in the replicated `backups` table.

Use a record through its declaration, as in `HOLD.read(backups)` or `CHANGES[name].write(...)`.
Reads use this node's local state. Writes wait for a quorum.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar, cast, is_typeddict

from ...base.codec import pack_canonical, unpack
from ...base.deferred import dataclass
from ...crypto.key_state import KeyState, parse_key_state
from ...state import backups as state_names
from ...state.rows import BACKUPS
from ...values.alerts import Acknowledgement
from ...values.value import build_dataclass
from ..access_control.authorization import LEADER, Actor
from . import record_types as types
from .backup_records import (
    Archive,
    Pruned,
    RestoreTest,
    RetentionHold,
    Run,
    UploadedChanges,
    parse_archive,
    parse_restore_test,
    parse_retention_hold,
    parse_run,
    to_json,
)
from .damage import Damage, parse_damage

if TYPE_CHECKING:
    from ...state.machine import StateMachine
    from ...state.view import View

T = TypeVar("T")


class RecordTable(Protocol):
    """The untyped methods of `Backups`."""

    def _record(self, name: str) -> dict[str, Any] | None:
        """Return one record, or None."""

    def _records(self, sort: str) -> dict[str, dict[str, Any]]:
        """Return the records with a name prefix."""

    def _change(self, name: str, change: Callable[[Any], object], actor: Actor) -> None:
        """Update one record with compare-and-swap."""


@dataclass(frozen=True, slots=True)
class Record(Generic[T]):
    """One record. `kind` is a TypedDict or a dataclass, which needs a `parser` if it is nested."""

    name: str
    kind: type[T]
    parser: Callable[[Mapping[str, Any]], T] | None = None

    def parse(self, stored: Mapping[str, Any]) -> T:
        """Convert stored data. A malformed dataclass raises KeyError, TypeError or ValueError."""
        if self.parser is not None:
            return self.parser(stored)
        if is_typeddict(self.kind):
            return cast("T", stored)
        return build_dataclass(self.kind, stored)

    def encode(self, value: T) -> bytes:
        return pack_canonical(to_json(value))

    def read(self, table: RecordTable) -> T | None:
        """Return the value, or None if there is none. Never blocks."""
        return self._parse_optional(table._record(self.name))

    def read_state(self, state: StateMachine | View) -> T | None:
        """Return the value in the given state, or None if there is none."""
        row = state.get(BACKUPS, self.name)
        return None if row is None else self.parse(unpack(unpack(row)["record"]))

    def change(
        self, table: RecordTable, update: Callable[[T | None], T | None], actor: Actor = LEADER
    ) -> None:
        """Write the result of `update`, which is called again after a concurrent write."""
        table._change(self.name, lambda stored: update(self._parse_optional(stored)), actor)

    def write(self, table: RecordTable, value: T | None, actor: Actor = LEADER) -> None:
        """Replace the value, even a malformed one. None deletes the record."""
        table._change(self.name, lambda _: value, actor)

    def delete(self, table: RecordTable, actor: Actor = LEADER) -> None:
        """Delete the record if it exists."""
        self.write(table, None, actor)

    def _parse_optional(self, stored: Mapping[str, Any] | None) -> T | None:
        return None if stored is None else self.parse(stored)


@dataclass(frozen=True, slots=True)
class RecordFamily(Generic[T]):
    """Records of one type, each named `prefix` plus a key. `family[key]` is one of them."""

    prefix: str
    kind: type[T]
    parser: Callable[[Mapping[str, Any]], T] | None = None

    def __getitem__(self, key: str) -> Record[T]:
        return Record(self.prefix + key, self.kind, self.parser)

    def parse(self, stored: Mapping[str, Any]) -> T:
        """Convert the stored data of any record of the family."""
        return self[""].parse(stored)

    def read_all(self, table: RecordTable) -> dict[str, T]:
        """Return the values by key, oldest first."""
        records = table._records(self.prefix).items()
        return {name.removeprefix(self.prefix): self.parse(stored) for name, stored in records}

    def copy(self, table: RecordTable, source: str, target: str) -> None:
        """Copy the record with the key `source` unchanged, if it exists."""
        if (stored := table._record(self.prefix + source)) is not None:
            table._change(self.prefix + target, lambda _: stored, LEADER)


# The history.
RUNS: Final = RecordFamily("run/", Run, parse_run)
ARCHIVES: Final = RecordFamily("archive/", Archive, parse_archive)
RESTORE_TESTS: Final = RecordFamily("test/", RestoreTest, parse_restore_test)
STARTED_TEST: Final = Record("started-test", types.StartedTest)

# The destinations. The key of each family is, or starts with, a destination's name.
DESTINATIONS: Final = Record("destinations", types.DestinationUrls)
FLUSH: Final = Record("flush", types.FlushRequest)
CHANGES: Final = RecordFamily("changes/", UploadedChanges)
RETENTION: Final = RecordFamily("retention/", Pruned)
POLICY_AGE: Final = RecordFamily("policy/", types.PolicyAge)  # All nodes share "local@".
EARLY_DELETIONS: Final = RecordFamily("early/", types.EarlyDeletion)  # By "local@NODE".
DAMAGE: Final = RecordFamily("damage/", Damage, parse_damage)
COLLISIONS: Final = RecordFamily("trouble/", types.CollisionRecord)
PASS_PROGRESS: Final = RecordFamily("verified/", types.PassProgress)
DELETING: Final = RecordFamily("deleting/", types.DeletionMarker)  # By DESTINATION/SNAPSHOT.
VISIBILITY: Final = RecordFamily("visible/", types.DirectoryVisibility)  # By DESTINATION/NODE.
FORMER_DESTINATIONS: Final = RecordFamily("moved/", types.FormerDestination)  # By URL id.

# Restores and timelines.
HOLD: Final = Record("hold", RetentionHold, parse_retention_hold)
ORIGIN: Final = Record("origin", types.RestoreOrigin)
REPLACES: Final = Record("replaces", types.ReplacedTimelines)
CONFLICT: Final = Record("conflict", types.ConflictRecord)
MISSED_WRITES: Final = Record("missed", types.MissedWrites)
EARLIER_CLUSTER: Final = Record("earlier-cluster", types.EarlierClusterRecord)
TEST_HOST: Final = Record("drill", types.HostingMember)

# Keys.
KEY_STATE: Final = Record("keys", KeyState, parse_key_state)
RESEALED: Final = Record("resealed", types.Resealed)
KEY_COPIES: Final = RecordFamily("key/", types.KeyCopy)  # By key id.
CLIENT_TRUST: Final = RecordFamily("trust/", types.TrustingTokens)  # By an accessor's first digit.

# Members and alerts.
MEMBERS: Final = Record("members", types.KnownMembers)
FORMER_SIZE: Final = Record("former-size", types.FormerSize)
CONFIG_DIGESTS: Final = RecordFamily("block/", types.ConfigDigest)  # By node name.
FILE_REPORTS: Final = RecordFamily("unreadable/", types.FileReport)  # By node name.
ACKNOWLEDGEMENTS: Final = RecordFamily("alert/", Acknowledgement)  # By a digest of the alert.

# These names belong to the state machine, which cannot import this module.
PAUSED: Final = Record(state_names.PAUSED, types.ModeStart)
REHEARSAL: Final = Record(state_names.REHEARSAL, types.ModeStart)
RESTORED: Final = Record(state_names.RESTORED, types.Milestone)
UPGRADED: Final = Record(state_names.UPGRADED, types.Milestone)
