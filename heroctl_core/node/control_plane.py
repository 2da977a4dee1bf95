"""The public interface of a node.

`node/wiring.py` builds the parts behind it, and `node/runner.py` starts, reloads and closes them.
"""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING, Final, Self

from ..base.blocks import OpenBlocks, keep_failure
from ..base.clock import Clock, SystemClock
from ..base.interpreter import is_process_shared, suspend_gc
from ..base.properties import atomic_cached_property
from ..base.service import attach_service, attach_services
from ..base.threads.deadlines import check_timeout
from ..base.threads.library_threads import is_library_thread
from ..errors import HeroctlError
from ..services.access_control.authorization import OPERATOR, Actor, check_actor_type
from ..services.time_limits import limit_calls
from .coordination import NodeCoordination

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path
    from types import TracebackType

    from ..alerts.alerts import Alerts
    from ..alerts.message import AlertMessage
    from ..backup.continuous.flush import ContinuousBackup
    from ..backup.runs.planned import Planned
    from ..backup.runs.save import SnapshotSaver
    from ..backup.stored_archives import StoredBackups
    from ..config.model import Config
    from ..raft.interface import RaftStatus
    from ..recovery.restore_tests.service import RestoreTests
    from ..recovery.source.repository import BackupRepository
    from ..responses.cluster import ConfigCheckJson
    from ..server.status import Status
    from ..services.backup_records.backup_actions import BackupCommands
    from ..services.watching.watch import Watch
    from ..state.extensions import Extension
    from .doctor.service import Doctor
    from .restores.restore_test_host import DrillHost
    from .restores.snapshots import Snapshots
    from .shared_config import SharedConfigService

_WAIT_POLL_S: Final = 0.1


class ControlPlane(NodeCoordination):
    """A running node, either embedded in a service or inside `heroctl server`.

    Its services are attributes, as in `cp.jobs.put(...)`:

    - Replicated data: `jobs`, `secrets`, `settings`, `ingress`, `nodes`, `metrics`, `extensions`.
    - Security: `acl`, `audit`, `rotation`.
    - Coordination: `locks`, `groups`, `tasks`.
    - Operations: `members`, `snapshot`, `backups`, `alerts`, `shared_config`.

    Create a node with `open` and use it as a context manager. All methods are thread-safe. A node
    does not survive a fork, so open it after forking.

    Attributes:
        config: The configuration in effect, including the shared configuration.
        local_config: The node's own configuration, as passed to `open` or `reload`.
        rotation: The service that rotates the key that encrypts secrets.
        alerts: The node's current alerts and their delivery state.
    """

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
        # An error reporter calls `repr` even if the rest of this constructor fails.
        self._description = f"{config.node.name} of cluster {config.cluster.name}"
        # A program that imports ControlPlane may never open a node.
        with suspend_gc():
            from ..base.threads.process_end import AutoCloser
            from .opening import validate_extensions
            from .runner import NodeRunner
            from .serving import ApiListeners
            from .wiring import NodeWiring

        self._config_file: Path | None = None  # `heroctl server` reloads it.
        self._serving = ApiListeners(self, config.socket_path())
        self._blocks = OpenBlocks()
        # The wiring sets these three, and a reload replaces them.
        self.config: Config
        self.local_config: Config
        self.alerts: Alerts
        self._wiring = wiring = NodeWiring(
            self,
            config,
            _clock or SystemClock(),
            validate_extensions(extensions),
            alone=alone,
            bootstrap=bootstrap,
            open_backup_commands=self._open_backup_commands,
            on_shared_config_change=self._apply_shared_config,
        )
        super().__init__(wiring.catalogue, config.node.name)
        self._node_runner = runner = NodeRunner(wiring, self._serving, self)
        self._auto_closer = AutoCloser(
            self.close, runner.finish_runs, runner.compute_stop_timeout_s, survives_fork=False
        )
        self.rotation = wiring.rotation
        # The API server and the doctor use these.
        self._runtime = wiring.runtime
        self._keys = wiring.keys
        self._lifecycle = wiring.lifecycle
        self._key_change = wiring.key_change
        self._file_reporter = wiring.file_reporter
        # This comes last, because it finds the services among the attributes.
        attach_services(self._catalogue, self)
        attach_services(self, self)

    # -- Opening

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

        A node that is still open closes when the program exits. If SIGTERM has no handler, a call
        on the main thread installs one, which closes the node and then ends the process.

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
            recover: Whether empty members restore the latest backup without an operator. This call
                then blocks until the state is restored and confirmed, however long that takes,
                unless `wait_s` is 0. It then waits up to `wait_s` for the first snapshot. Without
                peers, a write returns only once it is uploaded. It needs `backup`.
            max_state_bytes: The size of the state from which this node refuses writes that grow it.
                The default and maximum is 2 GiB. Pass the same value on every member.
            socket: Whether to open the Unix socket through which the command line reaches this
                process. A member with peers, or a node with `recover`, always opens it.
            bootstrap: Whether a server without peers may create a new cluster in an empty
                directory.
            extensions: The application's own replicated tables and data. See `Extension` and
                `SnapshotHooks`.
            wait_s: The maximum number of seconds to wait for a quorum. Unless it is 0, the call
                returns only once the data of each `SnapshotHooks` is loaded. If a load is due, the
                call waits for a quorum however long that takes, and then for `wait_s` again.

        Returns:
            The running node.

        Raises:
            ConfigError: The configuration, `backup` or `alerts` is invalid.
            UsageError: The arguments are incomplete or cannot be combined, or a member with peers
                has a `SnapshotHooks` without `same_on_every_member`.
            Busy: Another process is using the data directory.
            RecoveryError: The data directory is empty, although its cluster has backups. Or a
                standalone node with `backup` was restored without `others_destroyed`.
            NoKey: The cluster key is missing or unusable.
            WrongKey: The cluster key does not decrypt the stored keyring.
            NodeFault: The data directory cannot be used safely. Or the data of a `SnapshotHooks`
                may be lost, or was not loaded within `wait_s`.
            Damaged: A file in the data directory is corrupt.
        """
        from ..base.hidden_values import hide_settings
        from ..base.portable import require_posix

        backup = hide_settings(backup)
        alerts = hide_settings(alerts)
        require_posix("running a node")
        alone = config is None and listen is None
        from ..config.arguments import parse_alerts
        from .opening import (
            MemberArguments,
            apply_recover_argument,
            apply_state_limit_argument,
            resolve_config,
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
        try:
            if is_process_shared():  # A server handles its own signals.
                node._auto_closer.register()
            node._node_runner.open(
                alert_arguments.functions,
                alone=alone,
                socket=socket,
                has_api_address=has_api_address,
                wait_s=wait_s,
            )
        except BaseException as error:
            with keep_failure(error):
                node.close()
            raise
        return node

    def within(self, seconds: float) -> Self:
        """Return a view of this node whose calls have a timeout. Closing it closes the node.

        A call that runs out of time raises NotApplied, or OutcomeUnknown if it has proposed a
        write. Without a quorum it may fail sooner. Snapshots and restores are not limited.
        Leaving the view's `with` block closes the node, unless another block of it is open, or the
        node had locks or running work when the block began.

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

    # -- Services that are loaded on first use. `CatalogueParts` has the others.

    @atomic_cached_property
    def snapshot(self) -> Snapshots:
        """The service that saves the state to an archive and restores it."""
        from .restores.snapshots import Snapshots

        snapshots = Snapshots(
            self._wiring.snapshot_saver, self._lifecycle, self._wiring.data_dir.spool
        )
        return attach_service(snapshots, self)

    @atomic_cached_property
    def shared_config(self) -> SharedConfigService:
        """The service that reads and changes the `backup` and `alerts` blocks of all nodes."""
        from .shared_config import SharedConfigService

        return attach_service(SharedConfigService(self._wiring.shared_replica), self)

    @atomic_cached_property
    def _continuous_backup(self) -> ContinuousBackup:
        """The service that flushes changes to the backup destinations and reports their lag."""
        save_data = self._wiring.hooks.data.save_for_flush
        return self._wiring.backups.open_continuous_backup(save_data)

    @property
    def _repository(self) -> BackupRepository:
        """The backup repository, whose `recover` method performs point-in-time recovery."""
        from ..recovery.source.repository import BackupRepository

        repository = BackupRepository.open(
            self.config,
            keys=self._keys.backup,
            locate=self._wiring.backups.locate_for_recovery,
            _locate_any=lambda flush: self._wiring.backups.locate_for_recovery(
                flush, needs_all=False
            ),
            _recorder=self._wiring.backups.open_damage_recorder(),
            spool_dir=self._wiring.data_dir.spool,
        )
        return attach_service(repository, self)

    @atomic_cached_property
    def _doctor(self) -> Doctor:
        """The service that diagnoses this node's backup setup."""
        from .doctor.auto_recovery import observe_recovery
        from .doctor.service import Doctor

        return Doctor(
            self,
            clock=self._wiring.parts.clock,
            observe_recovery=lambda: observe_recovery(self._wiring.parts, self._wiring.sign_writer),
        )

    @property
    def _restore_tests(self) -> RestoreTests:
        """The service that restores backups to a scratch node or another cluster as a test."""
        return self._wiring.backups.restore_tests

    # -- Watches and status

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
        return self._watches.open(prefix, since=since, actor=actor)

    def status(self) -> Status:
        """Return this node's latest knowledge of itself and the cluster.

        The call does not wait for other nodes, and works without a quorum.

        Returns:
            The Raft, backup, TLS and alert status.
        """
        from .monitoring.node_status import gather_status

        return gather_status(self._wiring)

    def _get_raft_status(self) -> RaftStatus:
        return self._runtime.status()

    def metrics_text(self, *, actor: Actor = OPERATOR) -> str:
        """Return this node's own metrics in the Prometheus text format, as `/metrics` serves them.

        The call does not wait for other nodes, and needs neither a quorum nor the HTTP API.

        Args:
            actor: The caller. Samples that name something that it may not see are left out.
        """
        from ..server.monitoring import render_metrics_text

        check_actor_type(actor)
        return render_metrics_text(self, actor)

    @property
    def revision(self) -> int:
        """The revision of this node's local state. Reading it never blocks."""
        return self._runtime.machine.revision

    @property
    def fault(self) -> HeroctlError | None:
        """The error that made the node stop itself, or None while it is running."""
        return self._runtime.fault

    # -- Reloading and closing

    def reload(self, config: Config) -> None:
        """Apply the settings of `config` that can change while the node is running.

        If backups cannot be started with the new settings, all other settings still take effect,
        and the next reload tries to start backups again.

        A signal handler may call this, even during another reload. Once `close` has begun, and in
        a forked child, the call does nothing.

        Args:
            config: The new configuration. It must equal the current one in every setting that needs
                a restart. With `cluster.shared`, derive it from `local_config`, because its
                `backup` and `alerts` settings override the shared ones.

        Raises:
            ConfigError: A file that the configuration names is unusable. Nothing was changed.
            OutcomeUnknown: The reload has not finished within 30 seconds, and continues.
        """
        self._node_runner.reload(config)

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
        while self.fault is None and not (
            self._is_closing if is_own_thread else self._node_runner.is_closed
        ):
            time.sleep(_WAIT_POLL_S)
        if self.fault is not None:
            with keep_failure(self.fault):
                self.close()
            raise self.fault

    def close(self) -> None:
        """Let running work finish, hand over leadership, and close the sockets, log and directory.

        The call waits for running tasks, controllers, elected work and hooks, and saves the data of
        each `SnapshotHooks`. A sole node first calls each `before_save`, for at most ten seconds.
        It then uploads the last writes for as long as that makes progress, within the stop timeout.
        After that, it takes at most eight seconds, even if peers or backup destinations hang. That
        does not include writes to its own disk, such as a restore or a Raft snapshot. A backup that
        takes longer, for example in a save hook, is discarded. Pending calls fail. Acknowledged
        writes are durable even if this is never called. It is idempotent and does nothing in a
        forked child.

        A node without peers uses up to five of those seconds to store a snapshot that is due and
        to apply retention. It logs a warning if that work is postponed.

        With `recover`, a call that Ctrl-C or `sys.exit` in a signal handler interrupts stops
        waiting for running work. It refuses further writes, stores the acknowledged ones, and
        raises that exception. A further signal ends the upload. If work was still running, another
        call finishes closing the node.

        Raises:
            PartialCopy: The node has closed, but a destination is missing its last writes, or a
                hook of a sole node could not save its data. A `with` block that has failed logs
                this instead, and keeps its own error.
        """
        with self._auto_closer.closing():
            self._node_runner.close()

    def __repr__(self) -> str:
        return f"<ControlPlane {self._description}>"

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
        with keep_failure(error):
            self.close()

    # -- Internal members, for the API server and the wiring

    @property
    def _planned(self) -> Planned:
        """The service for scheduled and manual backups, as configured on this node."""
        from ..backup.runs.planned import Planned  # This import loads croniter.
        from .backups.destinations import open_local_storage

        return Planned(
            self._runtime,
            self.backups,
            self.config.backup,
            node=self.config.node.name,
            local=lambda: open_local_storage(self.config, self._wiring.data_dir),
            sent=self._wiring.parts.backup_health.uploaded_bytes,
            is_from_arguments=self.config._is_from_arguments,
        )

    @property
    def _snapshot_saver(self) -> SnapshotSaver:
        """The writer of snapshots. Unlike `snapshot.save`, it returns one whose hook has failed."""
        return self._wiring.snapshot_saver

    @property
    def _stored(self) -> StoredBackups:
        """The backups stored at the destinations and in this node's data directory."""
        return self._wiring.stored

    @atomic_cached_property
    def _drill_host(self) -> DrillHost:
        """The service that runs other clusters' restore tests, if this cluster may be wiped."""
        return self._wiring.drill_host

    @property
    def _spool_dir(self) -> Path:
        """The directory for temporary files. It is emptied when the node starts."""
        return self._wiring.data_dir.spool

    @property
    def _api_tls(self) -> ssl.SSLContext | None:
        """The TLS context of the HTTP API, or None if the node has no TLS credentials."""
        return None if self._wiring.credentials is None else self._wiring.credentials.contexts.api

    def _check_config_file(self) -> ConfigCheckJson:
        from .config_check import check_config_file

        return check_config_file(
            self._config_file,
            self.local_config,
            self._wiring.add_shared_config,
            self._keys.wrapping,
        )

    def _open_backup_commands(self, actor: Actor) -> BackupCommands:
        from .backups.commands import LocalBackupCommands  # This import loads the API's code.

        check_actor_type(actor)
        return LocalBackupCommands(self, actor, self._runtime.check_running)

    def _apply_shared_config(self) -> None:
        self._node_runner.apply_shared_config()
