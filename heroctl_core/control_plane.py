"""One control plane in this process: the only place that picks adapters.

Opens the data folder, starts the engine, puts the catalogue and the snapshots on top, and closes
all of it in the opposite order. It stays the same object when the node changes its generation.
"""

from __future__ import annotations

import os
import threading
from functools import cached_property
from typing import TYPE_CHECKING, Self

from .base.clock import Clock, SystemClock
from .catalogue.access_control.authorization import OPERATOR, Actor
from .node.coordination import Coordination

if TYPE_CHECKING:
    import ssl
    from collections.abc import Sequence
    from pathlib import Path
    from types import TracebackType

    from .alerts.alerts import Alerts
    from .backup.continuous.flush import ContinuousBackup
    from .backup.planned import Planned
    from .backup.save import Snapshots as Saving
    from .backup.stored_archives import StoredBackups
    from .base.periodic import Duties, Duty
    from .catalogue.watching.watch import Watch
    from .config.model import Config
    from .crypto.sealed import Keyring
    from .errors import HeroctlError
    from .node.doctor import Doctor
    from .node.restore_test_host import DrillHost
    from .node.snapshots import Snapshots
    from .recovery.repository import BackupRepository
    from .recovery.restore_tests import RestoreTests
    from .server.status import Status
    from .state.extensions import Extension


class ControlPlane(Coordination):
    """A node: embedded in a service, or the inside of `heroctl server`. Use it as a context
    manager; everything may be called from any thread. Does not survive a fork: open it after."""

    def __init__(
        self, config: Config, *, alone: bool, bootstrap: bool, extensions: Sequence[Extension] = ()
    ) -> None:
        """Use `open`. `alone`: an embedded node without listener and peers."""
        # Here, as a program that imports ControlPlane may open it much later, or never.
        from .base.periodic import INTERVAL_S, Duties
        from .catalogue.catalogue import Catalogue
        from .catalogue.rotation import KeyringSource, Rotation
        from .node.backups import NodeBackups
        from .node.first_start import check_first_start
        from .node.hooks import Hooks
        from .node.keys import proof_key, read_credentials, read_node_keys
        from .node.lifecycle import Lifecycle
        from .node.opening import checked, raft_settings
        from .node.serving import Serving
        from .raft.datadir.directory import DataFolder
        from .raft.network.credentials import Trust
        from .raft.runtime import Runtime

        extensions = checked(extensions)
        self.config = config
        self._pid = os.getpid()
        self._serving = Serving(self)
        self._closing = threading.RLock()
        self._closer: threading.Thread | None = None
        clock = SystemClock()
        self._folder = DataFolder.open(
            config.node.data_dir, node_name=config.node.name, cluster_name=config.cluster.name
        )
        try:
            self._keys = read_node_keys(config, self._folder)
            backups = check_first_start(config, self._folder, alone=alone, bootstrap=bootstrap)
            self._credentials = None if alone else read_credentials(config, clock)
            key_id = self._keys.wrapping.key_id
            settings = raft_settings(config, key_id, extensions, alone=alone, old_backups=backups)
            trust = Trust(proof_key(self._keys.wrapping), self._credentials)
            self._runtime = Runtime(self._folder, settings, clock, trust)
        except BaseException:
            self._folder.close()
            raise
        catalogue = Catalogue(self._runtime, self._seals, extensions=extensions)
        super().__init__(catalogue, config.node.name)
        self._keyring = KeyringSource(self._runtime, catalogue.writer, self._keys.all)
        self.rotation = Rotation(self._runtime, catalogue.writer, catalogue.reader, self._keyring)
        self.lifecycle = Lifecycle(
            self._runtime, catalogue, self._folder, self._keys, config, clock, lambda: self.config
        )
        self._backing_up = NodeBackups(
            config,
            self._runtime,
            self.backups,
            lambda: self._saving,
            self._keyring,
            self._keys,
            self._folder,
            clock,
            self.lifecycle.advance_epoch,
        )
        self._duties = self._new_duties()
        # Sealing every secret anew takes long: other duties cannot wait for it.
        self._sealing = Duties(self.rotation.advance, every_s=INTERVAL_S / 5)
        self.alerts = self._new_alerts(clock)
        self._hooks = Hooks(self._runtime, extensions)

    def _start(self) -> None:
        self._runtime.start(self._keyring.stored)
        self._duties.start()
        self._sealing.start()
        self.alerts.start()
        self._hooks.start()
        self._backing_up.start()

    @classmethod
    def open(
        cls,
        config: str | Path | Config | None = None,
        *,
        data_dir: str | Path | None = None,
        key_file: str | Path | None = None,
        socket: bool = False,
        bootstrap: bool = False,
        extensions: Sequence[Extension] = (),
        wait_s: float = 30.0,
    ) -> Self:
        """A running node, by a configuration or, with `data_dir`, one embedded node on its own.

        It serves the HTTP API at the `api.listen` that the configuration names. `socket` opens the
        unix socket, over which the command line reaches this process; a member with peers always
        does. `bootstrap` lets a server without peers make a new cluster in an
        empty folder. `extensions` are tables of yours: see Extension. A member returns when it has
        a quorum, at the latest after `wait_s` seconds: then its calls wait. Raises ConfigError,
        UsageError for `data_dir` or `key_file` beside a configuration, which names them, Busy when
        another process has the folder, NoKey or WrongKey, NodeFault or Damaged when the folder
        cannot be trusted.
        """
        alone = config is None
        from .node.opening import config_of, wait_for_quorum, wait_until_it_serves

        found, names_api = config_of(config, data_dir, key_file)
        plane = cls(found, alone=alone, bootstrap=bootstrap, extensions=extensions)
        try:
            plane._start()
            if alone:
                wait_until_it_serves(plane._runtime, plane._keyring)
            if socket or found.raft.peers:
                plane._serving.on_socket(found)
            if names_api:
                plane.serve()
            if not alone:
                wait_for_quorum(plane._runtime, wait_s)
        except BaseException:
            plane.close()
            raise
        return plane

    def serve(self) -> None:
        """Serves the HTTP API at `api.listen`, also where that is the default: as `heroctl server`.
        Nothing when it does already. ConfigError for an address that cannot be had, Busy when
        another process has it."""
        self._serving.on_network(self.config)

    @cached_property
    def snapshot(self) -> Snapshots:
        """Saves the state to an archive and brings it back."""
        from .node.snapshots import Snapshots

        return Snapshots(self._saving, self.lifecycle)

    @cached_property
    def _saving(self) -> Saving:
        from .backup.save import Snapshots as Saving

        return Saving(
            self._runtime,
            self._catalogue.writer,
            self._keyring.of,
            self._keys.wrappers,
            self._folder.spool,
            cluster=self.config.cluster.name,
            node=self.config.node.name,
            extensions=self._runtime.machine.extensions,
            retention=self._backing_up.retention_policy,
        )

    @cached_property
    def stored(self) -> StoredBackups:
        """The backups at the destinations, and in this node's folder."""
        from .node.destinations import open_stored  # archives, and the adapters of destinations

        backups, keys = self._catalogue.backups, self._keys.all
        return open_stored(self.config, self._runtime, backups, self._folder, keys)

    @cached_property
    def continuous_backup(self) -> ContinuousBackup:
        """Flush pending changes to the destinations, and see how far those are."""
        return self._backing_up.open_continuous_backup()

    @property
    def repository(self) -> BackupRepository:
        """The stored backups, from which `recover` builds the state of any moment."""
        from .recovery.repository import BackupRepository

        return BackupRepository.open(
            self.config,
            keys=self._keys.backup,
            locate=self.continuous_backup.locate,
            spool_dir=self._folder.spool,
        )

    @property
    def planned(self) -> Planned:
        """The backups by schedule and by hand, as this node's configuration has them."""
        from .backup.planned import Planned  # croniter
        from .node.destinations import own_folder

        return Planned(
            self._runtime,
            self.backups,
            self.config.backup,
            node=self.config.node.name,
            local=lambda: own_folder(self.config, self._folder),
            sent=self._backing_up.sent,
        )

    @cached_property
    def doctor(self) -> Doctor:
        """Examines what the backups of this node need."""
        from .backup.rehearsal import refuse_in_rehearsal
        from .node.doctor import Doctor

        key_ids = [wrapper.key_id for wrapper in self._keys.wrappers]
        return Doctor(
            lambda: self.config,
            self.backups,
            key_ids,
            SystemClock(),
            lambda: self.planned.timetable().next_ms[0],
            lambda: {n: d.problem for n, d in self.alerts.deliveries.items() if d.problem},
            lambda: self._runtime.status().cluster_id,
            lambda: [member.name for member in self._runtime.status().members],
            lambda: refuse_in_rehearsal(self._runtime),
        )

    # -- what a node is asked

    def watch(
        self, prefix: str = "", *, since: str | None = None, actor: Actor = OPERATOR
    ) -> Watch:
        """The changes of rows under `prefix`, from the cursor `since` or from now on; as
        `watches.open`, which says more."""
        return self.watches.open(prefix, since=since, actor=actor)

    @cached_property
    def drill_host(self) -> DrillHost:
        """Tests the backups of other clusters, where this one says that it may be wiped."""
        from .node.restore_test_host import DrillHost

        return DrillHost(
            lambda: self.config,
            self._runtime,
            self.lifecycle,
            self._catalogue,
            self._keys.all,
        )

    def _finish_drill(self) -> None:
        from .catalogue.backups import TESTED

        if self.backups.record(TESTED):  # else nothing of it is loaded
            self.drill_host.finish()

    @property
    def restore_tests(self) -> RestoreTests:
        """Restores backups on a node of their own, or in another cluster, to see what they are
        worth."""
        return self._backing_up.restore_tests

    @property
    def spool_dir(self) -> Path:
        """Where files under way may be put; emptied at start."""
        return self._folder.spool

    def status(self) -> Status:
        """What this node last knew of itself and the cluster; at once, also without a quorum."""
        from .base.file_limit import accept_failures
        from .base.files import is_unit
        from .base.log_handler import count_dropped_lines, list_drop_warnings
        from .node.keys import tls_status
        from .server.status import Status
        from .state.rows import KINDS

        machine = self._runtime.machine
        tables = {kind: kind for kind in KINDS}
        tables |= {each.collection: each.table for each in (self.settings, self.locks)}
        tables |= {each.table: each.table for each in self.extensions.values()}
        return Status(
            cluster=self.config.cluster.name,
            node=self.config.node.name,
            raft=self._runtime.status(),
            revision=machine.revision,
            epoch=machine.epoch,
            rows={kind: machine.count(table) for kind, table in tables.items()},
            tls=tls_status(self._credentials),
            exposed=self.acl.warnings(),
            is_paused=machine.is_paused,
            is_rehearsal=machine.is_rehearsal,
            backup=self._backing_up.warnings(),
            backup_failures=self._backing_up.failures,
            backup_seconds=self._backing_up.seconds,
            destinations=tuple(storage.name for storage in self.config.backup.storage),
            outlook=self._backing_up.outlook,
            recovery_point=self._backing_up.recovery_point,
            tested_ms=self._backing_up.tested_ms,
            has_unit=is_unit(),
            alerts=self.alerts.current,
            channels=self.alerts.deliveries,
            dropped_log_lines=count_dropped_lines(),
            process_warnings=(
                *list_drop_warnings(),
                *accept_failures.list_warnings(),
                *self._duties.list_warnings(),
                *self._sealing.list_warnings(),
                *self.alerts.list_warnings(),
            ),
        )

    @property
    def revision(self) -> int:
        """The revision of this node's copy of the state; at once."""
        return self._runtime.machine.revision

    @property
    def api_tls(self) -> ssl.SSLContext | None:
        """See server.node_interface.Node."""
        return None if self._credentials is None else self._credentials.contexts.api

    @property
    def fault(self) -> HeroctlError | None:
        """Why the node stopped itself, or None while it runs."""
        return self._runtime.fault

    def reload(self, config: Config) -> None:
        """Goes on with what a running node can take of `config`, which must be this node's in
        everything else: config/values.reloaded makes such a one. ConfigError for files that cannot
        be used: nothing has changed then. When backups cannot begin, all the rest counts, and the
        next reload begins them."""
        from .node.keys import tls_files

        files = tls_files(config)
        if self._credentials is not None and files is not None:
            self._credentials.use(files)
        self._serving.use(config.limits)
        has_other_channels = config.alerts != self.config.alerts
        self.config = config
        self.__dict__.pop("stored", None)  # made anew, with these destinations, for who asks next
        if has_other_channels:
            self.alerts.close()
            self.alerts = self._new_alerts(SystemClock())
            self.alerts.start()
        self._duties.close()
        try:
            self._backing_up.use(config)
        finally:
            self._duties = self._new_duties()
            self._duties.start()

    # -- the end

    def close(self) -> None:
        """Lets another voter lead, ends what waits, and closes sockets, log and folder. What was
        acknowledged is on disk without it. Takes a moment, with peers at most some seconds.
        Idempotent; does nothing in a fork."""
        if os.getpid() != self._pid:
            return
        self._runtime.refuse_engine()
        me = threading.current_thread()
        is_own = me.name.startswith("heroctl-")  # in a hook, for which another thread's close waits
        if self._closer is me or not self._closing.acquire(blocking=not is_own):
            return
        try:
            self._closer = me  # a signal's handler may come in between
            self._close()
        finally:
            self._closer = None
            self._closing.release()

    def _close(self) -> None:
        self._end_locks()
        self._serving.close()
        self.watches.close(self.fault)
        self._hooks.close()
        self._backing_up.close()
        self._runtime.close()
        self._duties.close()
        self._sealing.close()
        self.alerts.close()
        self._folder.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _new_duties(self) -> Duties:
        """What this node does on its own, often enough to see a lost machine in time."""
        from .base.periodic import INTERVAL_S, Duties, unless
        from .catalogue.maintenance import Upkeep
        from .node.self_metrics import Measures

        silence_s = self.config.limits.node_silence_s
        upkeep = Upkeep(self._runtime, self._catalogue, silence_s)
        expiry = (upkeep.expire_metrics, upkeep.expire_tokens)
        of_leader = (upkeep.update_nodes, *expiry, self._backing_up.begin_restore_test)
        resting = unless(lambda: self._runtime.machine.is_paused, *of_leader)
        name, exposed = self.config.node.name, self._backing_up.exposed
        measures = Measures(name, self._folder.path, self._runtime, self.metrics, exposed)
        duties: list[Duty] = [upkeep.record_metrics, measures.record]
        duties += [self._catalogue.restores.drop_abandoned, *resting]
        duties += [
            self._backing_up.look,
            self._backing_up.publish,
            self._finish_drill,
            self._end_watches,
        ]
        if self._credentials is not None:
            duties.append(self._credentials.refresh)
        return Duties(*duties, every_s=min(INTERVAL_S, silence_s / 4))

    def _end_watches(self) -> None:
        """Those of a node that stopped itself, or their watchers would wait for ever."""
        if self.fault is not None:
            self.watches.close(self.fault)

    def _new_alerts(self, clock: Clock) -> Alerts:
        from .node.alerts import open_alerts

        return open_alerts(
            lambda: self.config,
            self._runtime,
            self.backups,
            self.tasks,
            self._backing_up,
            self._folder,
            self._credentials,
            clock,
        )

    def _seals(self) -> Keyring:
        return self._keyring.current()
