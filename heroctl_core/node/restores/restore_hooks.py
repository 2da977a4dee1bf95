"""Call each extension's `after_restore` for the latest restore, and record its success.

A restore is identified by its revision. Each file in DATA_DIR/hooks/ holds one such revision:

    baseline      a restore from before the node kept these files; no hook is called for it
    node-NAME     the last restore for which the hook of extension NAME returned in the node
    worker-NAME   the last restore for which that hook returned in a worker (a caller of `connect`)
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Literal

from ...base.callbacks import log_callback_error
from ...base.coroutines import run_to_completion
from ...base.files import write_atomic
from ...errors import Busy, FileFault
from ...state.extensions import Extension, _do_nothing

_DIRECTORY: Final = "hooks"
_BASELINE: Final = "baseline"

log = logging.getLogger("heroctl.extensions")


class RestoreHooks:
    """The `after_restore` hooks of one process. Use it from one thread.

    Attributes:
        extensions: The extensions that have such a hook.
    """

    def __init__(
        self, data_dir: Path, role: Literal["node", "worker"], extensions: Sequence[Extension]
    ) -> None:
        directory = data_dir / _DIRECTORY
        self.extensions = [item for item in extensions if item.after_restore is not _do_nothing]
        self._files = {item.name: directory / f"{role}-{item.name}" for item in self.extensions}
        self._handled = {
            name: _read_revision(file) or _read_revision(directory / _BASELINE)
            for name, file in self._files.items()
        }

    def call_due(self, restored_revision: int, *, force: bool = False) -> None:
        """Call the hooks that have not seen this restore, or all of them with `force`.

        Without `force`, this process does not retry a failed hook for the same restore. Only
        success is recorded on disk, so the hook is called again after a restart.
        """
        for extension in self.extensions:
            if force or restored_revision not in (0, self._handled[extension.name]):
                if call_hook(extension, extension.after_restore):
                    _write_revision(self._files[extension.name], restored_revision)
                self._handled[extension.name] = restored_revision


def record_baseline(data_dir: Path, restored_revision: int) -> None:
    """Create DATA_DIR/hooks/ if it is missing, and mark `restored_revision` as needing no hook.

    Older releases did not record their hook calls. Without a baseline, an upgraded node would call
    the hooks again for a restore that happened long ago. At the first start after a restore, the
    hooks are still due, so the caller passes 0.
    """
    directory = data_dir / _DIRECTORY
    try:
        directory.mkdir(mode=0o700)
    except OSError:
        # Either the directory already exists, or the disk is full and the next start tries again.
        return
    if restored_revision:
        _write_revision(directory / _BASELINE, restored_revision)


def call_hook(extension: Extension, hook: Callable[[], object]) -> bool:
    """Call a hook, log its exception if it raises one, and return whether it succeeded."""
    try:
        run_to_completion(f"extension {extension.name}", hook())
    except BaseException as error:  # noqa: BLE001 - it must not stop the node or other extensions
        log_callback_error(log, f"a hook of extension {extension.name}", error)
        return False
    return True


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
