"""Tells extensions what happens to this node: its mode changed, its state was restored."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from ..errors import HeroctlError
from ..raft.interface import Mode
from ..state.extensions import Extension

if TYPE_CHECKING:
    from ..raft.runtime import Runtime

_INTERVAL_S: Final = 0.1
_DUMP_S: Final = 5.0

log = logging.getLogger("heroctl.extensions")


class Hooks:
    """A thread that looks ten times a second; there is none without extensions."""

    def __init__(self, runtime: Runtime, extensions: Sequence[Extension]) -> None:
        """Before the runtime is started: a state that comes later is another one."""
        self._runtime = runtime
        self._extensions = extensions
        self._epoch = 0 if _is_restored(runtime) else runtime.machine.epoch
        self._mode: Mode | None = None
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="heroctl-hooks", daemon=True)

    def start(self) -> None:
        if self._extensions:
            self._thread.start()

    def close(self) -> None:
        """Returns when no hook is under way any more, before the runtime is closed."""
        self._stopped.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join()
        if self._extensions:
            self._leave_readable()

    def _leave_readable(self) -> None:
        """Dumps the state, so that no call is left that only this service could apply: the offline
        commands read the folder of a stopped node."""
        runtime, until = self._runtime, time.monotonic() + _DUMP_S

        def is_dumped(index: int) -> bool:
            node = runtime.node
            if node is None:
                return True
            node.begin_dump()  # nothing while one is under way, or when there is nothing new
            return node.log.dump is not None and node.log.dump.index >= index

        def applied_index() -> int:
            return runtime.node.core.applied_index if runtime.node is not None else 0

        try:
            applied = runtime.call(applied_index).result(_DUMP_S)
            while not runtime.call(lambda: is_dumped(applied)).result(_DUMP_S):
                if time.monotonic() > until:
                    return
                time.sleep(0.005)
        except (HeroctlError, TimeoutError):
            return  # it is stopped already, or cannot: then the log has all of it

    def call_due(self) -> None:
        """Calls the hooks of what has changed since the last call."""
        epoch, mode = self._runtime.machine.epoch, self._runtime.status().mode
        if epoch != self._epoch:
            self._epoch = epoch
            for extension in self._extensions:
                _call(extension, extension.after_restore)
        if mode is not self._mode:
            self._mode = mode
            for extension in self._extensions:
                _call(extension, partial(extension.on_mode_change, mode))

    def _run(self) -> None:
        while not self._stopped.wait(_INTERVAL_S):
            self.call_due()


def _is_restored(runtime: Runtime) -> bool:
    """Whether this is the first start after a restore: the first act of a node is a log entry."""
    header, node = runtime.header, runtime.node
    if header is None or node is None or header.origin != "restore":
        return False
    from ..recovery.offline_target import FIRST_INDEX

    return node.log.entries[-1][1] == FIRST_INDEX


def _call(extension: Extension, hook: Callable[[], None]) -> None:
    try:
        hook()
    except Exception:  # of somebody's code: this node and the other extensions go on
        log.exception("a hook of extension %s failed", extension.name)
