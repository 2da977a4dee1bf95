"""Decide whether the `with` block of a view from `within` closes its node or client."""

from __future__ import annotations

from collections.abc import Callable, Set

ListRunning = Callable[[], Set[str]]


class OpenBlocks:
    """The open `with` blocks of one node or client and of all its views. Thread-safe.

    `with Client().within(5)` must close the client, because nothing else can. Inside another block,
    `with cp.within(2)` only limits some calls, and closing would end the program's tasks and locks.
    """

    def __init__(self) -> None:
        # The first item has what was running when the outermost block began. A list needs no lock,
        # which a signal handler or a fork could find held.
        self._running_at_entry: list[Set[str]] = []

    def enter(self, list_running: ListRunning = frozenset) -> None:
        """Begin a block. A view passes a function that names the tasks and locks of its owner."""
        self._running_at_entry.append(frozenset() if self._running_at_entry else list_running())

    def exit(self) -> Set[str]:
        """End a block, and return what was running before it if it is the outermost one."""
        try:
            return self._running_at_entry.pop()
        except IndexError:  # `ExitStack.push` calls only `__exit__`.
            return frozenset()

    def exit_view(self, list_running: ListRunning) -> bool:
        """End the block of a view, and return whether it must close the node or client."""
        running_at_entry = self.exit()
        if self._running_at_entry:
            return False
        if running_at_entry and (ended := running_at_entry & list_running()):
            import logging  # A short program that uses a client never loads it.

            logging.getLogger("heroctl").warning(
                "leaving `with cp.within(...)` closes cp, which ends %s; to limit only some calls, "
                "use the result of within() without `with`",
                ", ".join(sorted(ended)),
            )
        return True
