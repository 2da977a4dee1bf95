"""The deploys and mishaps of each day. No process restarts in the second half of a run."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from itertools import cycle
from typing import Final

from ..calendar import Day
from ..checks import WINDOW_DAYS

_MISHAP_DAY_OF_MONTH: Final = 24  # In a long run, a volume fills up before the first mishap.


class Deploy(StrEnum):
    """A restart of one member at a time, on the evening before a day."""

    WITH_DISKS = "a rolling deploy"
    WITHOUT_DISKS = "a rolling deploy without disks"


class BackupMishap(StrEnum):
    """Something that happens to a day's backup, and that the cluster must repair on that day."""

    SEGMENT_DELETED = "a deleted change segment"
    BLOCKED = "a blocked upload"
    SNAPSHOT_DELETED = "a deleted snapshot"


@dataclass(frozen=True, slots=True)
class ServiceDay(Day):
    """One day of the service. It has none of the servers' events."""

    deploy: Deploy | None
    mishap: BackupMishap | None
    has_gap: bool  # Whether a deleted segment may still be in the recovery window.


def plan_service_days(start: datetime, count: int) -> list[ServiceDay]:
    """Return the `count` days of a service that is set up at `start`."""
    deploys = {
        count // 8 + 1: Deploy.WITH_DISKS,
        count // 2 + 1: Deploy.WITH_DISKS,
        count // 4 + 1: Deploy.WITHOUT_DISKS,
    }
    mishaps = cycle(BackupMishap)
    days = []
    last_gap_day = 0
    for number in range(1, count + 1):
        midnight = start.replace(hour=0) + timedelta(days=number)
        mishap = next(mishaps) if midnight.day == _MISHAP_DAY_OF_MONTH else None
        if mishap is BackupMishap.SEGMENT_DELETED:
            last_gap_day = number + WINDOW_DAYS + 1  # The window starts at a snapshot.
        day = ServiceDay(
            number,
            midnight,
            event=None,
            previous_event=None,
            is_new_month=midnight.day == 1,
            deploy=deploys.get(number),
            mishap=mishap,
            has_gap=number <= last_gap_day,
        )
        days.append(day)
    return days
