"""Interpret past restore tests: which failures still count, and which destination is next.

A test reads from one destination, so a pass says nothing about the copies at another. All functions
are pure, and take `tests` and `archives` with the newest first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from ...base.deferred import dataclass
from ...services.backup_records.backup_records import Archive, CopyState, RestoreTest, Verdict

REPEAT_INTERVAL_MS: Final = 3_600_000


@dataclass(frozen=True, slots=True)
class RestoreTestFailure:
    """A failed restore test that no later test has cleared, and the last pass before it."""

    test: RestoreTest
    last_pass: RestoreTest | None


def find_failures(
    tests: Iterable[RestoreTest], readable: Collection[str]
) -> list[RestoreTestFailure]:
    """Return the failed restore tests that no later test has cleared, newest first.

    Normally only a later test of the same destination clears a failure. A destination that is not
    in `readable` is never tested again, so the result of any later test replaces its failure.
    """
    decided = [test for test in tests if test.verdict in (Verdict.PASSED, Verdict.FAILED)]
    failures = []
    for destination in dict.fromkeys(test.destination for test in decided):
        history = decided
        if destination in readable:
            history = [test for test in decided if test.destination == destination]
        if history[0].verdict is Verdict.FAILED and history[0].destination == destination:
            passes = (test for test in history if test.verdict is Verdict.PASSED)
            failures.append(RestoreTestFailure(history[0], next(passes, None)))
    return failures


def filter_readable_destinations(
    destinations: Iterable[str], archives: Sequence[Archive]
) -> list[str]:
    """Return the destinations that are not known to be write-only."""
    return [name for name in destinations if not is_write_only(name, archives)]


def is_write_only(destination: str, archives: Iterable[Archive]) -> bool:
    """Return whether the newest copy at `destination` was stored but could not be read back."""
    newest = _find_newest_archive_at_destination(destination, archives)
    return newest is not None and newest.copies[destination].is_unread


def is_awaiting_readable_destination(
    destinations: Sequence[str], archives: Sequence[Archive], tests: Iterable[RestoreTest]
) -> bool:
    """Return whether scheduled tests have yet to begin, because every destination is write-only.

    Once they have begun, the loss of read access is a fault that they must report.
    """
    has_begun = any(test.scheduled_ms is not None for test in tests)
    readable = filter_readable_destinations(destinations, archives)
    return bool(destinations) and not readable and not has_begun


def choose_destination(
    destinations: Sequence[str],
    archives: Sequence[Archive],
    tests: Sequence[RestoreTest],
    *,
    is_scheduled: bool,
) -> str | None:
    """Return the destination for the next restore test, or None if none has a snapshot.

    A destination that failed a test and has a newer snapshot comes first. Otherwise the readable
    destination that was tested longest ago is chosen, and ties follow the order of `destinations`.
    For a scheduled test, inconclusive tests do not count, so a destination that had an outage is
    tried again next.
    """
    with_copies = [
        name
        for name in destinations
        if _find_newest_archive_at_destination(name, archives) is not None
    ]
    candidates = filter_readable_destinations(with_copies, archives) or with_copies
    if failed := _find_destinations_to_retest(destinations, archives, tests):
        return failed[0]
    tested_order = [
        t.destination for t in tests if not (is_scheduled and t.verdict is Verdict.ERROR)
    ]
    return max(
        candidates,
        key=lambda name: tested_order.index(name) if name in tested_order else len(tested_order),
        default=None,
    )


def is_repeat_due(
    destinations: Sequence[str],
    archives: Sequence[Archive],
    tests: Sequence[RestoreTest],
    now_ms: int,
) -> bool:
    """Return whether a failed test should be repeated now, whatever the schedule says."""
    # The distance counts in both directions, because the clock may have been set back.
    if not tests or abs(now_ms - tests[0].ended_ms) < REPEAT_INTERVAL_MS:
        return False
    return bool(_find_destinations_to_retest(destinations, archives, tests))


def _find_destinations_to_retest(
    destinations: Sequence[str], archives: Sequence[Archive], tests: Sequence[RestoreTest]
) -> list[str]:
    """Return the failed destinations that have received a snapshot since their last verdict."""
    readable = filter_readable_destinations(destinations, archives)
    failed = {failure.test.destination for failure in find_failures(tests, readable)}
    repeatable = []
    for name in (name for name in readable if name in failed):
        newest = _find_newest_archive_at_destination(name, archives)
        last = next(t for t in tests if t.destination == name and t.verdict is not Verdict.ERROR)
        # Snapshots are dated in whole seconds.
        is_recent = newest is not None and newest.created_ms // 1000 >= last.started_ms // 1000
        if newest is not None and is_recent and newest.name != last.archive:
            repeatable.append(name)
    return repeatable


def _find_newest_archive_at_destination(
    destination: str, archives: Iterable[Archive]
) -> Archive | None:
    for archive in archives:
        copy = archive.copies.get(destination)
        if copy is not None and copy.state in (CopyState.OK, CopyState.UNVERIFIED):
            return archive
    return None
