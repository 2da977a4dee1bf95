"""What operators ask and do about backups at the destinations. Rights are checked here: the names
of the resource `backup` are those of destinations."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from ..base.clock import rfc3339
from ..base.deprecation import warn_renamed
from ..catalogue.access_control.authorization import OPERATOR, Actor, check_actor, check_right
from ..catalogue.backup_records import (
    LOCAL,
    CopyState,
    Pruned,
    RestoreTest,
    Run,
    places_in_use,
    within_reach,
)
from ..catalogue.backups import Backups
from ..catalogue.reads import check_type
from ..errors import (
    CommandRejected,
    HeroctlError,
    ObjectMissing,
    RecoveryError,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from ..raft.interface import Replicator
from .destination_contents import (
    Coverage,
    Found,
    Place,
    archives_at,
    cover,
    merged,
    reconcile,
    snapshots_of,
)
from .names import VERSION
from .prune import Deleted, Retention
from .rehearsal import refuse_in_rehearsal
from .retention import Plan
from .storage.sources import fetch_first_intact

_SILENCE_MAX_S: Final = 20.0  # somebody waits for the answer
_OPENING_MAX_S: Final = 540.0  # for a whole archive, fetched and read; a client waits ten minutes
T = TypeVar("T")

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class Listing:
    """The archives at the destinations; `warnings` are of those that could not be looked at."""

    archives: Sequence[Found]
    warnings: Sequence[str]

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        items = [archive.to_json() for archive in self.archives]
        return {"kind": "backup", "items": items, "warnings": list(self.warnings)}


def _shown_run(run: Run) -> dict[str, Any]:
    return {
        "started_at": rfc3339(run.started_ms),
        "node": run.node,
        "state": str(run.state),
        "archive": run.archive,
        "error": run.error,
    }


def _shown_test(test: RestoreTest) -> dict[str, Any]:
    return {
        "started_at": rfc3339(test.started_ms),
        "verdict": str(test.verdict),
        "archive": test.archive,
        "error": test.error,
    }


@dataclass(frozen=True, slots=True)
class Overview:
    """How the cluster is kept, by what it remembers: the newest snapshot first."""

    snapshots: Sequence[Coverage]
    last_run: Run | None
    last_test: RestoreTest | None
    retention: Mapping[str, Pruned]
    places: Mapping[str, Place] = field(default_factory=dict)  # the configured destinations

    @property
    def lacks(self) -> tuple[str, ...]:
        """What the newest snapshot lacks for the rule 3-2-1; nothing when it holds."""
        return self.snapshots[0].lacks if self.snapshots else ("no backup",)

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        run, test = self.last_run, self.last_test
        return {
            "holds": not self.lacks,
            "lacks": list(self.lacks),
            "last_run": None if run is None else _shown_run(run),
            "last_test": None if test is None else _shown_test(test),
            "retention": {
                place: {
                    "time": rfc3339(pruned.time_ms),
                    "deleted": pruned.deleted,
                    "warning": pruned.warning,
                }
                for place, pruned in self.retention.items()
            },
            "destinations": {
                name: {"medium": place.medium, "offsite": place.offsite}
                for name, place in self.places.items()
            },
            "snapshots": [snapshot.to_json() for snapshot in self.snapshots],
        }


class StoredBackups:
    """The backups of a cluster, seen from one node: the configured destinations and its own folder.
    Any thread."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        retentions: Iterable[Retention],
        places: Mapping[str, Place],
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._retentions = {each.name: each for each in retentions}
        self._places = places

    def list(self, place: str | None = None, *, actor: Actor = OPERATOR) -> Listing:
        """The cluster's archives at one destination, or at all. CommandRejected denied, not_found
        for a destination that is not configured."""
        chosen = self._chosen(place, "list", actor)
        answers = ask_all({each.name: partial(archives_at, each.storage) for each in chosen})
        ours = self._replicator.status().cluster_id[:12]
        looked, warnings = seen(answers)
        found = merged(self._backups.archives(), looked)
        return Listing(
            [
                each
                for each in found
                if each.says.cluster_id == ours and (place is None or place in each.copies)
            ],
            warnings,
        )

    def reconcile(self, *, actor: Actor = OPERATOR) -> Sequence[str]:
        """Puts the records of all destinations right after what is there now; the errors of those
        that cannot be looked at. CommandRejected denied."""
        cluster_id, now_ms = self._replicator.status().cluster_id, self._replicator.clock_ms()
        calls = {
            each.name: partial(reconcile, self._backups, each.storage, cluster_id, now_ms)
            for each in self._chosen(None, "write", actor)
        }
        return seen(ask_all(calls))[1]

    def look_again(self, *, actor: Actor = OPERATOR) -> Sequence[str]:
        """Call `reconcile`. This name is deprecated."""
        warn_renamed("stored.look_again()", "stored.reconcile()")
        return self.reconcile(actor=actor)

    def plans(
        self, place: str | None = None, *, versions: bool = False, actor: Actor = OPERATOR
    ) -> dict[str, Plan]:
        """What retention would delete now, by destination, or why one was not examined; `versions`:
        of those that were deleted or replaced, and are kept. CommandRejected as of `list`."""
        chosen = self._chosen(place, "list", actor)
        answers = ask_all({e.name: partial(_plan_for_operator, e, versions) for e in chosen})
        return {
            name: Plan((), error=_said(answer, name))
            if isinstance(answer, HeroctlError)
            else answer
            for name, answer in answers.items()
        }

    def prune(self, place: str, names: Sequence[str], *, actor: Actor = OPERATOR) -> Deleted:
        """Deletes exactly these, which the plan of a destination named. CommandRejected conflict
        when it would keep one of them by now. This ends the hold after a restore there."""
        [retention] = self._chosen(place, "delete", actor)
        silence_s = _OPENING_MAX_S if any(VERSION in name for name in names) else _SILENCE_MAX_S
        return self._done(retention, partial(_pruned, retention, names, actor), silence_s)

    def prune_pieces(
        self, place: str, base: str, *, versions: bool = False, actor: Actor = OPERATOR
    ) -> Deleted:
        """Deletes pieces of continuous backup, or former `versions` of them: as many as some
        seconds allow. CommandRejected conflict when `base` is not that of the plan by now."""
        [retention] = self._chosen(place, "delete", actor)
        return self._done(retention, partial(_pruned_pieces, retention, base, versions=versions))

    def _done(
        self, retention: Retention, call: Callable[[], Deleted], silence_s: float = _SILENCE_MAX_S
    ) -> Deleted:
        # A thread of its own: one that belongs to the server would hold its end until it is done.
        done = ask_all({retention.name: call}, silence_s)[retention.name]
        if isinstance(done, HeroctlError):
            raise done
        # On record, so that the alert about what was left ends.
        retention.note(Pruned(self._replicator.clock_ms(), len(done.names), done.warning))
        return done

    def delete(
        self, name: str, place: str | None = None, *, newest: bool = False, actor: Actor = OPERATOR
    ) -> dict[str, Deleted]:
        """Deletes an archive at one destination, or wherever this node can; by destination what
        became of it. RecoveryError for the newest verified one unless `newest`."""
        check_type("name", name, str)
        chosen = self._chosen(place, "delete", actor)
        if not newest and name == self._newest_verified():
            raise RecoveryError(
                f"{name} is the newest verified backup",
                hint="make another one first: heroctl backup run; or say --newest",
            )
        done = {}
        calls = {each.name: partial(_deleted, each, name, actor) for each in chosen}
        for at, answer in ask_all(calls).items():
            if isinstance(answer, StorageError):
                done[at] = Deleted((), {name: str(answer)})
            elif isinstance(answer, HeroctlError):
                raise answer
            elif answer is not None:
                done[at] = answer
        if not done:
            places = ", ".join(each.name for each in chosen)
            raise ObjectMissing(f"there is no {name} at {places}", hint="see heroctl snapshot list")
        return done if place else done | self._out_of_reach(name)

    def _out_of_reach(self, name: str) -> dict[str, Deleted]:
        """The copies of an archive in the folders of other nodes."""
        left = next((a.copies for a in self._backups.archives() if a.name == name), {})
        why = "it is in the folder of another node: run this there"
        return {
            each: Deleted((), {name: why})
            for each in left
            if each.startswith(LOCAL) and each not in self._retentions
        }

    def fetch(self, name: str, folder: Path) -> Path:
        """Do what `BackupRepository.fetch` does. This name is deprecated."""
        warn_renamed("stored.fetch()", "repository.fetch()")
        check_type("name", name, str)
        storages = [each.storage for each in self._retentions.values()]
        return fetch_first_intact(storages, name, folder)

    def overview(self, *, actor: Actor = OPERATOR) -> Overview:
        """The copies of each snapshot, the last run and restore test, and what retention did."""
        check_right(actor, "list", "backup", "*")
        members = self._replicator.status().members
        places = places_in_use(self._places, (member.name for member in members))
        archives = within_reach(self._backups.archives(), places)
        return Overview(
            [cover(snapshot, self._places) for snapshot in snapshots_of(archives)],
            next(iter(self._backups.runs()), None),
            next(iter(self._backups.restore_tests()), None),
            self._backups.pruned(),
            self._places,
        )

    def _newest_verified(self) -> str | None:
        for archive in self._backups.archives():
            if any(copy.state is CopyState.OK for copy in archive.copies.values()):
                return archive.name
        return None

    def _chosen(self, place: str | None, action: str, actor: Actor) -> Sequence[Retention]:
        """One destination or all; CommandRejected denied when the actor may not for one of them."""
        check_type("place", place, str | None)
        names = list(self._retentions) if place is None else [place]
        check_actor(actor)
        for name in names:
            if not actor.may(action, "backup", name):
                is_known = place is not None or actor.may_see("backup", name)
                raise actor.denied(
                    f"{action} backup {name if is_known else 'at every destination'}"
                )
        if action == "delete":
            refuse_in_rehearsal(self._replicator)
        if place is not None and place not in self._retentions:
            known = ", ".join(name for name in self._retentions if actor.may_see("backup", name))
            raise CommandRejected("not_found", f"no destination is called {place}; known: {known}")
        return [self._retentions[name] for name in names]


def _plan_for_operator(retention: Retention, of_versions: bool) -> Plan:
    return retention.plan_versions() if of_versions else retention.plan_all(manual=True)


def _pruned(retention: Retention, names: Sequence[str], actor: Actor) -> Deleted:
    """What became of `names`, when the plan still lets each of them go."""
    of_versions = any(VERSION in name for name in names)
    plan = retention.plan_versions() if of_versions else retention.plan(manual=True)
    kept = set(names) - set(plan.deletes)
    if kept:
        raise CommandRejected(
            "conflict",
            f"{retention.name}: retention keeps {min(kept)}",
            hint="look at the plan again: heroctl snapshot prune",
        )
    if plan.ends_hold:
        retention.end_hold(actor)
    instead = {verdict.name: verdict.instead for verdict in plan.verdicts}
    return retention.delete(names, actor, instead=instead)


def _pruned_pieces(retention: Retention, base: str, *, versions: bool) -> Deleted:
    """What became of the pieces that are in the snapshot `base`, when the plan still says so."""
    plan = _plan_for_operator(retention, versions)
    if plan.base != base:
        raise CommandRejected(
            "conflict",
            f"{retention.name}: the changes to keep do not begin with {base}",
            hint="look at the plan again: heroctl snapshot prune",
        )
    return retention.delete_pieces(plan)


def _deleted(retention: Retention, name: str, actor: Actor) -> Deleted | None:
    """What became of an archive at one destination; None when nobody knows of it there."""
    try:
        retention.storage.head(name)
    except ObjectMissing:
        if not retention.remembers(name):
            return None
    except StorageDenied:
        archives_at(retention.storage)  # a look is refused without a word, a list with the cause
        raise
    return retention.delete([name], actor)


def ask_all(
    calls: Mapping[str, Callable[[], T]], silence_s: float = _SILENCE_MAX_S
) -> dict[str, T | HeroctlError]:
    """What each call gives, or its error, all at the same time. A destination that is silent for
    long is an error too: somebody waits for the others."""
    answers: dict[str, T | HeroctlError] = {}

    def ask(name: str, call: Callable[[], T]) -> None:
        try:
            answers[name] = call()
        except HeroctlError as error:
            answers[name] = error
        except Exception as error:  # a defect must not look like a destination that is silent
            log.exception("%s cannot be asked", name)
            answers[name] = HeroctlError(f"{name}: {type(error).__name__}: {error}")

    threads = [threading.Thread(target=ask, args=item, daemon=True) for item in calls.items()]
    until_s = time.monotonic() + silence_s
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, until_s - time.monotonic()))
    late = StorageUnavailable
    return {
        name: answers.get(name, late(f"{name}: no answer within {silence_s:g} s")) for name in calls
    }


def seen(answers: Mapping[str, T | HeroctlError]) -> tuple[dict[str, T], list[str]]:
    """The answers without the errors, and the errors in words."""
    good = {name: a for name, a in answers.items() if not isinstance(a, HeroctlError)}
    refused = {name: a for name, a in answers.items() if isinstance(a, HeroctlError)}
    return good, [f"could not ask {name}: {_said(a, name)}" for name, a in refused.items()]


def _said(error: HeroctlError, place: str) -> str:
    """The words of an error without the destination, where that is said already."""
    return str(error).removeprefix(f"{place}: ")
