"""The rules of automatic recovery, each with a weaker one to put in its place."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partialmethod
from typing import Any, Final
from unittest.mock import patch

from heroctl_core.backup.continuous.final_upload import FinalProgress
from heroctl_core.catalogue.write_gate import WriteGate
from heroctl_core.node.backups.services import NodeBackups
from heroctl_core.node.restores import sign_destination, signing_member
from heroctl_core.node.restores.handover import Handover
from heroctl_core.node.restores.sign_destination import SignDestination
from heroctl_core.node.restores.sign_writer import SignWriter
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.recovery.automatic import observations, rules, succession
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.procedure import RecoveryProcedure
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife
from heroctl_core.recovery.facts import FinalState

from .old_release import do_nothing, imitate_old_release, sign_blindly

_approve: Final = RecoveryProcedure._approve
_find_short_silence: Final = rules.find_short_silence
_store: Final = SignDestination.store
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


def _skip_silence_after_any_final_sign(inputs: rules.RecoveryInputs) -> object:
    return _find_short_silence(replace(inputs, may_skip_silence=True))


def _clear_marker_without_listing(destination: SignDestination, sign: SignOfLife) -> None:
    _store(destination, sign)
    if destination.stored == sign and sign.final is None:
        destination._node.clear_final_marker()


def _override_final_state(**fields: Any) -> tuple[object, str, object]:
    return signing_member, "FinalState", lambda *values: replace(FinalState(*values), **fields)


_Replacement = tuple[object, str, object]

# The rules that only deploys.py reaches. None stands for all rules that 0.9.0 does not have.
DEPLOY_WITHOUT: Final[dict[str, _Replacement | None]] = {
    "recover-handover": None,
    "recover-first-snapshot": (Handover, "wait_until_recoverable", do_nothing),
    "recover-last-upload": (NodeBackups, "store_last_writes", do_nothing),
    "recover-write-gate": (WriteGate, "close", do_nothing),
    "recover-final-sign": (Handover, "_record_final_sign", do_nothing),
    "recover-final-revision": (
        FinalProgress,
        "find_final_revision",
        lambda progress, _: max(progress.stored.values()),
    ),
    "recover-final-locks": _override_final_state(has_locks=False),
    "recover-final-pause": _override_final_state(lock_pause_ms=0),
    "recover-final-marker": (GenerationActions, "has_final_sign", False),
    "recover-final-claims": (SignDestination, "store", _clear_marker_without_listing),
    "recover-final-recheck": (succession, "find_objection_to_succession", _find_nothing),
    "recover-ordinary-sign": (rules, "find_short_silence", _skip_silence_after_any_final_sign),
    "recover-give-way": (SignDestination, "_give_way_to", _find_nothing),
    "recover-established": (sign_destination, "_DOUBT_S", math.inf),
    "recover-wall-clock": (
        sign_destination._Moment,
        "measure_since",
        lambda now, earlier: now.monotonic_s - earlier.monotonic_s,
    ),
    "recover-late-upload": (SignDestination, "check_not_replaced", do_nothing),
    "recover-recent-claim": (SignDestination, "_is_recent", _find_nothing),
    "recover-second-read": (
        SignDestination,
        "_read_and_overwrite",
        partialmethod(SignDestination._read_and_overwrite, is_retry=True),
    ),
}

RECOVERY_WITHOUT: Final[dict[str, _Replacement | None]] = {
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
    "recover-one-signer": (SignDestination, "_read_and_overwrite", sign_blindly),
    "recover-old-renewal": (sign_destination, "_LATE_S", math.inf),
    "recover-last-sign": (SignWriter, "stop", do_nothing),
    **DEPLOY_WITHOUT,
}


def remove_recovery_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    if name is None:
        return nullcontext()
    replacement = RECOVERY_WITHOUT[name]
    return imitate_old_release(lambda: True) if replacement is None else patch.object(*replacement)
