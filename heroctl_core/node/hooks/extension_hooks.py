"""Call extension hooks when the node's mode changes or its state is restored."""

from __future__ import annotations

import logging
import queue  # Its classes are looked up at each use, because gevent may replace them later.
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from ...base.callbacks import log_callback_error
from ...base.interpreter import is_dedicated_process
from ...base.threads.library_threads import create_library_thread, join_threads
from ...raft.datadir.header import RESTORED_INDEX
from ...raft.interface import Mode
from ...services.backup_records.backup_store import read_restored_revision
from ...state.extensions import Extension
from ...state.saved_copy import HEAD
from .calls import HookCalls
from .closing_save import ClosingSave
from .restore_hooks import RestoreHooks, record_baseline
from .save_hooks import ExtensionSaveHooks
from .service_data import ServiceData
from .snapshot_hooks import SnapshotHooks
from .waits import Opening

if TYPE_CHECKING:
    from ...raft.datadir.directory import DataDirectory
    from ...raft.runtime import Runtime
    from ...services.catalogue import Catalogue

_POLL_INTERVAL_S: Final = 0.1  # The hooks do not see a mode that lasts only a moment.
_IDLE_INTERVAL_S: Final = 2.0  # A stuck engine or `apply` cannot wake the thread.

log = logging.getLogger("heroctl.extensions")


class ExtensionHooks:
    """A thread that calls extension hooks when the engine reports a change.

    The thread is not started if there are no extensions.

    Attributes:
        opening: The progress of `open`, which the runner updates.
        data: The data of the `SnapshotHooks`, which has its own threads.
        save_hooks: The hooks that a snapshot calls.
        closing_save: The last call of `before_save`.
    """

    def __init__(
        self,
        runtime: Runtime,
        extensions: Sequence[Extension],
        catalogue: Catalogue,
        directory: DataDirectory,
        *,
        get_backup_interval_s: Callable[[], float],
        start_upload: Callable[[], None],
    ) -> None:
        """Find out which hooks are due. Call this before the runtime starts to change the log."""
        data_dir = directory.path
        self._runtime = runtime
        self._extensions = extensions
        self._call_queue = catalogue.calls
        self._backups = catalogue.backups
        is_restore_new = _is_first_start_after_restore(runtime)
        record_baseline(data_dir, 0 if is_restore_new else read_restored_revision(self._backups))
        self._calls = HookCalls()
        self._mode_calls = HookCalls()
        self.opening = Opening()
        self._restore_hooks = RestoreHooks(
            data_dir,
            "node",
            extensions,
            epoch=runtime.machine.epoch,
            calls=self._calls,
            # The node process of `connect` has no client, so a hook that needs one always fails.
            only_logs_failures=is_dedicated_process(),
        )
        self.data = ServiceData(
            runtime,
            extensions,
            catalogue,
            directory,
            self._calls,
            self.opening,
            get_backup_interval_s=get_backup_interval_s,
            start_upload=start_upload,
        )
        writer = catalogue.writer
        self.save_hooks = ExtensionSaveHooks(
            runtime,
            extensions,
            self._calls,
            self.opening,
            self._is_restore_pending,
            lambda: writer.stored_writes is not None and writer.stored_writes.needs_snapshot,
        )
        self.closing_save = ClosingSave(self.save_hooks)
        self._mode: Mode | None = None
        self._data_sections = [e.section for e in extensions if isinstance(e, SnapshotHooks)]
        self._observed: object = None  # Only the engine thread uses this.
        self._stopped = threading.Event()
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._thread = create_library_thread(self._run, name="heroctl-hooks")

    def start(self) -> None:
        """Start the threads, if there are extensions.

        Raises:
            NodeFault: This member may have lost the data of a `SnapshotHooks`.
        """
        if self._extensions:
            self._runtime.on_status(self._wake_if_changed)
            self._call_queue.start()  # No thread can be started later, in an `atexit` function.
            self.closing_save.start()
            self._thread.start()
            self.data.start()

    def _wake_if_changed(self, mode: Mode) -> None:
        machine = self._runtime.machine
        heads = [machine.get(section, HEAD) for section in self._data_sections]
        # A restore changes the epoch or, if it starts a generation, the header.
        observed = (mode, machine.epoch, self._runtime.header, heads)
        if observed != self._observed:
            self._observed = observed
            self._wakeups.put(None)
            self.data.wake()

    def list_problems(self) -> dict[str, str]:
        """Describe the failing or hanging hook of each extension that has one."""
        failures = self._restore_hooks.list_failures() | self.data.list_failures()
        # `on_mode_change` may block on purpose, which matters only if it delays `after_restore`.
        blocking = self._mode_calls.find_hanging()
        if blocking and any(self._is_restore_pending(each.name) for each in self._extensions):
            failures |= blocking
        return failures | self._calls.find_hanging()

    def _is_restore_pending(self, name: str) -> bool:
        epoch = self._runtime.machine.epoch
        return self._restore_hooks.is_pending(name, read_restored_revision(self._backups), epoch)

    def close(self) -> None:
        """Wait for any running hook. Call this between closing the calls and the runtime."""
        self._stopped.set()
        self._wakeups.put(None)
        self.closing_save.close()
        join_threads([self._thread])

    def call_due_hooks(self) -> None:
        """Call the hooks for any restore or mode change since the previous call."""
        mode = self._runtime.status().mode
        # In these modes the node has replayed its log, and a hook can write to migrate rows.
        if mode in (Mode.NORMAL, Mode.DEGRADED) and self.opening.has_returned:
            epoch = self._runtime.machine.epoch
            self._restore_hooks.call_due(read_restored_revision(self._backups), epoch)
        if mode is not self._mode:
            self._mode = mode
            for extension in self._extensions:
                self._call_on_mode_change(extension, mode)

    def _call_on_mode_change(self, extension: Extension, mode: Mode) -> None:
        try:
            hook = partial(extension.on_mode_change, mode)
            self._mode_calls.run(extension.name, "on_mode_change", hook)
        except BaseException as error:  # noqa: BLE001 - it must not stop the node or other hooks
            log_callback_error(log, f"a hook of extension {extension.name}", error)

    def _run(self) -> None:
        while not self._stopped.wait(_POLL_INTERVAL_S):
            self._call_queue.fail_expired()
            self.call_due_hooks()
            if not self._is_busy():
                with suppress(queue.Empty):
                    self._wakeups.get(timeout=_IDLE_INTERVAL_S)

    def _is_busy(self) -> bool:
        is_pending = any(self._is_restore_pending(each.name) for each in self._extensions)
        return is_pending or self._call_queue.has_pending_calls


def _is_first_start_after_restore(runtime: Runtime) -> bool:
    """Return whether this is the first start after a restore.

    Every start appends a log entry, so the log of a restored node that never ran has not grown.
    """
    header = runtime.header
    node = runtime.node
    if header is None or node is None or header.origin != "restore":
        return False
    return node.log.last_index == RESTORED_INDEX
