"""Read clocks, and parse and format times and durations."""

from ..base.clock import SystemClock, parse_duration_s, rfc3339, to_unix_ms
from ..base.portable import read_boot_id, seconds_since_boot

__all__ = [
    "SystemClock",
    "parse_duration_s",
    "read_boot_id",
    "rfc3339",
    "seconds_since_boot",
    "to_unix_ms",
]
