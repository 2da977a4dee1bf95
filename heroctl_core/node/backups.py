"""The backups of one node, as its configuration asks for them: on and off while it runs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from ..backup.continuous.lag_summary import Outlook
from ..backup.recovery_point import RecoveryPoint, find_conditions, recovery_point_of
from ..base.clock import Clock
from ..catalogue.backup_records import LOCAL, Archive
from ..catalogue.backups import HOLD, KEYS, ORIGIN, Backups
from ..catalogue.rotation import KeyringSource
from ..config.model import Backup, Config
from ..config.retention_policy import Policy
from ..config.values import digest
from ..errors import NotApplied
from ..raft.datadir.directory import DataFolder
from ..raft.interface import Replicator
from ..state.backups import REHEARSAL
from ..state.rows import BACKUPS
from .keys import NodeKeys

if TYPE_CHECKING:
    from ..backup.continuous.flush import ContinuousBackup
    from ..backup.continuous.service import Continuous
    from ..backup.save import Snapshots
    from ..backup.scheduler import Scheduler
    from ..backup.timeline_monitor import Advance
    from ..recovery.restore_tests import RestoreTests


BLOCKS: Final = "block/"  # prefix of the records, before the name of the node


class NodeBackups:
    """Does what the newest configuration says. One thread; `warnings` and `restore_tests` are for
    any."""

    def __init__(
        self,
        config: Config,
        replicator: Replicator,
        backups: Backups,
        snapshots: Callable[[], Snapshots],
        keyring: KeyringSource,
        keys: NodeKeys,
        folder: DataFolder,
        clock: Clock,
        advance: Advance,
    ) -> None:
        """To be made before the engine's thread starts: what it takes out of the log then may still
        have to be sent."""
        self._replicator = replicator
        self._backups = backups
        self._snapshots = snapshots
        self._keyring = keyring
        self._keys = keys
        self._folder = folder
        self._clock = clock
        self._advance = advance
        self._scheduler: Scheduler | None = None
        self._continuous: Continuous | None = None
        self._restore_tests: RestoreTests | None = None
        self._lock = threading.Lock()  # for who asks for them first
        self._archives: Sequence[Archive] | None = None  # see look
        self.tested_ms: int | None = None  # the same: see Status
        self._config = config
        self._agreement = self._new_agreement()
        if self._sends_changes:
            replicator.machine.keep_journal()

    @property
    def _sends_changes(self) -> bool:
        block = self._config.backup
        return bool(block.enabled and block.continuous and block.storage and self._keys.wrappers)

    def start(self) -> None:
        """Makes backups from now on, if there are any to make."""
        if not self._config.backup.enabled:
            return
        # Archives and croniter, only where they are needed.
        from .backup_threads import open_continuous, open_scheduler

        self._scheduler = open_scheduler(
            self._config,
            self._replicator,
            self._backups,
            self._snapshots(),
            self._keys.backup,
            self._folder,
            self._clock,
            self._advance,
        )
        self._scheduler.start()
        if self._sends_changes:
            self._continuous = open_continuous(
                self._config,
                self._replicator,
                self._backups,
                self._keyring,
                self._keys,
                self._folder,
                self._clock,
            )
            self._continuous.start()

    def use(self, config: Config) -> None:
        """Goes on with another configuration."""
        could_not_begin = self._config.backup.enabled and self._scheduler is None
        if could_not_begin or _used(config) != _used(self._config):
            self.close()
            self._config = config
            self._agreement = self._new_agreement()
            if not self._sends_changes:
                self._replicator.call(self._end_journal)
            self.start()

    def _end_journal(self) -> None:
        self._replicator.machine.journal = None

    @property
    def restore_tests(self) -> RestoreTests:
        """The restore tests as the newest configuration has them."""
        from .backup_threads import open_restore_tests

        with self._lock:
            if self._restore_tests is None:
                self._restore_tests = open_restore_tests(
                    self._config, self._replicator, self._backups, self._folder, self._clock
                )
            return self._restore_tests

    def open_continuous_backup(self) -> ContinuousBackup:
        """Return the interface for flushing, which follows changes of the configuration."""
        from ..backup.continuous.flush import ContinuousBackup

        return ContinuousBackup(
            self._replicator, self._backups, lambda: self._continuous, self._clock
        )

    def begin_restore_test(self) -> None:
        """Begins the restore test that is due; a duty of the leader."""
        block = self._config.backup
        if self._replicator.machine.is_rehearsal:  # A test would wipe the real staging cluster.
            return
        if block.test_restore.enabled or (block.enabled and self._backups.restore_tests()):
            self.restore_tests.begin_due()

    def retention_policy(self) -> Policy | None:
        """Return the policy to store in a new snapshot, or None if no policy deletes backups."""
        block = self._config.backup
        if not block.enabled:
            return None
        from ..backup.retention import policy_in_force

        destinations = [each.name for each in block.storage] or [LOCAL + self._config.node.name]
        return policy_in_force(Policy.of(block), self._backups.retention_hold(), destinations)

    def publish(self) -> None:
        """Tells the other nodes what this one would do; see Agreement."""
        self._agreement.publish()

    def warnings(self) -> tuple[str, ...]:
        """Where the nodes do not agree."""
        return self._agreement.warnings()

    @property
    def uncopied_key(self) -> str | None:
        """The id of the key that backups need when nobody has shown a copy of it."""
        block = self._config.backup
        if not (block.enabled and self._keys.backup) or block.encryption_recipients:
            return None
        key_id = self._keys.backup[0].key_id
        return key_id if self._backups.record(KEYS + key_id) is None else None

    @property
    def failures(self) -> Mapping[tuple[str, ...], int]:
        """How many runs and copies failed here since the start, by destination and reason."""
        return {} if self._scheduler is None else {**self._scheduler.tally.failures}

    @property
    def seconds(self) -> Mapping[str, float]:
        """How long the parts of the newest backup took here."""
        return {} if self._scheduler is None else {**self._scheduler.tally.seconds}

    @property
    def sent(self) -> Mapping[str, int]:
        """How many bytes of a copy are at a destination, for those that this node stores now."""
        return {} if self._scheduler is None else {**self._scheduler.tally.sent}

    def exposed(self) -> Mapping[str, float]:
        """By destination the age of the oldest change that it lacks; nothing without continuous
        backup."""
        return {} if (outlook := self.outlook) is None else outlook.seconds

    def look(self) -> None:
        """Keeps what `recovery_point` and `tested_ms` need: a status must come at once, also when
        the engine hangs, which the records have to be asked of."""
        self._archives, self.tested_ms = self._backups.archives(), self._backups.tested_ms()

    @property
    def recovery_point(self) -> RecoveryPoint | None:
        """What would be lost if everything burned now, with or without continuous backup; None in
        the first seconds."""
        if self._archives is None:
            return None
        storages = self._config.backup.storage
        return recovery_point_of(
            self.outlook,
            self._archives,
            [each.name for each in storages],
            [each.name for each in storages if each.offsite],
            self._replicator.clock_ms(),
            find_conditions(storages, self._archives),
        )

    @property
    def outlook(self) -> Outlook | None:
        """What would be lost if every node burned now; None where no changes are sent."""
        if self._continuous is None:
            return None
        raft = self._replicator.status()
        return Outlook(
            self._continuous.exposures,
            frozenset(each.name for each in self._config.backup.storage if each.offsite),
            self._replicator.time_ms(),
            leads=raft.role == "leader",
            has_leader=raft.leader_id is not None,
            conditions=find_conditions(self._config.backup.storage, self._archives or ()),
        )

    def close(self) -> None:
        """Returns when nothing is done any more, or soon; see Scheduler."""
        if self._continuous is not None:
            self._continuous.close()
            self._continuous = None
        if self._scheduler is not None:
            self._scheduler.close()
            self._scheduler = None
        if self._restore_tests is not None:
            self._restore_tests.close()
            self._restore_tests = None

    def _new_agreement(self) -> Agreement:
        block = self._config.backup
        name, is_default = self._config.node.name, block == Backup()
        return Agreement(
            self._replicator, self._backups, name, digest(block), is_default=is_default
        )


def _used(config: Config) -> tuple[object, ...]:
    """What backups and restore tests read of it."""
    return config.backup, config.clusters, config.tls


class Agreement:
    """That of one node with the others. `publish` belongs to one thread, `warnings` to any."""

    def __init__(
        self, replicator: Replicator, backups: Backups, node: str, digest: str, *, is_default: bool
    ) -> None:
        """`digest` is that of the block `backup:` here; one that says nothing is told only when the
        cluster has backups all the same."""
        self._replicator = replicator
        self._backups = backups
        self._node = node
        self._block = {"digest": digest}
        self._is_default = is_default

    def publish(self) -> None:
        """Writes this node's digest when the cluster knows another one, or none."""
        machine = self._replicator.machine
        left_by_restore = sum(
            machine.get(BACKUPS, name) is not None for name in (HOLD, ORIGIN, REHEARSAL)
        )
        if self._is_default and machine.count(BACKUPS) <= left_by_restore:
            return
        name = BLOCKS + self._node
        if self._replicator.status().leader_id and self._backups.record(name) != self._block:
            with suppress(NotApplied):  # as long as an older release is in the cluster
                self._backups.change(name, lambda _: self._block)

    def warnings(self) -> tuple[str, ...]:
        """One sentence when nodes differ: the next leader would do something else."""
        members = self._replicator.status().members
        names = sorted(member.name for member in members if member.name != self._node)
        known = {name: self._backups.record(BLOCKS + name) for name in names}
        others = [name for name, block in known.items() if block and block != self._block]
        if not others:
            return ()
        told = (
            f"the backup block in server.yaml of {', '.join(others)} differs from that of "
            f"{self._node}, and the leader's counts: make them equal, then reload the servers"
        )
        return (told,)
