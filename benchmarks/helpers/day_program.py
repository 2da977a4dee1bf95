"""Write 60 times in each minute of a simulated day, and then exit without closing the node.

It takes the arguments of `open`, the destination's directory and the index of each minute whose
writes are single, as JSON. The other minutes submit their writes together. It prints the number of
objects that the first hour has left. `bench_diskless` describes the method.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from benchmarks.helpers.scale import scale
from benchmarks.helpers.skipping_clock import SkippingClock

if TYPE_CHECKING:
    from heroctl_core import ControlPlane

DAY_MINUTES: Final = scale(24 * 60, small=6)
HOUR_MINUTES: Final = scale(60, small=1)
_ROWS: Final = 1000
_SPARE_S: Final = 3600  # Each step is a little late, and the day must not end in the future.


def _write_minute(cp: ControlPlane, clock: SkippingClock, minute: int, *, is_single: bool) -> None:
    rows = [
        (f"counter/{second % _ROWS}", second) for second in range(minute * 60, minute * 60 + 60)
    ]
    if is_single:
        for row in rows:
            clock.skip_to(time.monotonic() + 1)
            cp.settings.put(*row)
    else:
        clock.skip_to(time.monotonic() + 60)
        for future in [cp.submit(cp.settings.put_command(*row)) for row in rows]:
            future.result()


def _write_day(arguments: dict[str, Any], destination: str, single: Collection[int]) -> None:
    clock = SkippingClock(time.time() - DAY_MINUTES * 60 - _SPARE_S)
    clock.install()
    os.fsync = os.fdatasync = lambda _: None
    from heroctl_core import ControlPlane  # It must find the replaced clocks.

    cp = ControlPlane.open(**arguments)
    first_hour: list[Path] = []
    for minute in range(DAY_MINUTES):
        _write_minute(cp, clock, minute, is_single=minute in single)
        if minute == HOUR_MINUTES:
            first_hour = list(Path(destination).rglob("*.piece"))
    print(sum(path.exists() for path in first_hour), flush=True)
    os._exit(0)


if __name__ == "__main__":
    _write_day(*map(json.loads, sys.argv[1:]))
