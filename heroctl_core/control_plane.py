"""The composition root of a node: the only module that chooses adapters.

`ControlPlane` opens the data directory, starts the Raft engine, builds the catalog and snapshot
services on top of it, and closes them in reverse order. The same object remains in use when the
node moves to another generation.
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Final, Self

from .base.blocks import OpenBlocks
from .base.clock import Clock, SystemClock
from .base.deadlines import check_timeout, limit_waits_until
from .base.hidden_names import UNLISTED
from .base.properties import atomic_cached_property
from .base.service import attach_service, attach_services
from .base.threads import is_library_thread
from .catalogue.access_control.authorization import OPERATOR, Actor, check_actor_type
from .catalogue.time_limits import limit_calls
from .errors import HeroctlError
from .interpreter import suspend_gc
from .node.coordination import NodeCoordination

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path
    from types import TracebackType

    from .alerts.alerts import Alerts
    from .alerts.message import AlertMessage
    from .backup.continuous.flush import ContinuousBackup
    from .backup.runs.planned import Planned
    from .backup.runs.save import SnapshotSaver as Saving
    from .backup.stored_archives import StoredBackups
    from .base.periodic import PeriodicRunner
    from .catalogue.records.backup_actions import BackupCommands
    from .catalogue.watching.watch import Watch
    from .config.model import Config
    from .crypto.sealed import Keyring
    from .node.backups.doctor import Doctor
    from .node.restores.automatic_recovery import AutomaticRecovery
    from .node.restores.handover import Handover
    from .node.restores.restore_test_host import DrillHost
    from .node.restores.sign_writer import SignWriter
    from .node.restores.snapshots import Snapshots
    from .node.shared_config import SharedConfigReplica, SharedConfigService
    from .recovery.selftest.restore_tests import RestoreTests
    from .recovery.source.repository import BackupRepository
    from .responses.cluster import ConfigCheckJson
    from .server.status import Status
    from .state.extensions import Extension

_WAIT_POLL_S: Final = 0.1
# The seconds after the end of the user's code by which each step of `close` ends. A step may use
# the time that the earlier ones have left, but one that hangs leaves time for the later ones.
# Releasing locks comes first and may use all of it, but only without the quorum that these need.
_REQUESTS_END_S: Final = 4.0
_UPLOAD_ENDS_S: Final = 6.0
_TRANSFER_ENDS_S: Final = 7.0
_THREADS_END_S: Final = 7.5
# With `recover`, the disk may be discarded, so the upload gets more of the time.
_RECOVER_UPLOAD_ENDS_S: Final = 7.0


class ControlPlane(NodeCoordination):
    """A running node, either embedded in a service or inside `heroctl server`.

    Create it with `open` and use it as a context manager. All methods are thread-safe. A node does
    not survive a fork, so open it after forking.

    Attributes:
        config: The configuration in effect, including the shared configuration.
        local_config: The node's own configuration, as passed to `open` or `reload`.
        rotation: The service that rotates the key that encrypts secrets.
        alerts: The node's current alerts and their delivery state.
    """

    _hidden_names = (
        "api_tls continuous_backup doctor drill_host lifecycle planned repository restore_tests "
        "spool_dir stored"
    )

    def __init__(
        self,
        config: Config,
        *,
        alone: bool,
        bootstrap: bool,
        extensions: Sequence[Extension] = (),
        _clock: Clock | None = None,
    ) -> None:
        """Build a node without starting it. Call `open` instead of this constructor.

        Args:
            config: The node's configuration.
            alone: Whether this is an embedded node without a Raft listener or peers.
            bootstrap: Whether the node may create a new cluster in an empty data directory.
            extensions: The application's own replicated tables.
        """
        # Each step imports what it builds, because a program that imports ControlPlane may never
        # open a node.
        with suspend_gc():
            from .node.opening import validate_extensions
            from .node.serving import ApiListeners

        self.config = self.local_config = config
        extensions = validate_extensions(extensions)
        self._alert_functions: Sequence[Callable[[AlertMessage], object]] = ()
        self._reload_lock = threading.Lock()
        self._config_file: Path | None = None  # `heroctl server` reloads it.
        self._pid = os.getpid()
        self._serving = ApiListeners(self, config.socket_path())
        self._blocks = OpenBlocks()
        self._close_lock = threading.RLock()
        self._closing_thread: threading.Thread | None = None
        self._is_closed = False
        clock = _clock or SystemClock()

        # Storage comes first, because it locks the data directory against other processes. The
        # engine needs the keys to authenticate its peers, the services read and write through the
        # engine, and the background work calls the services. `_start` sets all of it running.
        with self._open_storage(config), ExitStack() as on_failure:
            old_backups = self._load_keys(config, clock, alone=alone, bootstrap=bootstrap)
            self._build_engine(config, clock, extensions, alone=alone, old_backups=old_backups)
            on_failure.callback(self._runtime.close)
            self._runtime.check_not_copied()
            self._build_catalogue(config, extensions)
            # The shared configuration needs the catalog, and the later steps need its settings.
            self.config = self._add_shared_config(config)
            self._build_services(self.config, clock)
            self._build_background_work(self.config, clock, extensions)
            on_failure.pop_all()
        # This comes last, because it finds the services among the attributes.
        attach_services(self._catalogue, self)
        attach_services(self, self)

    # -- The steps of building and starting a node

    @contextmanager
    def _open_storage(self, config: Config) -> Iterator[None]:
        """Open the data directory, which stays open unless the block fails.

        After a failure, a key that the block has generated is discarded too.
        """
        with suspend_gc():
            from .base.group_access import reset_data_directory_modes
            from .node.keys.loading import CLUSTER_KEY, discard_unused_key
            from .raft.datadir.directory import DataDirectory

        reset_data_directory_modes(config.node.data_dir)
        self._data_dir = DataDirectory.open(
            config.node.data_dir, node_name=config.node.name, cluster_name=config.cluster.name
        )
        had_key = os.path.lexists(self._data_dir.path / CLUSTER_KEY)
        try:
            yield
        except BaseException:
            if not had_key:
                discard_unused_key(self._data_dir)
            self._data_dir.close()
            raise

    def _load_keys(self, config: Config, clock: Clock, *, alone: bool, bootstrap: bool) -> str:
        """Load the keys and certificates, and check that an empty node may create a cluster.

        Return the warning that backups of an earlier cluster exist, or "" if there are none.
        """
        with suspend_gc():
            from .node.first_start import check_first_start
            from .node.keys.follower import KeyFollower
            from .node.keys.loading import read_node_keys

        self._keys = read_node_keys(config, self._data_dir)
        old_backups = check_first_start(config, self._data_dir, alone=alone, bootstrap=bootstrap)
        listener_config = None if alone else config
        self._key_follower = KeyFollower(self._keys, self._data_dir, listener_config, clock)
        self._credentials = self._key_follower.credentials
        return old_backups

    def _build_engine(
        self,
        config: Config,
        clock: Clock,
        extensions: Sequence[Extension],
        *,
        alone: bool,
        old_backups: str,
    ) -> None:
        with suspend_gc():
            from .node.keys.loading import derive_proof_key
            from .node.opening import build_raft_settings
            from .raft.network.credentials import PeerCredentials
            from .raft.runtime import Runtime

        key = self._keys.wrapping
        settings = build_raft_settings(
            config,
            key.key_id,
            len(self._keys.chain),
            extensions,
            alone=alone,
            old_backups=old_backups,
        )
        trust = PeerCredentials(derive_proof_key(key), self._credentials)
        self._runtime = Runtime(self._data_dir, settings, clock, trust)
        self._key_follower.attach(self._runtime)

    def _build_catalogue(self, config: Config, extensions: Sequence[Extension]) -> None:
        """Build the services for stored rows, and the keyring that encrypts their secrets."""
        with suspend_gc():
            from .catalogue.catalogue import Catalogue
            from .catalogue.rotation import KeyringSource, Rotation
            from .catalogue.write_gate import WriteGate

        catalogue = Catalogue(
            self._runtime,
            self._get_or_create_keyring,
            extensions=extensions,
            trusts_derived_ca=lambda: bool(
                self._credentials and self._credentials.trusts_derived_ca
            ),
        )
        catalogue.writer.max_state_bytes = config.limits.state_bytes
        if config.cluster.recover:
            catalogue.writer.gate = WriteGate(self._runtime)
        super().__init__(catalogue, config.node.name)
        self._keyring = KeyringSource(self._runtime, catalogue.writer, lambda: self._keys.all_keys)
        self.rotation = Rotation(
            self._runtime,
            catalogue.writer,
            catalogue.reader,
            self._keyring,
            self._reseal_shared_config,
        )

    def _build_services(self, config: Config, clock: Clock) -> None:
        """Build the services for restores, backups and key changes."""
        with suspend_gc():
            from .node.backups.services import NodeBackups
            from .node.keys.change import KeyChange
            from .node.keys.files import KeyFileMonitor
            from .node.monitoring.unreadable_files import UnreadableFileReporter
            from .node.parts import NodeParts
            from .node.restores.lifecycle import Lifecycle

        catalogue = self._catalogue
        self._lifecycle = Lifecycle(
            self._runtime, catalogue, self._data_dir, self._keys, config, clock, lambda: self.config
        )
        self._node_backups = NodeBackups(
            config,
            replicator=self._runtime,
            backups=self.backups,
            snapshots=lambda: self._snapshot_saver,
            keyring=self._keyring,
            keys=self._keys,
            data_dir=self._data_dir,
            clock=clock,
            advance=self._lifecycle.advance_epoch,
        )
        self._file_reporter = UnreadableFileReporter(
            self._runtime,
            catalogue.backups,
            lambda: self._add_shared_config(self.local_config),
            self._get_shared_files_digest,
        )
        self._parts = NodeParts(
            self._runtime,
            catalogue,
            self._node_backups,
            self._data_dir,
            self._credentials,
            clock,
            KeyFileMonitor(config, self._keys.find_backup_key_id),
            self._file_reporter,
        )
        self._key_change = KeyChange(
            self._runtime,
            catalogue,
            self._keys,
            self.rotation,
            lambda: self.config,
            lambda: self._runtime.call(self._runtime.generations.list_connected_peers),
        )
        self.backups._open_commands = self._open_backup_commands

    def _build_background_work(
        self, config: Config, clock: Clock, extensions: Sequence[Extension]
    ) -> None:
        """Build the periodic tasks, the hooks of extensions and the automatic recovery."""
        with suspend_gc():
            from .base.periodic import INTERVAL_S, PeriodicRunner
            from .node.hooks import ExtensionHooks
            from .node.monitoring.new_members import NewMemberRecorder

        catalogue = self._catalogue
        self._periodic_tasks = self._build_periodic_tasks()
        member_ids = list(self._runtime.node.configuration.members) if self._runtime.node else []
        # Re-encrypting every secret is slow, so it must not share a thread with other periodic
        # tasks.
        self._reseal_task = PeriodicRunner(
            NewMemberRecorder(self._runtime, catalogue, member_ids, config.raft.peers).record,
            *self._key_change.list_periodic_tasks(),
            self.rotation._advance,
            every_s=INTERVAL_S / 5,
        )
        self._hooks = ExtensionHooks(self._runtime, extensions, catalogue, self._data_dir.path)
        self._recovery: AutomaticRecovery | None = None
        self._sign_writer: SignWriter | None = None
        self._handover: Handover | None = None
        if config.cluster.recover:
            self._build_recovery_services(clock)

    def _build_recovery_services(self, clock: Clock) -> None:
        # These imports load the storage code.
        from .node.restores.handover import Handover, is_recovery_pending
        from .node.restores.sign_writer import SignWriter
        from .node.restores.signing_member import SigningMember

        member = SigningMember(self._runtime, self._lifecycle._conflicts, self._keys, clock)
        self._sign_writer = SignWriter(member, lambda: self.config, clock)
        self._node_backups.check_not_replaced = self._sign_writer.check_not_replaced
        self._handover = Handover(self._runtime, member, self._sign_writer, self._node_backups)
        if is_recovery_pending(self._runtime):
            from .node.restores.automatic_recovery import AutomaticRecovery

            self._recovery = AutomaticRecovery(
                self._runtime,
                self._lifecycle,
                self._data_dir,
                self._keys,
                lambda: self.config,
                clock,
            )

    def _start(self) -> None:
        from .node.recorded_arguments import record_arguments
        from .node.recorded_aws_defaults import record_aws_defaults

        self._runtime.start(self._keyring.get_stored_keyring, self._key_follower)
        # Alerts are loaded only now, so that the node contacts its peers in the meantime.
        self.alerts = attach_service(self._build_alerts(), self)
        aws = record_aws_defaults(self.config.backup, self._data_dir.path)
        record_arguments(self.local_config, self._data_dir.path, self._keys.wrapping, aws)
        self._periodic_tasks.start()
        self._reseal_task.start()
        self.alerts._start()
        self._hooks.start()
        self._lifecycle._confirmer.start()
        self._node_backups.start()
        for service in (self._handover, self._recovery):
            if service is not None:
                service.start()
        if self.config.cluster.shared:
            self._shared_replica.start()

    # -- Opening, services and configuration

    @classmethod
    def open(
        cls,
        config: str | Path | Config | None = None,
        *,
        data_dir: str | Path | None = None,
        key_file: str | Path | None = None,
        listen: str | None = None,
        peers: str | Sequence[str] | None = None,
        name: str | None = None,
        advertise: str | None = None,
        backup: str | Path | Mapping[str, object] | None = None,
        alerts: Sequence[Mapping[str, object] | Callable[[AlertMessage], object] | str] = (),
        recover: bool = False,
        max_state_bytes: int | None = None,
        socket: bool = False,
        bootstrap: bool = False,
        extensions: Sequence[Extension] = (),
        wait_s: float = 30.0,
        _clock: Clock | None = None,
    ) -> Self:
        """Start a node from a configuration, or an embedded node in `data_dir`.

        With `listen`, the embedded node is a cluster member whose TLS certificates are derived from
        `key_file`. Anyone who has that key and can reach `listen` controls the cluster. Without
        `listen`, the node is standalone.

        The node serves the HTTP API if the configuration sets `api.listen`. For a cluster member,
        this call blocks until there is a quorum or `wait_s` has elapsed. After that, individual
        calls wait for the quorum. Whatever `wait_s` is, a restarted node first applies the
        committed entries on its own disk, so that stale reads work.

        Args:
            config: A configuration, or the path of its file. Omit it to use the next arguments.
            data_dir: The data directory. Like the other paths, it may start with `~/`.
            key_file: The cluster key file. Every member needs the same key.
            listen: The HOST:PORT on which this member listens for its peers.
            peers: The addresses of all members, the same on every node. Exactly one is this node:
                `advertise`, `listen`, or the one with this machine's host name. The cluster forms
                once all of them have started. Pass a list, or one string with commas.
            name: The name of this member. By default it keeps a name that it was given before,
                and is otherwise named after its entry in `peers`.
            advertise: This member's entry in `peers`, if it cannot be found otherwise.
            backup: The destination of daily snapshots and continuous backup: `s3://BUCKET/PREFIX/`
                or an existing directory. S3 uses the credentials that the AWS tools would find.
                For other settings, pass the configuration's `backup` block as a mapping, in which
                `enabled` and `continuous` are on, and `storage` also takes URLs and paths.
                The key is always `key_file`, and restore tests always use a temporary node.
            alerts: The channels that receive alerts: entries of the configuration's `alerts` block
                as mappings, and functions, which may be named as `"module:attribute"`. A function
                is called with each message in a separate thread, and again if it raises.
            recover: Whether empty members restore the latest backup instead of forming a new
                cluster. This call then blocks until the state is restored and confirmed, however
                long that takes, unless `wait_s` is 0. It then waits up to `wait_s` for the first
                snapshot, and `close` stores the last writes. It needs `backup`.
            max_state_bytes: The size of the state from which this node refuses writes that grow it.
                The default and maximum is 2 GiB. Pass the same value on every member.
            socket: Whether to open the Unix socket through which the command line reaches this
                process. A member with peers, or a node with `recover`, always opens it.
            bootstrap: Whether a server without peers may create a new cluster in an empty
                directory.
            extensions: The application's own replicated tables. See `Extension`.
            wait_s: The maximum number of seconds to wait for a quorum.

        Returns:
            The running node.

        Raises:
            ConfigError: The configuration, `backup` or `alerts` is invalid.
            UsageError: The arguments are incomplete, or cannot be combined.
            Busy: Another process is using the data directory.
            NoKey: The cluster key is missing or unusable.
            WrongKey: The cluster key does not decrypt the stored keyring.
            NodeFault: The data directory cannot be used safely.
            Damaged: A file in the data directory is corrupt.
        """
        from .base.hidden_values import hide_settings
        from .base.portable import require_posix

        backup = hide_settings(backup)
        alerts = hide_settings(alerts)
        require_posix("running a node")
        alone = config is None and listen is None
        from .config.arguments import parse_alerts
        from .node.opening import (
            MemberArguments,
            apply_recover_argument,
            apply_state_limit_argument,
            resolve_config,
            wait_for_quorum,
            wait_for_replay,
            wait_until_serving,
        )

        member = MemberArguments(listen, peers, name, advertise)
        alert_arguments = parse_alerts(alerts)
        node_config, has_api_address = resolve_config(
            config, data_dir, key_file, member, backup, channels=alert_arguments.channels
        )
        node_config = apply_recover_argument(node_config, recover, is_given=config is not None)
        node_config = apply_state_limit_argument(
            node_config, max_state_bytes, is_given=config is not None
        )
        node = cls(
            node_config, alone=alone, bootstrap=bootstrap, extensions=extensions, _clock=_clock
        )
        node._runtime.generations.serves_api = has_api_address
        node._alert_functions = alert_arguments.functions
        try:
            node._start()
            if alone:
                wait_until_serving(node._runtime, node._keyring)
            has_socket = socket or bool(node_config.raft.peers) or node_config.cluster.recover
            node._serving.listen(node_config, on_socket=has_socket, on_network=has_api_address)
            if node._recovery is not None and wait_s > 0:
                node._wait_for_recovery(wait_s)
            elif not alone:
                wait_for_quorum(node._runtime, wait_s)
            wait_for_replay(node._runtime)
        except BaseException:
            node.close()
            raise
        node._hooks.enable_restore_hooks()
        return node

    def _wait_for_recovery(self, wait_s: float) -> None:
        """Wait for a cluster, and then up to `wait_s` until an empty node could recover that."""
        from .node.opening import wait_for_quorum

        assert self._recovery is not None and self._handover is not None
        while True:
            self._recovery.wait()
            until_s = time.monotonic() + wait_s
            wait_for_quorum(self._runtime, wait_s)
            if self._recovery.is_settled():  # Otherwise the cluster that it met has ended.
                break
        self._handover.wait_until_recoverable(until_s)

    def within(self, seconds: float) -> Self:
        """Return a view of this node whose calls have a timeout. Closing it closes the node.

        A call that runs out of time raises NotApplied, or OutcomeUnknown if it has proposed a
        write. Without a quorum it may fail sooner. Snapshots and restores are not limited.
        Leaving the view's `with` block closes the node, unless another block of it is open.

        Args:
            seconds: The longest time that each call may take, up to one day.

        Raises:
            UsageError: `seconds` is out of range.
        """
        check_timeout(seconds)
        return limit_calls(self, seconds)

    def serve(self) -> None:
        """Start serving the HTTP API at `api.listen`, even if that is the default address.

        This is what `heroctl server` does. The call has no effect if the API is already being
        served.

        Raises:
            ConfigError: The address cannot be bound.
            Busy: Another process is using the address.
        """
        self._runtime.generations.serves_api = True
        self._serving.listen(self.config, on_socket=False, on_network=True)

    @property
    def address(self) -> str:
        """The address of this node for a client on this machine, as in `AsyncClient(cp.address)`.

        It names the node's Unix socket, which needs no token and accepts only the node's own user
        and root. If that socket is not open yet, reading this property opens it.

        Raises:
            FileFault: The socket cannot be created.
            UsageError: This process is a fork, and its parent had not opened the socket.
        """
        if not self._serving.has_socket:
            self._runtime.check_not_forked()
            self._serving.listen(self.config, on_socket=True, on_network=False)
        return f"unix:{self._serving.socket_path}"

    @atomic_cached_property
    def snapshot(self) -> Snapshots:
        """The service that saves the state to an archive and restores it."""
        from .node.restores.snapshots import Snapshots

        snapshots = Snapshots(self._snapshot_saver, self._lifecycle, self._data_dir.spool)
        return attach_service(snapshots, self)

    @atomic_cached_property
    def shared_config(self) -> SharedConfigService:
        """The service that reads and changes the `backup` and `alerts` blocks of all nodes."""
        from .node.shared_config import SharedConfigService

        return attach_service(SharedConfigService(self._shared_replica), self)

    @atomic_cached_property
    def _shared_replica(self) -> SharedConfigReplica:
        from .node.shared_config import SharedConfigReplica

        return SharedConfigReplica(
            self._runtime,
            self._catalogue,
            self._keys,
            self._data_dir.path,
            lambda: self.local_config,
            self._apply_shared_config,
        )

    def _add_shared_config(self, local: Config) -> Config:
        return self._shared_replica.apply_to(local) if local.cluster.shared else local

    def _get_shared_files_digest(self) -> str:
        is_shared = self.local_config.cluster.shared
        return self._shared_replica.get_digest_if_files_are_named() if is_shared else ""

    def _apply_shared_config(self) -> None:
        with suppress(HeroctlError):  # `config share` waits for this. A periodic task repeats it.
            self._file_reporter.publish()
        with self._reload_lock:
            if (config := self._add_shared_config(self.local_config)) != self.config:
                self._apply_config(config)
                # Otherwise the nodes would warn about each other's settings until their periodic
                # task runs, which also repeats a failed attempt.
                with suppress(HeroctlError):
                    self._node_backups.publish_config_digest()

    def _reseal_shared_config(self) -> None:
        if len(self._keys.all_keys) > 1:  # Otherwise there is no older key to replace.
            self._shared_replica.reseal()

    @atomic_cached_property
    def _snapshot_saver(self) -> Saving:
        from .backup.runs.save import SnapshotSaver as Saving

        return Saving(
            self._runtime,
            self._catalogue.writer,
            self._keyring.get_from_view,
            self._keys.list_wrappers,
            self._data_dir.spool,
            cluster=self.config.cluster.name,
            node=self.config.node.name,
            extensions=self._runtime.machine.extensions,
            retention=self._node_backups.get_retention_policy,
        )

    def _open_backup_commands(self, actor: Actor) -> BackupCommands:
        from .node.backups.commands import LocalBackupCommands  # This import loads the API's code.

        check_actor_type(actor)
        return LocalBackupCommands(self, actor, self._runtime.check_running)

    @atomic_cached_property
    def _stored(self) -> StoredBackups:
        """The backups stored at the destinations and in this node's data directory."""
        # This import loads the archive and storage code.
        from .node.backups.destinations import open_stored_backups

        backups = self._catalogue.backups
        keys = self._keys.all_keys
        stored = open_stored_backups(self.config, self._runtime, backups, self._data_dir, keys)
        return attach_service(stored, self)

    if UNLISTED:

        @atomic_cached_property
        def continuous_backup(self) -> ContinuousBackup:
            """The service that flushes changes to the backup destinations and reports their lag."""
            return attach_service(self._node_backups.open_continuous_backup(), self)

        @property
        def repository(self) -> BackupRepository:
            """The backup repository, whose `recover` method performs point-in-time recovery."""
            from .recovery.source.repository import BackupRepository

            repository = BackupRepository.open(
                self.config,
                keys=self._keys.backup,
                locate=self._node_backups.locate_for_recovery,
                _locate_any=lambda flush: self._node_backups.locate_for_recovery(
                    flush, needs_all=False
                ),
                _recorder=self._node_backups.open_damage_recorder(),
                spool_dir=self._data_dir.spool,
            )
            return attach_service(repository, self)

        @atomic_cached_property
        def doctor(self) -> Doctor:
            """The service that diagnoses this node's backup setup."""
            from .node.backups.doctor import Doctor
            from .node.backups.recovery_doctor import observe_recovery

            doctor = Doctor(
                self,
                clock=self._parts.clock,
                _observe_recovery=lambda: observe_recovery(self._parts, self._sign_writer),
            )
            return attach_service(doctor, self)

        @property
        def restore_tests(self) -> RestoreTests:
            """The service that restores backups to a scratch node or another cluster as a test."""
            return attach_service(self._node_backups.restore_tests, self)

    @property
    def _planned(self) -> Planned:
        """The service for scheduled and manual backups, as configured on this node."""
        from .backup.runs.planned import Planned  # This import loads croniter.
        from .node.backups.destinations import open_local_storage

        planned = Planned(
            self._runtime,
            self.backups,
            self.config.backup,
            node=self.config.node.name,
            local=lambda: open_local_storage(self.config, self._data_dir),
            sent=self._node_backups.uploaded_bytes,
            _is_from_arguments=self.config._is_from_arguments,
        )
        return attach_service(planned, self)

    # -- Watches, restore tests and status

    def watch(
        self, prefix: str = "", *, since: str | None = None, actor: Actor = OPERATOR
    ) -> Watch:
        """Open a watch on the rows under `prefix`.

        Args:
            prefix: The prefix of the rows to watch. The default matches all rows.
            since: The cursor to resume from. By default the watch starts now.
            actor: The caller whose permissions apply.

        Returns:
            The watch, which yields each change.

        Raises:
            WatchEnded: The watch cannot resume from `since`.
        """
        return self.watches.open(prefix, since=since, actor=actor)

    @atomic_cached_property
    def _drill_host(self) -> DrillHost:
        """The service that runs other clusters' restore tests, if this cluster may be wiped."""
        from .node.restores.restore_test_host import DrillHost

        host = DrillHost(
            lambda: self.config,
            self._runtime,
            self._lifecycle,
            self._catalogue,
            self._keys.all_keys,
        )
        return attach_service(host, self)

    def _clean_up_interrupted_restore_test(self) -> None:
        from .catalogue.records.declarations import TEST_HOST

        if TEST_HOST.read(self.backups):  # Otherwise the restore test code is never imported.
            self._drill_host.finish()

    @property
    def _spool_dir(self) -> Path:
        """The directory for temporary files. It is emptied when the node starts."""
        return self._data_dir.spool

    def status(self) -> Status:
        """Return this node's latest knowledge of itself and the cluster.

        The call does not wait for other nodes, and works without a quorum.

        Returns:
            The Raft, backup, TLS and alert status.
        """
        from .node.monitoring.node_status import gather_status

        return gather_status(
            self._parts,
            self.config,
            self.alerts,
            runners=(self._periodic_tasks, self._reseal_task),
            shared_config=self._shared_replica if self.config.cluster.shared else None,
            sign_warnings=() if self._sign_writer is None else self._sign_writer.warnings,
            readiness_obstacle=None if self._handover is None else self._handover.obstacle,
        )

    def metrics_text(self, *, actor: Actor = OPERATOR) -> str:
        """Return this node's own metrics in the Prometheus text format, as `/metrics` serves them.

        The call does not wait for other nodes, and needs neither a quorum nor the HTTP API.

        Args:
            actor: The caller. Samples that name something that it may not see are left out.
        """
        from .server.monitoring import render_metrics_text

        check_actor_type(actor)
        return render_metrics_text(self, actor)

    @property
    def revision(self) -> int:
        """The revision of this node's local state. Reading it never blocks."""
        return self._runtime.machine.revision

    @property
    def _api_tls(self) -> ssl.SSLContext | None:
        """The TLS context of the HTTP API, or None if the node has no TLS credentials."""
        return None if self._credentials is None else self._credentials.contexts.api

    @property
    def fault(self) -> HeroctlError | None:
        """The error that made the node stop itself, or None while it is running."""
        return self._runtime.fault

    def reload(self, config: Config) -> None:
        """Apply the settings of `config` that can change while the node is running.

        If backups cannot be started with the new settings, all other settings still take effect,
        and the next reload tries to start backups again.

        Args:
            config: The new configuration. It must equal the current one in every setting that needs
                a restart. With `cluster.shared`, derive it from `local_config`, because its
                `backup` and `alerts` settings override the shared ones.

        Raises:
            ConfigError: A file that the configuration names is unusable. Nothing was changed.
        """
        with self._reload_lock:
            effective = self._add_shared_config(config)
            self._key_follower.reload(config)
            self.local_config = config
            self._apply_config(effective)
            if config.cluster.shared:
                self._shared_replica.mark_applied()

    def _check_config_file(self) -> ConfigCheckJson:
        from .node.config_check import check_config_file

        return check_config_file(
            self._config_file, self.local_config, self._add_shared_config, self._keys.wrapping
        )

    def _apply_config(self, config: Config) -> None:
        from .node.recorded_aws_defaults import record_aws_defaults

        self._serving.apply_limits(config.limits)
        self._catalogue.writer.max_state_bytes = config.limits.state_bytes
        have_channels_changed = config.alerts != self.config.alerts
        self.config = config
        self._file_reporter.examine()
        record_aws_defaults(config.backup, self._data_dir.path)
        self.__dict__.pop("_stored", None)  # The next access rebuilds it with the new destinations.
        if have_channels_changed:
            self.alerts._close()
            self.alerts = self._build_alerts()
            self.alerts._start()
        self._periodic_tasks.close()
        try:
            self._node_backups.apply_config(config)
        finally:
            self._periodic_tasks = self._build_periodic_tasks()
            self._periodic_tasks.start()

    # -- Shutdown

    def wait(self) -> None:
        """Block until another thread or a signal handler closes the node, or it stops itself.

        Ctrl-C and signal handlers work during the call. A node that has stopped itself is closed
        before its fault is raised, so its directory can be opened again.

        Raises:
            HeroctlError: The node stopped itself. This is the error in `fault`.
            UsageError: The caller is a forked child, or a callback on the Raft thread.
        """
        self._runtime.check_not_forked()
        self._runtime.check_not_engine_thread()
        # `close` waits for tasks and hooks, so they must not wait until it has finished.
        is_own_thread = is_library_thread(threading.current_thread())
        # This polls, because a signal handler that sets an Event can deadlock with the thread that
        # waits for it, and because a signal that reaches another thread does not end such a wait.
        while self.fault is None and not (self._is_closing if is_own_thread else self._is_closed):
            time.sleep(_WAIT_POLL_S)
        if self.fault is not None:
            self.close()
            raise self.fault

    def close(self) -> None:
        """Let running work finish, hand over leadership, and close the sockets, log and directory.

        The call waits for running tasks, controllers, elected work and hooks. After those, it takes
        at most eight seconds, even if peers or backup destinations hang. That does not include
        writes to its own disk, such as a restore or a Raft snapshot. Pending calls fail.
        Acknowledged writes are durable even if this is never called. It is idempotent and does
        nothing in a forked child.
        """
        if os.getpid() != self._pid:
            return
        self._runtime.check_not_engine_thread()
        current_thread = threading.current_thread()
        # One of our own threads may be running a hook that another thread's close() is waiting for.
        is_own_thread = is_library_thread(current_thread)
        if self._closing_thread is current_thread or not self._close_lock.acquire(
            blocking=not is_own_thread
        ):
            return
        try:
            # A signal handler may re-enter close() on this thread.
            self._closing_thread = current_thread
            self._close()
        finally:
            self._closing_thread = None
            self._is_closed = True
            self._close_lock.release()

    def _close(self) -> None:
        self._node_backups.begin_closing()
        # The platform may kill the process while work outlasts its grace period, so upload then.
        since_s = self._close_locks(on_overrun=self._node_backups.start_upload)
        self._stop_recovery(since_s)
        with limit_waits_until(since_s + _REQUESTS_END_S):
            self._lifecycle._confirmer.close()
            if self._handover is not None:
                self._handover.stop()
            self._serving.close()
            self._catalogue.calls.close()
        # These wait for the user's callbacks and for the local disk, so their time does not count.
        paused_s = time.monotonic()
        self.watches.close(self.fault)
        self._hooks.close()
        self._lifecycle._close()
        since_s += time.monotonic() - paused_s
        with limit_waits_until(since_s + _REQUESTS_END_S):
            if self.config.cluster.shared:
                self._shared_replica.close()
            if hasattr(self, "alerts"):  # The start may have failed before they were built.
                self.alerts._close()  # They would report the closed parts as failures.
        gate = self._catalogue.writer.gate
        with limit_waits_until(since_s + (_RECOVER_UPLOAD_ENDS_S if gate else _UPLOAD_ENDS_S)):
            if gate is not None:
                self._node_backups.store_last_writes(gate, _RECOVER_UPLOAD_ENDS_S)
            else:
                self._node_backups.warn_if_nothing_is_stored()
            self._node_backups.close(extra_upload_s=_UPLOAD_ENDS_S)
        with limit_waits_until(since_s + (_THREADS_END_S if gate else _TRANSFER_ENDS_S)):
            self._runtime.close()
        with limit_waits_until(since_s + _THREADS_END_S):
            self._periodic_tasks.close()
            self._reseal_task.close()
            if self._handover is not None:
                self._handover.close()
        self._data_dir.close()

    def _stop_recovery(self, since_s: float) -> None:
        """Stop recovering, and withdraw a claim unless acknowledged writes need it.

        A claim without a snapshot blocks the next recovery, and the time may not suffice for one.
        """
        confirmer = self._lifecycle._confirmer
        gate = self._catalogue.writer.gate
        if self._recovery is None or gate is None:
            return
        with limit_waits_until(since_s + _REQUESTS_END_S):
            self._recovery.close()
            if confirmer.is_running:
                gate.close()
                if gate.has_pending_writes or self._node_backups.has_recent_changes:
                    confirmer.wait()
        with limit_waits_until(since_s + _RECOVER_UPLOAD_ENDS_S):
            confirmer.close(_RECOVER_UPLOAD_ENDS_S)

    def __repr__(self) -> str:
        return f"<ControlPlane {self.config.node.name} of cluster {self.config.cluster.name}>"

    def __enter__(self) -> Self:
        self._blocks.enter()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._blocks.exit()
        self.close()

    def _build_periodic_tasks(self) -> PeriodicRunner:
        from .node.periodic_tasks import build_periodic_tasks

        own_tasks = (self._clean_up_interrupted_restore_test, self._close_watches_on_fault)
        return build_periodic_tasks(self._parts, self.config, own_tasks)

    def _close_watches_on_fault(self) -> None:
        """Close all watches if the node has stopped itself, so that watchers do not hang."""
        if self.fault is not None:
            self.watches.close(self.fault)

    def _build_alerts(self) -> Alerts:
        from .node.monitoring.alert_service import open_alerts

        signs = self._sign_writer
        return open_alerts(
            self._parts,
            lambda: self.config,
            self._alert_functions,
            lambda: None if signs is None else signs.obstacle,
        )

    def _get_or_create_keyring(self) -> Keyring:
        return self._keyring.get_or_create()
