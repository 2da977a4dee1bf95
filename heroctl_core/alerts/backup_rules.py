"""What can be wrong with backups and restore tests: the functions of alerts/rules.py. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from ..backup.recovery_point import verified_ms
from ..base.clock import is_misdated, rfc3339
from ..base.formatting import age, counted
from ..catalogue.backup_records import Archive, Copy, CopyState, RunState, Verdict
from .alert import Fault, Found
from .facts import HOUR_MS, Backups, Facts

COPY_LATE_MS: Final = HOUR_MS  # a short failure of a provider takes less
EXPOSED_S: Final = 900  # a provider's short failure takes less
UNCONFIRMED_MS: Final = 300_000  # time to start the other nodes after a restore


def backup_blocked(facts: Facts) -> Found:
    """Report a restored generation that makes no backups because it is still unconfirmed."""
    since_ms = facts.backups.unconfirmed_ms if facts.backups else None
    if since_ms is None or facts.now_ms - since_ms < UNCONFIRMED_MS:
        return {}
    text = "no backups are made, because the restored generation is not confirmed"
    return {"": Fault(text, since_ms=since_ms)}


def backup_overdue(facts: Facts) -> Found:
    """No success for too long, whatever the reason."""
    backups = facts.backups
    if backups is None:
        return {}
    newest = verified_ms(backups.archives, backups.destinations, facts.now_ms)
    why = "; ".join(_refusals(backups))
    if backups.are_off:
        why = "automatic backups are off (backup.enabled)"
    return _overdue(facts, newest, backups.max_age_ms, "snapshot was verified", why)


def _refusals(backups: Backups) -> Iterator[str]:
    """Why the newest snapshot is where it is not."""
    for archive in backups.archives[:1]:
        for name in backups.destinations:
            copy = archive.copies.get(name)
            if copy is not None and copy.state is not CopyState.OK and copy.error:
                yield f"{name}: {copy.error.removeprefix(f'{name}: ')}"


def test_overdue(facts: Facts) -> Found:
    """The same of restore tests."""
    tests = facts.tests
    if tests is None or tests.max_age_ms is None:
        return {}
    passed = (test.ended_ms for test in tests.ended if test.verdict is Verdict.PASSED)
    known = (ended_ms for ended_ms in passed if not is_misdated(ended_ms, facts.now_ms))
    return _overdue(facts, max(known, default=None), tests.max_age_ms, "restore test passed")


def _overdue(facts: Facts, last_ms: int | None, max_age_ms: int, what: str, why: str = "") -> Found:
    """The dead man's switch: it fires also where nobody knows why."""
    since_ms = facts.since_ms if last_ms is None else last_ms
    if facts.now_ms - since_ms <= max_age_ms:
        return {}
    last = "" if last_ms is None else f", the last one is of {rfc3339(last_ms)}"
    told = f"no {what} for {age((facts.now_ms - since_ms) // 1000)}{last}"
    return {"": Fault(told, why, since_ms + max_age_ms)}


def backup_failed(facts: Facts) -> Found:
    """Until the next one is done."""
    runs = facts.backups.runs if facts.backups else ()
    last = next((run for run in runs if run.state in (RunState.DONE, RunState.FAILED)), None)
    if last is None or last.state is RunState.DONE:
        return {}
    told = f"the backup of {rfc3339(last.started_ms)} on {last.node} failed"
    return {"": Fault(told, last.error or "", last.ended_ms or last.started_ms)}


def secret_closed(facts: Facts) -> Found:
    """What the last backup had to leave out."""
    runs = facts.backups.runs if facts.backups else ()
    last = next((run for run in runs if run.state is RunState.DONE), None)
    if last is None or last.error is None:
        return {}
    return {"": Fault(last.error, since_ms=last.ended_ms or last.started_ms)}


def copy_failed(facts: Facts) -> Found:
    """Destinations where the newest snapshot did not arrive, or that got none for too long while
    others did."""
    backups, found = facts.backups, {}
    if backups is None or not backups.archives:
        return {}
    for name in backups.destinations:
        last = next((a for a in backups.archives if name in a.copies), None)
        copy = last.copies[name] if last is not None else None
        newest_ms = verified_ms(backups.archives, [name], facts.now_ms)
        from_ms = newest_ms or _added_ms(name, facts, backups.archives)
        late_ms = facts.now_ms - from_ms
        if last is not None and copy is not None and _is_failing(copy, last, facts.now_ms):
            since_ms = copy.failing_ms or last.created_ms
            found[name] = Fault(f"{last.name} did not get to {name}", str(copy.error), since_ms)
        elif late_ms > backups.max_age_ms:
            told = f"no snapshot was verified at {name} for {age(late_ms // 1000)}"
            found[name] = Fault(told, since_ms=from_ms + backups.max_age_ms)
    return found


def _added_ms(destination: str, facts: Facts, archives: Iterable[Archive]) -> int:
    """Since when a copy could be there: the last archive that was not meant for a destination was
    made before that was added."""
    others = (archive.created_ms for archive in archives if destination not in archive.copies)
    return max([facts.since_ms, *(time for time in others if not is_misdated(time, facts.now_ms))])


def _is_failing(copy: Copy, archive: Archive, now_ms: int) -> bool:
    """Whether nobody tries any more, or in vain for a while."""
    is_late = now_ms - (copy.failing_ms or archive.created_ms) >= COPY_LATE_MS
    return copy.state is CopyState.FAILED or (copy.error is not None and is_late)


def changes_late(facts: Facts) -> Found:
    """Destinations that lack changes for too long."""
    exposed = facts.backups.exposed if facts.backups else {}
    return {
        name: Fault(
            f"{name} lacks the changes of the last {age(int(seconds))}",
            since_ms=facts.now_ms - int(seconds * 1000),
        )
        for name, seconds in exposed.items()
        if seconds >= EXPOSED_S
    }


def changes_wrong(facts: Facts) -> Found:
    """Destinations whose changes are gone, or of another cluster."""
    troubles = facts.backups.troubles if facts.backups else {}
    return {name: Fault(f"{name}: {text}") for name, text in troubles.items()}


def timeline_conflict(facts: Facts) -> Found:
    """Report that the leader's last check found another timeline that was not given up."""
    conflict = facts.backups.conflict if facts.backups else None
    return {} if conflict is None else {"": Fault(conflict)}


def copy_missing(facts: Facts) -> Found:
    """Destinations that had copies which are gone."""
    archives = facts.backups.archives if facts.backups else ()
    gone: dict[str, int] = {}
    for archive in archives:
        for destination, copy in archive.copies.items():
            if copy.state is CopyState.MISSING:
                gone[destination] = gone.get(destination, 0) + 1
    return {
        name: Fault(f"{counted(count, 'snapshot')} that {name} had cannot be found there")
        for name, count in gone.items()
    }


def retention_blocked(facts: Facts) -> Found:
    """Destinations where nothing old goes."""
    kept = facts.backups.kept if facts.backups else {}
    return {name: Fault(f"old snapshots at {name} are kept", why) for name, why in kept.items()}


def find_unreadable_records(facts: Facts) -> Found:
    """Find the backup records that this node cannot decode."""
    return {
        name: Fault(f"{facts.node} cannot decode backup record {name}", "lists leave it out")
        for name in facts.unreadable_records
    }


def key_missing(facts: Facts) -> Found:
    """Nothing is made without one."""
    if facts.backups is None or facts.backups.has_key:
        return {}
    return {"": Fault("there is no key to encrypt snapshots with, so none are made")}


def key_not_copied(facts: Facts) -> Found:
    """The nodes may burn with the only copy."""
    key_id = facts.backups.uncopied_key if facts.backups else None
    if key_id is None:
        return {}
    told = f"backup key {key_id} may exist on the nodes only"
    return {"": Fault(told, "backups are garbage without it")}


def test_failed(facts: Facts) -> Found:
    """Report the newest restore test if it did not pass, or else a failure that still counts."""
    tests = facts.tests
    if tests is None:
        return {}
    newest = (test for test in tests.ended[:1] if test.verdict is not Verdict.PASSED)
    last = next(chain(newest, tests.failed), None)
    if last is None:
        return {}
    what = "failed"
    if tests.again_ms is not None:
        what = f"came to no verdict and is tried again by {rfc3339(tests.again_ms)}"
    elif last.verdict is not Verdict.FAILED:
        what = "could not be done"
    source = f" from {last.destination}" if last.destination else ""
    message = f"the restore test of {rfc3339(last.started_ms)}{source} {what}"
    return {"": Fault(message, last.error or "", last.ended_ms)}
