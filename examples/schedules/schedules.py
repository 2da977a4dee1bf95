"""Cron schedules that are made at run time: one setting for each, and one task that runs them."""

import logging
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any
from zoneinfo import available_timezones

from heroctl_core import ActiveRun, Cluster, Conflict, Invalid, LocalCopy, Setting, TooLarge
from heroctl_core.toolkit.schedules import Schedule, find_cron_error

PREFIX = "schedules/"
BATCH_S = 10  # A run must end within the grace period of a shutdown. The next run continues.
MAX_DUE_S = 32_503_680_000  # The year 3000. This also catches a time in milliseconds.
ZONES = available_timezones()

Work = Callable[[str, float], object]

log = logging.getLogger("schedules")


def set_schedule(cp: Cluster, name: str, cron: str, zone: str = "UTC") -> None:
    """Add or change a schedule, from any process. Raise ValueError if it is not valid."""
    value = advance({"cron": cron, "zone": zone, "due": 0})
    stored = cp.settings.get_value(PREFIX + name, None)
    with suppress(ValueError):  # The row is missing or malformed.
        if stored == {**value, "due": read_due(stored)}:
            return  # Saving it again, as at each start, must not drop a call that is due.
    cp.settings.put(PREFIX + name, value)


def serve_schedules(cp: Cluster, work: Work, every_s: int = 10) -> LocalCopy[Setting]:
    """Call `work(name, due)` for each due schedule. Return the cache, to be closed after `cp`.

    A failover can repeat one call, so use both arguments as an idempotency key.
    """
    rows = cp.settings.follow(PREFIX)
    cp.task("schedules", every=every_s)(Dispatcher(cp, rows, work).dispatch)
    return rows


def read_due(value: Any) -> float:
    """Return the due time of a schedule in Unix seconds, or raise ValueError."""
    due = value.get("due") if isinstance(value, dict) else None
    if isinstance(due, bool) or not isinstance(due, int | float) or not 0 <= due < MAX_DUE_S:
        raise ValueError("due is not a time in Unix seconds")
    return due


def advance(value: dict[str, Any]) -> dict[str, Any]:
    """Return a schedule with its next due time after now, or raise ValueError."""
    after_s = max(time.time(), read_due(value))
    cron = value.get("cron")
    zone = value.get("zone")
    if not isinstance(cron, str):
        raise ValueError("cron is not text")
    if problem := find_cron_error(cron):
        raise ValueError(f"cron {problem}")
    if not isinstance(zone, str) or zone not in ZONES:
        raise ValueError("zone is not the name of a time zone")
    due_ms = Schedule(cron, zone).find_next_due_ms(int(after_s * 1000))
    return {**value, "due": due_ms // 1000}


class Dispatcher:
    """Run the due schedules in turn, and skip each malformed row until it changes."""

    def __init__(self, cp: Cluster, rows: Mapping[str, Setting], work: Work) -> None:
        self._cp = cp
        self._rows = rows
        self._work = work
        self._skipped: set[tuple[str, int]] = set()
        self._problems: list[str] = []

    def dispatch(self, run: ActiveRun) -> None:
        """Run one batch, oldest first, and report the newly skipped rows in one line."""
        deadline_s = time.monotonic() + BATCH_S
        for due, name, revision in sorted(self._list_schedules()):
            if due > time.time() or time.monotonic() > deadline_s:
                break
            row = self._cp.settings.get(name, default=None)  # The cache may be behind.
            if row is not None and row.revision == revision:
                self._run_schedule(run, row)
        if self._problems:
            examples = "; ".join(self._problems[:20])
            log.error("skipping malformed schedules (%d): %s", len(self._problems), examples)
            self._problems.clear()

    def _list_schedules(self) -> list[tuple[float, str, int]]:
        rows = {(row.name, row.revision): row for row in self._rows.values()}
        self._skipped.intersection_update(rows)
        schedules = []
        for key in rows.keys() - self._skipped:
            try:
                schedules.append((read_due(rows[key].value), *key))
            except ValueError as error:
                self._skip(rows[key], error)
        return schedules

    def _run_schedule(self, run: ActiveRun, row: Setting) -> None:
        settings = self._cp.settings
        try:
            done: Any = settings.put_command(row.name, advance(row.value), expect=row.revision)
            run.check()
            self._call_work(row)
            with suppress(Conflict):  # It was edited or deleted, or another process took over.
                self._cp.transaction([done], under=run.lock)
        except (ValueError, Invalid, TooLarge) as error:
            self._skip(row, error)

    def _call_work(self, row: Setting) -> None:
        try:
            self._work(row.name.removeprefix(PREFIX), row.value["due"])
        except Exception:  # One failing job must not stop the others.
            log.exception("%s failed, and runs again at its next time", row.name)

    def _skip(self, row: Setting, error: Exception) -> None:
        self._skipped.add((row.name, row.revision))
        self._problems.append(f"{row.name}: {error}")
