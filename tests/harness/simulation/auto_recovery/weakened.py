"""The rules of automatic recovery, each with a weaker one to put in its place."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Final
from unittest.mock import patch

from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.recovery.automatic import observations, rules
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.procedure import RecoveryProcedure
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife

_approve: Final = RecoveryProcedure._approve
_find_doubt_about_state: Final = rules.find_doubt_about_state


def _find_nothing(*_: object) -> None:
    return None


def _list_nothing(_: Sequence[DestinationReading]) -> list[DestinationReading]:
    return []


def _approve_without_reading(procedure: RecoveryProcedure, latest: LatestState) -> object:
    """Decide with the history from before the download, whatever the signs are now."""
    with patch.object(observations, "record_readings", lambda history, *_: history):
        return _approve(procedure, latest)


def _ignore_possible_loss(latest: LatestState, sign: SignOfLife) -> object:
    return _find_doubt_about_state(replace(latest, possible_loss=()), sign)


def _ignore_later_backups(latest: LatestState, sign: SignOfLife) -> object:
    return _find_doubt_about_state(replace(latest, time_ms=sign.time_ms), sign)


RECOVERY_WITHOUT: Final[dict[str, tuple[object, str, object]]] = {
    "recover-hold": (GenerationActions, "_bootstrap_expect", property(lambda g: g.settings.expect)),
    "recover-unreadable": (rules, "find_unreadable_destination", _find_nothing),
    "recover-silence": (rules, "find_short_silence", _find_nothing),
    "recover-outage": (observations, "list_unreadable", _list_nothing),
    "recover-marker": (rules, "find_running_original", _find_nothing),
    "recover-recheck": (RecoveryProcedure, "_approve", _approve_without_reading),
    "recover-addresses": (rules, "find_other_machines", _find_nothing),
    "recover-peers": (rules, "find_missing_peer", _find_nothing),
    "recover-one-restorer": (rules, "find_other_restorer", _find_nothing),
    "recover-loss": (rules, "find_doubt_about_state", _ignore_possible_loss),
    "recover-sign-age": (rules, "find_doubt_about_state", _ignore_later_backups),
    "recover-hint": (rules, "_ACCEPT_LOSS_HINT", rules.MANUAL_HINT),
}


def remove_recovery_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    return nullcontext() if name is None else patch.object(*RECOVERY_WITHOUT[name])
