"""Call `before_save` and `after_save` around a snapshot.

`before_save` usually writes the service's data into rows. It is skipped before `open` has returned,
because the program is not ready, and before `after_restore` has finished, because it would write
the old data over the restored rows.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from ...base.callbacks import is_process_exit, log_callback_error
from ...base.logged_errors import redact_exception
from ...catalogue.reads import wait_until_current
from ...errors import HeroctlError, NotApplied
from ...raft.interface import Replicator
from ...state.extensions import Extension, _do_nothing
from .calls import HookCalls, describe_error
from .waits import NOT_OPENED, SETTLE_S, Opening, wait_until

log = logging.getLogger("heroctl.backup")


class ExtensionSaveHooks:
    """The `SaveHooks` of a running node. Thread-safe, and works on the calling thread."""

    def __init__(
        self,
        replicator: Replicator,
        extensions: Sequence[Extension],
        calls: HookCalls,
        opening: Opening,
        is_restore_pending: Callable[[str], bool],
    ) -> None:
        self._replicator = replicator
        self._extensions = extensions
        self._calls = calls
        self._opening = opening
        self._is_restore_pending = is_restore_pending

    def call_before_save(self) -> dict[str, str]:
        """Call each `before_save` that may run, and return why the others were skipped, by name."""
        extensions = [item for item in self._extensions if item.before_save is not _do_nothing]
        if extensions and not self._opening.wait():
            return {extension.name: NOT_OPENED for extension in extensions}
        self._wait_for_restore_hooks(extensions)
        skipped = {}
        for extension in extensions:
            if self._is_restore_pending(extension.name):
                skipped[extension.name] = "after_restore has not succeeded yet"
            else:
                self._call_before_save(extension)
        return skipped

    def _wait_for_restore_hooks(self, extensions: Sequence[Extension]) -> None:
        names = [item.name for item in extensions if item.after_restore is not _do_nothing]
        if not names:
            return
        # This member may not have applied a restore yet. A snapshot must work without a quorum.
        with suppress(NotApplied):
            wait_until_current(self._replicator)
        wait_until(lambda: not any(map(self._is_restore_pending, names)), SETTLE_S)

    def _call_before_save(self, extension: Extension) -> None:
        try:
            self._calls.run(extension.name, "before_save", extension.before_save)
        except BaseException as error:
            if isinstance(error, HeroctlError) or is_process_exit(error):
                raise
            cause = describe_error(error)
            raise NotApplied(
                f"the before_save hook of extension {extension.name} failed: {cause}",
                hint="nothing was saved: check the service's log for the cause",
            ) from redact_exception(error)

    def call_after_save(self, revision: int) -> None:
        """Call each `after_save`, and log its exception."""
        for extension in self._extensions:
            try:
                hook = partial(extension.after_save, revision)
                self._calls.run(extension.name, "after_save", hook)
            except BaseException as error:  # noqa: BLE001 - it must not discard the archive
                log_callback_error(log, f"the after_save hook of extension {extension.name}", error)
