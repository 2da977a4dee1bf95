"""Call each extension's `after_restore` for the latest restore, and record its success.

A restore is identified by its revision. These files in DATA_DIR/hooks/ hold one each:

    baseline      a restore from before the node kept these files; no hook is called for it
    node-NAME     the last restore for which the hook of extension NAME returned in the node
    worker-NAME   the last restore for which that hook returned in a worker (a caller of `connect`)
"""

from __future__ import annotations

import logging
import math
import os
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, Literal

from ...base.callbacks import log_callback_error
from ...base.deferred import dataclass
from ...base.files.atomic import create_directory, write_atomic
from ...errors import Busy, FileFault
from ...raft.datadir.data_marker import HOOKS_DIRECTORY
from ...state.extensions import Extension, _do_nothing
from .calls import HookCalls, describe_error

_BASELINE: Final = "baseline"
_RETRY_DELAYS_S: Final = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0)

log = logging.getLogger("heroctl.extensions")


@dataclass(frozen=True, slots=True)
class _Progress:
    """The state of one hook for the latest restore that it has been called for.

    Attributes:
        revision: The revision of that restore.
        epoch: The epoch at that time. A wipe also replaces the state, but changes only the epoch.
        due_s: The monotonic time of the current or next attempt, or infinity if none follows.
        failures: The number of attempts that have failed.
        cause: The last failure, until an attempt succeeds.
    """

    revision: int
    epoch: int
    due_s: float = math.inf
    failures: int = 0
    cause: str | None = None

    def is_behind(self, revision: int, epoch: int) -> bool:
        return revision not in (0, self.revision) or epoch != self.epoch


class RestoreHooks:
    """The `after_restore` hooks of one process. Only one thread may use `call_due`.

    A worker does not know the epoch, and omits it.

    Attributes:
        extensions: The extensions that have such a hook.
    """

    def __init__(
        self,
        data_dir: Path,
        role: Literal["node", "worker"],
        extensions: Sequence[Extension],
        *,
        epoch: int = 0,
        calls: HookCalls | None = None,
        only_logs_failures: bool = False,
    ) -> None:
        directory = data_dir / HOOKS_DIRECTORY
        self.extensions = [item for item in extensions if item.after_restore is not _do_nothing]
        self._calls = calls or HookCalls()
        self._only_logs_failures = only_logs_failures
        self._files = {item.name: directory / f"{role}-{item.name}" for item in self.extensions}
        self._progress = {
            name: _Progress(_read_revision(file) or _read_revision(directory / _BASELINE), epoch)
            for name, file in self._files.items()
        }

    def call_due(self, restored_revision: int, epoch: int = 0) -> None:
        """Call the hooks that have not seen this restore, and those whose retry is due.

        A failed hook is retried for about a minute. Only success is recorded on disk, so the hook
        is also called again after a restart.
        """
        for extension in self.extensions:
            progress = self._progress[extension.name]
            if progress.is_behind(restored_revision, epoch):
                progress = _Progress(restored_revision, epoch, 0.0, cause=progress.cause)
                self._progress[extension.name] = progress
            if progress.due_s <= time.monotonic():
                self._progress[extension.name] = self._attempt(extension, progress)

    def _attempt(self, extension: Extension, progress: _Progress) -> _Progress:
        finished = _Progress(progress.revision, progress.epoch)
        try:
            self._calls.run(extension.name, "after_restore", extension.after_restore)
        except BaseException as error:  # noqa: BLE001 - it must not stop the node or other hooks
            log_callback_error(log, f"the after_restore hook of extension {extension.name}", error)
            if self._only_logs_failures:
                return finished
            delay_s = (*_RETRY_DELAYS_S, math.inf)[progress.failures]
            return replace(
                progress,
                due_s=time.monotonic() + delay_s,
                failures=progress.failures + 1,
                cause=f"after_restore failed: {describe_error(error)}",
            )
        _write_revision(self._files[extension.name], progress.revision)
        return finished

    def is_pending(self, name: str, restored_revision: int, epoch: int) -> bool:
        """Return whether an extension's hook is due, is running or will be retried."""
        progress = self._progress.get(name)
        if progress is None:
            return False
        return progress.is_behind(restored_revision, epoch) or progress.due_s < math.inf

    def list_failures(self) -> dict[str, str]:
        """Return the cause for each hook whose last attempt failed, by extension."""
        return {name: each.cause for name, each in self._progress.items() if each.cause}


def record_baseline(data_dir: Path, restored_revision: int) -> None:
    """Create DATA_DIR/hooks/ if it is missing, and mark `restored_revision` as needing no hook.

    An old data directory has no record of hook calls. Without a baseline, its node would call
    the hooks again for a restore that happened long ago. At the first start after a restore, the
    hooks are still due, so the caller passes 0.
    """
    directory = data_dir / HOOKS_DIRECTORY
    if os.path.lexists(directory):
        return
    try:
        create_directory(directory)
    except FileFault:
        return  # The disk is full, and the next start tries again.
    if restored_revision:
        _write_revision(directory / _BASELINE, restored_revision)


def _read_revision(file: Path) -> int:
    try:
        return int(file.read_bytes())
    except (OSError, ValueError):
        # Treat a missing or damaged file as no record: repeating a hook is safer than skipping it.
        return 0


def _write_revision(file: Path, revision: int) -> None:
    try:
        write_atomic(file, b"%d\n" % revision)
    except Busy:
        pass  # Another worker is recording the same restore.
    except FileFault as error:
        log.warning("after_restore may be called again at the next start: %s", error)
