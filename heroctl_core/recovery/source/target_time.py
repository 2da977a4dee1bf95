"""Parse the time of a point-in-time recovery. Pure, except that it reads the local time zone.

A relative time moves, so only the absolute time that a dry run prints repeats that run.
With a past target, the warning that a newer state exists appears only in the JSON output.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final

from ...base.clock import datetime_to_ms, parse_duration_s, rfc3339
from ...base.formatting import shell_quote
from ...errors import CommandRejected, UsageError

_SECOND_MS: Final = 1000
_FRACTION: Final = re.compile(r"[.,][0-9]")


def is_relative_time(text: str) -> bool:
    """Return whether the text has the form of a relative time, such as "10 minutes ago"."""
    return text.lower().split()[-1:] == ["ago"]


def parse_target_time(text: str, now_ms: int, zone: tzinfo | None = None) -> int:
    """Return the last millisecond since 1970 that `text` includes.

    Args:
        text: An ISO 8601 time, or a relative one such as "10 minutes ago" or "1h30m ago". A time
            in whole seconds includes all of that second, as the audit log displays it.
        now_ms: The time from which a relative time counts back.
        zone: The zone of a time that names none. The default is that of this machine.

    Raises:
        Invalid: The text is not a time, or a clock change makes it ambiguous or skips it.
    """
    if is_relative_time(text):
        return _parse_relative_time(text, now_ms)
    try:
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is None:
            moment = _attach_time_zone(moment, zone)
        time_ms = datetime_to_ms(moment.astimezone(UTC))
    except (ValueError, OverflowError) as error:
        raise _build_invalid_time_error(text) from error
    return time_ms if _FRACTION.search(text) else time_ms + _SECOND_MS - 1


def check_not_in_future(at_ms: int | None, now_ms: int) -> None:
    """Raise UsageError for a time after the present second, which would select every change."""
    if at_ms is not None and at_ms > now_ms + _SECOND_MS:
        raise UsageError(
            f"{rfc3339(at_ms)} is in the future: this machine's clock shows {rfc3339(now_ms)}",
            hint="a time without a zone is local time, so add Z for UTC; or name the change: "
            "--before REVISION instead of --at",
        )


def _parse_relative_time(text: str, now_ms: int) -> int:
    age_s = parse_duration_s(text.rstrip()[: -len("ago")])
    if age_s is None or age_s * _SECOND_MS >= now_ms:
        raise _build_invalid_time_error(text)
    return now_ms - age_s * _SECOND_MS


def _attach_time_zone(moment: datetime, zone: tzinfo | None) -> datetime:
    """Attach the UTC offset to a local time, rejecting one that is ambiguous or skipped."""
    whole = moment.replace(microsecond=0)
    as_utc_s = whole.replace(tzinfo=UTC).timestamp()
    offsets_s = (as_utc_s - whole.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
    old, new = (
        moment.replace(tzinfo=timezone(timedelta(seconds=offset_s))) for offset_s in offsets_s
    )
    if old == new:
        return old
    hint = (
        f"by the clock before the change: --at {shell_quote(old.isoformat())}; "
        f"or after it: --at {shell_quote(new.isoformat())}"
    )
    local = moment.isoformat()
    if old < new:
        raise CommandRejected(
            "invalid", f"local time {local} occurs twice, because clocks went back", hint=hint
        )
    raise CommandRejected(
        "invalid", f"local time {local} does not exist, because clocks went forward", hint=hint
    )


def _build_invalid_time_error(text: str) -> CommandRejected:
    return CommandRejected(
        "invalid",
        f"--at is {text!r:.80}; allowed: a time, as in 2027-01-01T00:00:00Z or '10 minutes ago'",
        hint="relative times count seconds, minutes, hours, days or weeks",
    )
