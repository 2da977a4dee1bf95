"""Call `before_save` and `after_save` around a snapshot.

`before_save` usually writes the service's data into rows. It is skipped before `open` has returned,
because the program is not ready, and before `after_restore` has finished, because it would write
the old data over the restored rows. It is also skipped once `close` has waited for the user's
tasks, because the node may refuse writes. A sole node makes one last call before that; see
`closing_save.py`. With `recover`, `open` waits for the first snapshot, which is therefore taken
without the hook. A skipped hook leaves the rows as they are, and a manual save raises PartialCopy.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ...base.callbacks import is_process_exit, log_callback_error
from ...base.logged_errors import redact_exception
from ...errors import HeroctlError, NotApplied, OutcomeUnknown
from ...raft.interface import Replicator
from ...services.reads import wait_until_current
from ...state.extensions import Extension, _do_nothing
from .calls import HookCalls, describe_error
from .waits import NOT_OPENED, SETTLE_S, Opening, wait_until

_RESTORE_PENDING: Final = "after_restore has not succeeded yet"
_RESTORE_UNSEEN: Final = "it has no after_restore, so before_save could overwrite the restored rows"

log = logging.getLogger("heroctl.backup")


class ExtensionSaveHooks:
    """The `SaveHooks` of a running node. Thread-safe, and works on the calling thread.

    Attributes:
        is_stopping: Whether `close` has waited for the user's tasks. The runner sets it.
        extensions: The extensions that have a `before_save`.
        saved_at_close: The names of those whose last call has returned.
    """

    def __init__(
        self,
        replicator: Replicator,
        extensions: Sequence[Extension],
        calls: HookCalls,
        opening: Opening,
        is_restore_pending: Callable[[str], bool],
        do_writes_need_snapshot: Callable[[], bool],
    ) -> None:
        self.is_stopping = False
        self.extensions = [item for item in extensions if item.before_save is not _do_nothing]
        self.saved_at_close: set[str] = set()
        # A snapshot's call must not write older data after the last call.
        self._locks = {item.name: threading.RLock() for item in self.extensions}
        self._epochs: dict[str, int] = {}  # As of `open`, or of a snapshot's call of the hook.
        self._replicator = replicator
        self._all_extensions = extensions
        self._calls = calls
        self._opening = opening
        self._is_restore_pending = is_restore_pending
        self._do_writes_need_snapshot = do_writes_need_snapshot

    def note_opened(self) -> None:
        """Remember the state from which the program can load its data, now that `open` returns."""
        self._epochs = dict.fromkeys(self._locks, self._replicator.machine.epoch)

    def call_before_save(self) -> dict[str, str]:
        """Call each `before_save` that may run, and return why the others were skipped, by name."""
        extensions = self.extensions
        if extensions and not (self.is_stopping or self._opening.wait()):
            return {extension.name: NOT_OPENED for extension in extensions}
        self._wait_for_restore_hooks(extensions)
        causes = {extension.name: self._try_before_save(extension) for extension in extensions}
        return {name: cause for name, cause in causes.items() if cause}

    def call_at_close(self, extension: Extension) -> str | None:
        """Call one `before_save` for the last time, and return why that has failed, or None."""
        self._opening.wait()
        self._wait_for_restore_hooks([extension])
        if self._is_restore_pending(extension.name):
            return _RESTORE_PENDING
        try:
            with self._locks[extension.name]:
                is_restored = self._epochs[extension.name] != self._replicator.machine.epoch
                if is_restored and extension.after_restore is _do_nothing:
                    return _RESTORE_UNSEEN
                self._calls.run(extension.name, "before_save", extension.before_save)
                self.saved_at_close.add(extension.name)
        except BaseException as error:  # noqa: BLE001 - `close` raises when it has finished
            log_callback_error(log, f"the before_save hook of extension {extension.name}", error)
            return f"before_save failed: {describe_error(error)}"
        return None

    def _wait_for_restore_hooks(self, extensions: Sequence[Extension]) -> None:
        names = [item.name for item in extensions if item.after_restore is not _do_nothing]
        if not names or self.is_stopping:
            return
        # This member may not have applied a restore yet. A snapshot must work without a quorum.
        with suppress(NotApplied):
            wait_until_current(self._replicator)
        wait_until(
            lambda: self.is_stopping or not any(map(self._is_restore_pending, names)), SETTLE_S
        )

    def _try_before_save(self, extension: Extension) -> str | None:
        """Call one hook, or return why the snapshot goes without it."""
        if extension.name in self.saved_at_close:
            return None
        if self.is_stopping:
            return _warn_about_earlier_rows(extension, "before_save is not called")
        if self._is_restore_pending(extension.name):
            return _RESTORE_PENDING
        try:
            with self._locks[extension.name]:
                if extension.name not in self.saved_at_close:
                    self._epochs[extension.name] = self._replicator.machine.epoch
                    self._calls.run(extension.name, "before_save", extension.before_save)
        except BaseException as error:
            if self.is_stopping and not is_process_exit(error):
                outcome = f"before_save failed: {describe_error(error)}"
                return _warn_about_earlier_rows(extension, outcome)
            # The hook has written through a client or another thread, and so waited for itself.
            if isinstance(error, OutcomeUnknown) and self._do_writes_need_snapshot():
                log.warning("before_save of extension %s failed: %s", extension.name, error)
                return "the hook's write waited for a first snapshot"
            if isinstance(error, HeroctlError) or is_process_exit(error):
                raise
            cause = describe_error(error)
            raise NotApplied(
                f"the before_save hook of extension {extension.name} failed: {cause}",
                hint="nothing was saved: check the service's log for the cause",
            ) from redact_exception(error)
        return None

    def call_after_save(self, revision: int) -> None:
        """Call each `after_save`, and log its exception."""
        for extension in self._all_extensions:
            try:
                hook = partial(extension.after_save, revision)
                self._calls.run(extension.name, "after_save", hook)
            except BaseException as error:  # noqa: BLE001 - it must not discard the archive
                log_callback_error(log, f"the after_save hook of extension {extension.name}", error)


def _warn_about_earlier_rows(extension: Extension, outcome: str) -> str:
    log.warning(
        "this node is closing, so its snapshot has the rows of extension %s as they are; %s",
        extension.name,
        outcome,
    )
    return "the node is closing"
