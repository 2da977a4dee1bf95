"""Which run begins and which copy is stored next, as values."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.names import build_archive_name
from heroctl_core.backup.scheduling import (
    VERIFY_INTERVAL_MS,
    build_snapshot_history,
    choose_next_run,
    find_non_ancestor_snapshot,
    find_pending_uploads,
    is_full_verification_due,
    latest_due_time_ms,
    retry_after_ms,
)
from heroctl_core.base.schedule import Schedule, jitter_ms
from heroctl_core.catalogue.backup_records import Archive, Copy, CopyState, Run, RunState
from heroctl_core.limits import BACKUP_RECORDS

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
T = 10 * DAY_MS + 3 * HOUR_MS  # a time of the schedule
DONE = Run(T, T, "n1", "m1", state=RunState.DONE, ended_ms=T + 5)
FAILED = replace(DONE, state=RunState.FAILED, error="disk full")
LOST = replace(DONE, state=RunState.ABANDONED)
ASKED = Run(T + 7, T + 7, "n2", "m2", by_hand=True, state=RunState.REQUESTED)


def begun(runs: list[Run], due_ms: int | None, now_ms: int) -> tuple[int, int] | None:
    run = choose_next_run(runs, due_ms, now_ms)
    return None if run is None else (run.scheduled_ms, run.attempt)


def test_a_time_that_is_due_has_one_run() -> None:
    """Also when several were missed: one makes up for all of them."""
    assert begun([], T, T) == (T, 1)
    assert begun([DONE], T, T + HOUR_MS) is None
    assert begun([DONE], T + DAY_MS, T + DAY_MS) == (T + DAY_MS, 1)
    assert begun([DONE], T + 9 * DAY_MS, T + 9 * DAY_MS + 77) == (T + 9 * DAY_MS, 1)


def test_a_clock_that_went_back_brings_no_run_twice() -> None:
    """What is due again was done."""
    assert begun([DONE], T - DAY_MS, T - HOUR_MS) is None


def test_a_failed_run_is_tried_again_until_the_next_is_due() -> None:
    """With longer waits, not only at the next time of the schedule."""
    assert begun([FAILED], T, T + 5 + 59_999) is None
    assert begun([FAILED], T, T + 5 + 60_000) == (T, 2)
    tenth = replace(FAILED, attempt=10)
    assert begun([FAILED, tenth], T, T + 5 + HOUR_MS - 1) is None
    assert begun([tenth, FAILED], T, T + 5 + HOUR_MS) == (T, 11)
    assert begun([FAILED], T + DAY_MS, T + DAY_MS) == (T + DAY_MS, 1)
    waits = [retry_after_ms(failures) // 60_000 for failures in (1, 2, 3, 7, 1000)]
    assert waits == [1, 2, 4, 60, 60]


def test_what_a_lost_leader_began_is_begun_anew_at_once() -> None:
    """But not for ever: the backup itself may be what brings the leaders down."""
    assert begun([LOST], T, T + 6) == (T, 2)
    assert begun([LOST, replace(LOST, attempt=2)], T, T + 6) is None
    assert begun([LOST, replace(LOST, attempt=2)], T, T + 5 + 60_000) == (T, 3)


def test_a_run_by_hand_goes_first() -> None:
    """A lost leader does not end it, and its failure is the caller's."""
    assert choose_next_run([DONE, ASKED], T + DAY_MS, T + DAY_MS) == ASKED
    assert choose_next_run([ASKED], T, T) == ASKED
    assert begun([DONE, replace(ASKED, state=RunState.ABANDONED)], T, T) == (T + 7, 2)
    assert begun([DONE, replace(ASKED, state=RunState.ABANDONED, attempt=3)], T, T) is None
    assert begun([DONE, replace(ASKED, state=RunState.FAILED)], T, T + HOUR_MS) is None
    assert begun([replace(ASKED, state=RunState.DONE)], T, T + 9) == (T, 1)


def test_jitter_delays_a_run_and_skips_none() -> None:
    """Until it is over, the time before is the newest."""
    schedule = Schedule("0 3 * * *")
    late_ms = jitter_ms("c1", T, 1800)
    assert late_ms > 0
    assert latest_due_time_ms(schedule, "c1", 1800, T + late_ms) == T
    assert latest_due_time_ms(schedule, "c1", 1800, T + late_ms - 1) == T - DAY_MS
    assert latest_due_time_ms(schedule, "c1", 0, T) == T


def archive(number: int, **copies: CopyState) -> Archive:
    found = {name: Copy(state, number) for name, state in copies.items()}
    found["local@n1"] = Copy(CopyState.OK, number)
    return Archive(f"a{number}", "c1", 1, number, number, 1, "ab", copies=found)


def test_a_node_stores_what_it_has_the_newest_first() -> None:
    """Whoever leads, and until the copy was confirmed."""
    archives = [
        archive(1, s3=CopyState.PENDING),
        archive(2, s3=CopyState.OK),
        archive(3, s3=CopyState.UNVERIFIED),
        archive(4, s3=CopyState.FAILED),
        archive(5, far=CopyState.PENDING),
    ]
    assert [found.name for found in find_pending_uploads(archives, "n1", "s3")] == ["a3", "a1"]
    assert find_pending_uploads(archives, "n2", "s3") == []


def test_one_copy_of_each_destination_is_opened_in_a_week() -> None:
    """The first one at once."""
    opened = archive(1, s3=CopyState.OK)
    opened = replace(opened, copies={"s3": Copy(CopyState.OK, 1, opened_ms=DAY_MS)})
    assert is_full_verification_due([], "s3", DAY_MS * 9)
    assert not is_full_verification_due([opened, archive(2)], "s3", DAY_MS + VERIFY_INTERVAL_MS - 1)
    assert is_full_verification_due([opened, archive(2)], "s3", DAY_MS + VERIFY_INTERVAL_MS)
    assert is_full_verification_due([opened], "far", DAY_MS * 9)


def named(day: int, generation: int, revision: int, cluster: str = "c" * 12) -> str:
    return build_archive_name("prod", cluster, generation, revision, day * DAY_MS, "ab" * 32)


def ran(day: int, archive: str) -> Run:
    return replace(DONE, scheduled_ms=day * DAY_MS, started_ms=day * DAY_MS, archive=archive)


@pytest.mark.parametrize(
    ("others", "is_refused"),
    [
        ([], False),
        ([named(1, 1, 50)], True),
        ([named(1, 1, 1)], True),  # runs alone raise the revision past it
        ([named(1, 2, 1)], True),
        ([named(1, 0, 99)], False),  # of before a restore, which forgets the records
        ([named(2, 1, 40), named(1, 1, 99)], False),  # somebody accepted the older state
        ([named(2, 1, 40), named(2, 1, 41)], True),
        ([named(4, 1, 99)], False),  # a copy that comes late
        ([named(1, 1, 99, "d" * 12)], False),
        (["notes.txt"], False),
    ],
)
def test_a_cluster_that_went_back_is_noticed(others: list[str], *, is_refused: bool) -> None:
    """Its newest backup of before is not on its record."""
    past = build_snapshot_history([ran(2, named(2, 1, 40))], [])
    assert (find_non_ancestor_snapshot(named(3, 1, 50), others, past) is not None) is is_refused


def test_a_backup_that_was_only_found_is_not_the_states_own() -> None:
    """It is on record, too. One that was made is known also when the end of its run is not, and
    under another key, where it has another name."""
    found = replace(archive(1, s3=CopyState.OK), name=named(1, 1, 40))
    rewrapped = named(1, 1, 40).replace("-abababab", "-cdcdcdcd")
    made = replace(found, run="1-1")
    assert (
        find_non_ancestor_snapshot(
            named(3, 1, 50), [rewrapped], build_snapshot_history([], [found])
        )
        == rewrapped
    )
    assert (
        find_non_ancestor_snapshot(named(3, 1, 50), [rewrapped], build_snapshot_history([], [made]))
        is None
    )


def test_who_accepted_an_older_state_did_so_everywhere() -> None:
    """A destination that was away then gets the next backup, too."""
    accepted = replace(archive(2), run="2-1", accepts_older=True, created_ms=2 * DAY_MS)
    others = [named(1, 1, 99)]
    assert (
        find_non_ancestor_snapshot(named(3, 1, 50), others, build_snapshot_history([], [accepted]))
        is None
    )
    assert (
        find_non_ancestor_snapshot(named(3, 1, 50), others, build_snapshot_history([], []))
        is not None
    )


def test_what_the_cluster_may_have_forgotten_goes_by_its_revision() -> None:
    """A destination that was away for hundreds of runs is no proof of anything."""
    runs = [ran(9, "")] * (BACKUP_RECORDS - 1) + [ran(5, "")]
    new = named(10, 1, 50)
    assert (
        find_non_ancestor_snapshot(new, [named(4, 1, 49)], build_snapshot_history(runs, [])) is None
    )
    assert (
        find_non_ancestor_snapshot(new, [named(4, 1, 51)], build_snapshot_history(runs, []))
        is not None
    )
    assert (
        find_non_ancestor_snapshot(new, [named(6, 1, 49)], build_snapshot_history(runs, []))
        is not None
    )
    assert (
        find_non_ancestor_snapshot(new, [named(4, 1, 49)], build_snapshot_history(runs[1:], []))
        is not None
    )
