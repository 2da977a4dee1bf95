"""The rules of release 0.9.0, as replacements for parts of a real node."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any, Final
from unittest.mock import patch

from heroctl_core.backup.continuous.stored_writes import StoredWrites
from heroctl_core.node.auto_recovery.handover import Handover
from heroctl_core.node.auto_recovery.sign_destination import SignDestination
from heroctl_core.node.auto_recovery.start_mark import StartMark
from heroctl_core.node.backups.services import NodeBackups
from heroctl_core.recovery.automatic import destinations
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife, open_sign

_init_mark: Final = StartMark.__init__
_init_writes: Final = StoredWrites.__init__
_close_backups: Final = NodeBackups.close


def do_nothing(*_: object) -> None:
    return None


def sign_blindly(destination: SignDestination, sign: SignOfLife) -> bool:
    destination._upload(sign)
    return True


def _open_as_ordinary_sign(*arguments: Any) -> SignOfLife:
    return replace(open_sign(*arguments), final=None, starting_from=None)


def _begin_without_mark(mark: StartMark, *arguments: Any) -> None:
    _init_mark(mark, *arguments)
    mark.end()


def _answer_without_waiting(writes: StoredWrites, *arguments: Any) -> None:
    _init_writes(writes, *arguments)
    writes._is_enabled = lambda: False


def _close_without_due_work(backups: NodeBackups, timer: Any, upload_s: float, _: object) -> None:
    _close_backups(backups, timer, upload_s, None)


_OLD_RULES: Final[tuple[tuple[object, str, Callable[..., object]], ...]] = (
    (Handover, "wait_until_recoverable", do_nothing),
    (Handover, "_record_final_sign", do_nothing),
    (StartMark, "__init__", _begin_without_mark),
    (SignDestination, "_is_founding", do_nothing),
    (StoredWrites, "__init__", _answer_without_waiting),
    (NodeBackups, "begin_closing", do_nothing),
    (NodeBackups, "close", _close_without_due_work),
    (NodeBackups, "store_last_writes", do_nothing),
    (SignDestination, "_read_and_overwrite", sign_blindly),
    (SignDestination, "check_not_replaced", do_nothing),
    (destinations, "open_sign", _open_as_ordinary_sign),
)


@contextmanager
def imitate_old_release(is_old: Callable[[], bool]) -> Iterator[None]:
    """Apply the old rules to each call for which `is_old` returns True."""

    def choose(old: Callable[..., object], new: Callable[..., object]) -> object:
        return lambda *arguments, **options: (old if is_old() else new)(*arguments, **options)

    with ExitStack() as stack:
        for owner, name, old in _OLD_RULES:
            stack.enter_context(patch.object(owner, name, choose(old, getattr(owner, name))))
        yield
