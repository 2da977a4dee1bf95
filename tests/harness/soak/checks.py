"""Pure checks of one day's alerts and scheduled work. Each returns the problems that it finds."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final

from heroctl_core.responses.backups import PrunedJson, RedundancyJson, RestoreTestJson

from .calendar import LONG_STOP_DAY, Day, SiteEvent

DAY_S: Final = 86_400
RETENTION_DAYS: Final = 30
WINDOW_DAYS: Final = 7
DESTINATION: Final = "s3-1"

_AFTER_THE_SETUP: Final = {"key_not_copied", "member_joined"}
AFTER_THE_RECOVERY: Final = {"job_held"}
# Each night is a jump of the clock, in which nothing responds, uploads or renews a task's lock.
# The jump can also fall between the two readings with which a node compares clocks.
AFTER_A_JUMP: Final = {
    *("changes_late", "member_missing", "task_overdue", "task_without_process"),
    *("clock_wrong", "time_behind"),
}
# These must fire during an event, and may be active for as long as it lasts.
_REQUIRED: Final[Mapping[SiteEvent | None, set[str]]] = {
    SiteEvent.LEADER_CRASH: {"member_missing"},
    SiteEvent.BUCKET_OUTAGE: {"backup_overdue", "changes_late", "copy_failed"},
}
_EXPLAINED_WARNINGS: Final[Mapping[SiteEvent | None, set[str]]] = {
    SiteEvent.LEADER_CRASH: {" is unreachable at "},
    SiteEvent.BUCKET_OUTAGE: {
        f"backups do not reach {DESTINATION}",
        f"the stored backups cannot be read at {DESTINATION}",
    },
}
# The bucket always responds immediately, but a request that spans a jump takes the whole night.
_REQUEST_ACROSS_JUMP: Final = re.compile(
    f"(sign of life cannot be stored at|checked for a conflict:) {DESTINATION}: no response within"
)
_LOGGED_ALERT: Final = re.compile(r" (?:WARNING|ERROR) heroctl\.alerts: (\w+): ")


def is_retention_waiting(day: Day) -> bool:
    """Check whether retention may still keep the backups from before the long stop.

    It waits for one retention period without the two days of the outage, and then for a backup.
    """
    return LONG_STOP_DAY <= day.number <= LONG_STOP_DAY + RETENTION_DAYS + 3


def have_most_snapshots_expired(day: Day, upload_times: Mapping[str, float]) -> bool:
    """Check whether the bucket still has mainly the snapshots from before the long stop."""
    stored_s = [time_s for key, time_s in upload_times.items() if key.endswith(".tar.gz")]
    expired_count = sum(day.backup_s - time_s > RETENTION_DAYS * DAY_S for time_s in stored_s)
    return 2 * expired_count > len(stored_s)


def list_lasting_alerts(day: Day) -> set[str]:
    """Return the alerts whose cause lasts for the whole day."""
    return _REQUIRED.get(day.event, set())


def list_explained_alerts(day: Day) -> set[str]:
    """Return the alerts that may fire at some time of the day."""
    names = AFTER_A_JUMP | list_lasting_alerts(day)
    names |= _REQUIRED.get(day.previous_event, set())
    return names | _AFTER_THE_SETUP if day.number == 1 else names


def check_active_alerts(day: Day, texts: Mapping[str, str]) -> list[str]:
    """Check the alerts, by name, that are still active after the day's work."""
    problems = [
        f"alert {name} has no cause, or has outlasted it: {text}"
        for name, text in texts.items()
        if name not in list_lasting_alerts(day)
    ]
    # On the first day of an outage, the uploads are not late yet.
    if day.event is SiteEvent.LEADER_CRASH or day.event is day.previous_event:
        missing = sorted(_REQUIRED.get(day.event, set()) - texts.keys())
        problems += [f"{day.event} did not raise the alert {name}" for name in missing]
    return problems


def check_warnings(event: SiteEvent | None, warnings: Iterable[str]) -> list[str]:
    """Return the warnings that the current event does not explain."""
    explained = _EXPLAINED_WARNINGS.get(event, set())
    return [text for text in warnings if not any(words in text for words in explained)]


def check_log(process: str, lines: Iterable[str], explained: Collection[str]) -> list[str]:
    """Find crashes and unexplained alerts, including those that have ended again."""
    problems = []
    for line in lines:
        alert = _LOGGED_ALERT.search(line)
        if alert and alert[1] not in explained and not _REQUEST_ACROSS_JUMP.search(line):
            problems.append(f"{process} raised an alert that no event explains: {line}")
        elif "Traceback (most recent call last)" in line or " CRITICAL " in line:
            problems.append(f"{process} logged an unexpected error: {line}")
    return problems


def check_backup(
    day: Day, archives: Iterable[RedundancyJson], stored: Collection[str]
) -> list[str]:
    """Check that the day has a snapshot, which is verified and among the `stored` keys."""
    made = [archive for archive in archives if _to_unix_s(archive["created_at"]) >= day.backup_s]
    if not made:
        return ["the scheduled backup was missed"]
    if day.event is SiteEvent.BUCKET_OUTAGE:
        return []
    for archive in made:
        is_stored = any(key.endswith(archive["name"]) for key in stored)
        if is_stored and archive["copies"].get(DESTINATION) == "ok":
            return []
    return [f"the bucket has no verified copy of {made[0]['name']}"]


def check_retention_pass(day: Day, passes: Mapping[str, PrunedJson]) -> list[str]:
    """Check that retention has run at the bucket after the day's backup."""
    last = passes.get(DESTINATION)
    has_run = last is not None and _to_unix_s(last["time"]) >= day.backup_s
    return [] if has_run or day.event is SiteEvent.BUCKET_OUTAGE else ["retention did not run"]


def check_changes(day: Day, lag_s: float) -> list[str]:
    """Check that continuous backup has stored the changes of all earlier days."""
    if day.event is SiteEvent.BUCKET_OUTAGE or lag_s < DAY_S / 2:
        return []
    return [f"continuous backup is {lag_s:.0f} s behind"]


def check_restore_tests(day: Day, tests: Sequence[RestoreTestJson]) -> list[str]:
    """Check that the month's restore test has passed, and that none has ever failed."""
    problems = [f"a restore test failed: {t['error']}" for t in tests if t["verdict"] == "failed"]
    passed_s = [_to_unix_s(test["started_at"]) for test in tests if test["verdict"] == "passed"]
    if day.is_new_month and max(passed_s, default=0) < day.restore_test_s:
        problems.append("the monthly restore test was missed")
    return problems


def check_tasks(day: Day, runs: Sequence[str]) -> list[str]:
    """Check that the tasks that were due have run once. A run is `TASK DATE ATTEMPT`."""
    date = day.midnight.date()
    due = [f"nightly {date}"]
    if day.is_new_month:
        due.append(f"monthly {date.replace(day=1)}")
    executed = {run.rpartition(" ")[0] for run in runs}
    problems = [f"a task ran twice: {run}" for run, count in Counter(runs).items() if count > 1]
    if day.event is SiteEvent.QUIET:
        return problems + [f"a paused task ran: {run}" for run in due if run in executed]
    return problems + [f"a task was missed: {run}" for run in due if run not in executed]


def check_retention(day: Day, upload_times: Mapping[str, float]) -> list[str]:
    """Check that the expired snapshots and change segments have left the bucket."""
    if day.event is SiteEvent.BUCKET_OUTAGE or is_retention_waiting(day):
        return []
    return check_expiry(day, upload_times)


def check_expiry(day: Day, upload_times: Mapping[str, float]) -> list[str]:
    """Check that no object in the bucket has expired, whatever the day's event is."""
    # The window starts at a snapshot, and a weekend without one moves that back.
    limits_days = {".tar.gz": RETENTION_DAYS + 1, ".piece": WINDOW_DAYS + 4}
    return [
        f"retention has kept {key} for more than {days} days"
        for key, stored_s in upload_times.items()
        for suffix, days in limits_days.items()
        if key.endswith(suffix) and day.backup_s - stored_s > days * DAY_S
    ]


def check_recovered_writes(days: Iterable[Day], recovered: Collection[object]) -> list[str]:
    """Check that the recovered cluster has the number of each day with writes."""
    return [
        f"the recovered cluster lacks the write of day {day.number}"
        for day in days
        if day.event is not SiteEvent.QUIET and day.number not in recovered
    ]


def _to_unix_s(time: str) -> float:
    return datetime.fromisoformat(time).timestamp()
