"""Call each `before_save` once more when a sole node closes, so that a script's data is stored.

The hooks run on a thread of their own. `close` can then give up on one that hangs, and a signal
handler that closes the node may have interrupted the holder of a lock that they need.
"""

from __future__ import annotations

import queue  # Its classes are looked up at each use, because gevent may replace them later.

from ...base.threads.library_threads import create_library_thread, join_threads
from .save_hooks import ExtensionSaveHooks
from .waits import wait_until


class ClosingSave:
    """The last calls of a node's `before_save` hooks. Thread-safe.

    Attributes:
        unsaved: Why the last call has failed, by extension.
    """

    def __init__(self, hooks: ExtensionSaveHooks) -> None:
        self.unsaved: dict[str, str] = {}
        self._hooks = hooks
        self._is_requested = False
        self._requests: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._thread = create_library_thread(self._run, name="heroctl-closing-save")

    def start(self) -> None:
        """Start the thread now if there is a hook, because an `atexit` function cannot."""
        if self._hooks.extensions:
            self._thread.start()

    def call_hooks(self, timeout_s: float) -> None:
        """Make the calls, and wait for them. A repeated `close` does not wait again."""
        if self._is_requested:
            return
        self._is_requested = True
        late = f"before_save has not returned within {timeout_s:g} s"
        self.unsaved = {extension.name: late for extension in self._hooks.extensions}
        self._requests.put(True)
        wait_until(lambda: not self._thread.is_alive(), timeout_s)

    def close(self) -> None:
        """End the thread, unless it has a hook that has had its time."""
        if not self._is_requested:
            self._is_requested = True
            self._requests.put(False)
            join_threads([self._thread])

    def _run(self) -> None:
        if self._requests.get():
            for extension in self._hooks.extensions:
                causes = {**self.unsaved, extension.name: self._hooks.call_at_close(extension)}
                self.unsaved = {name: cause for name, cause in causes.items() if cause}
