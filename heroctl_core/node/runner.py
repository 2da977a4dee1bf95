"""Start, reload and close the parts of a node, which `wiring.py` builds."""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from ..base.deadlines import limit_waits_until
from ..base.service import attach_service
from ..base.threads import is_library_thread
from ..errors import HeroctlError
from .opening import wait_for_quorum, wait_for_replay, wait_until_serving
from .recorded_arguments import record_arguments
from .recorded_aws_defaults import record_aws_defaults

if TYPE_CHECKING:
    from ..config.model import Config
    from .coordination import NodeCoordination
    from .serving import ApiListeners
    from .wiring import NodeWiring

# The seconds after the end of the user's code by which each step of `close` ends. A step may use
# the time that the earlier ones have left, but one that hangs leaves time for the later ones.
# Releasing locks comes first and may use all of it, but only without the quorum that these need.
_REQUESTS_END_S: Final = 4.0
_UPLOAD_ENDS_S: Final = 6.0
_TRANSFER_ENDS_S: Final = 7.0
_THREADS_END_S: Final = 7.5
# With `recover`, the disk may be discarded, so the upload gets more of the time.
_RECOVER_UPLOAD_ENDS_S: Final = 7.0


class NodeRunner:
    """The owner of a node's threads."""

    def __init__(self, wiring: NodeWiring, serving: ApiListeners, owner: NodeCoordination) -> None:
        """Prepare to run `wiring`. `owner` is the `ControlPlane`, which has the user's tasks."""
        self._wiring = wiring
        self._serving = serving
        self._owner = owner
        self._pid = os.getpid()
        self._reload_lock = threading.Lock()
        self._close_lock = threading.RLock()
        self._closing_thread: threading.Thread | None = None
        self.is_closed = False

    def start(self) -> None:
        """Start the engine and the background work. After a failure, call `close`."""
        node = self._wiring
        node.runtime.start(node.keyring.get_stored_keyring, node.key_follower)
        # Alerts are loaded only now, so that the node contacts its peers in the meantime.
        node.alerts = attach_service(node.build_alerts(), self._owner)
        aws = record_aws_defaults(node.config.backup, node.data_dir.path)
        record_arguments(node.local_config, node.data_dir.path, node.keys.wrapping, aws)
        node.periodic_tasks.start()
        node.reseal_task.start()
        node.alerts._start()
        node.hooks.start()
        node.lifecycle._confirmer.start()
        node.backups.start()
        for service in (node.handover, node.recovery):
            if service is not None:
                service.start()
        if node.config.cluster.shared:
            node.shared_replica.start()

    def open(self, *, alone: bool, socket: bool, has_api_address: bool, wait_s: float) -> None:
        """Start the node and its API, and wait as `ControlPlane.open` describes.

        This runs on the caller's thread, so that a signal ends a long recovery. After any failure,
        the node is closed.
        """
        node = self._wiring
        config = node.local_config
        node.runtime.generations.serves_api = has_api_address
        try:
            self.start()
            if alone:
                wait_until_serving(node.runtime, node.keyring)
            has_socket = socket or bool(config.raft.peers) or config.cluster.recover
            self._serving.listen(config, on_socket=has_socket, on_network=has_api_address)
            if node.recovery is not None and wait_s > 0:
                self._wait_for_recovery(wait_s)
            elif not alone:
                wait_for_quorum(node.runtime, wait_s)
            wait_for_replay(node.runtime)
        except BaseException:
            self.close()
            raise
        node.hooks.enable_restore_hooks()

    def _wait_for_recovery(self, wait_s: float) -> None:
        """Wait for a cluster, and then up to `wait_s` until an empty node could recover that."""
        node = self._wiring
        assert node.recovery is not None and node.handover is not None
        while True:
            node.recovery.wait()
            until_s = time.monotonic() + wait_s
            wait_for_quorum(node.runtime, wait_s)
            if node.recovery.is_settled():  # Otherwise the cluster that it met has ended.
                break
        node.handover.wait_until_recoverable(until_s)

    def reload(self, config: Config) -> None:
        node = self._wiring
        with self._reload_lock:
            effective = node.add_shared_config(config)
            node.key_follower.reload(config)
            node.local_config = config
            self._apply_config(effective)
            if config.cluster.shared:
                node.shared_replica.mark_applied()

    def apply_shared_config(self) -> None:
        node = self._wiring
        with suppress(HeroctlError):  # `config share` waits for this. A periodic task repeats it.
            node.file_reporter.publish()
        with self._reload_lock:
            if (config := node.add_shared_config(node.local_config)) != node.config:
                self._apply_config(config)
                # Otherwise the nodes would warn about each other's settings until their periodic
                # task runs, which also repeats a failed attempt.
                with suppress(HeroctlError):
                    node.parts.backup_config.publish_digest()

    def _apply_config(self, config: Config) -> None:
        node = self._wiring
        self._serving.apply_limits(config.limits)
        node.catalogue.writer.max_state_bytes = config.limits.state_bytes
        have_channels_changed = config.alerts != node.config.alerts
        node.config = config
        node.file_reporter.examine()
        record_aws_defaults(config.backup, node.data_dir.path)
        vars(node).pop("stored", None)  # The next access rebuilds it with the new destinations.
        if have_channels_changed:
            node.alerts._close()
            node.alerts = node.build_alerts()
            node.alerts._start()
        node.periodic_tasks.close()
        try:
            node.backups.apply_config(config)
        finally:
            node.periodic_tasks = node.build_periodic_tasks()
            node.periodic_tasks.start()

    def close(self) -> None:
        node = self._wiring
        if os.getpid() != self._pid:
            return
        node.runtime.check_not_engine_thread()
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
            self.is_closed = True
            self._close_lock.release()

    def _close(self) -> None:
        node = self._wiring
        node.backups.begin_closing()
        # The platform may kill the process while work outlasts its grace period, so upload then.
        since_s = self._owner._close_locks(on_overrun=node.backups.start_upload)
        self._stop_recovery(since_s)
        with limit_waits_until(since_s + _REQUESTS_END_S):
            node.lifecycle._confirmer.close()
            if node.handover is not None:
                node.handover.stop()
            self._serving.close()
            node.catalogue.calls.close()
        # These wait for the user's callbacks and for the local disk, so their time does not count.
        paused_s = time.monotonic()
        node.catalogue.watches.close(node.runtime.fault)
        node.hooks.close()
        node.lifecycle._close()
        since_s += time.monotonic() - paused_s
        with limit_waits_until(since_s + _REQUESTS_END_S):
            if node.config.cluster.shared:
                node.shared_replica.close()
            if hasattr(node, "alerts"):  # The start may have failed before they were built.
                node.alerts._close()  # They would report the closed parts as failures.
        gate = node.catalogue.writer.gate
        with limit_waits_until(since_s + (_RECOVER_UPLOAD_ENDS_S if gate else _UPLOAD_ENDS_S)):
            if gate is not None:
                node.backups.store_last_writes(gate, _RECOVER_UPLOAD_ENDS_S)
            else:
                node.backups.warn_if_nothing_is_stored()
            node.backups.close(extra_upload_s=_UPLOAD_ENDS_S)
        with limit_waits_until(since_s + (_THREADS_END_S if gate else _TRANSFER_ENDS_S)):
            node.runtime.close()
        with limit_waits_until(since_s + _THREADS_END_S):
            node.periodic_tasks.close()
            node.reseal_task.close()
            if node.handover is not None:
                node.handover.close()
        node.data_dir.close()

    def _stop_recovery(self, since_s: float) -> None:
        """Stop recovering, and withdraw a claim unless acknowledged writes need it.

        A claim without a snapshot blocks the next recovery, and the time may not suffice for one.
        """
        node = self._wiring
        confirmer = node.lifecycle._confirmer
        gate = node.catalogue.writer.gate
        if node.recovery is None or gate is None:
            return
        with limit_waits_until(since_s + _REQUESTS_END_S):
            node.recovery.close()
            if confirmer.is_running:
                gate.close()
                if gate.has_pending_writes or node.backups.has_recent_changes:
                    confirmer.wait()
        with limit_waits_until(since_s + _RECOVER_UPLOAD_ENDS_S):
            confirmer.close(_RECOVER_UPLOAD_ENDS_S)
