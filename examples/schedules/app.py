"""Add a schedule with `app.py NAME CRON [ZONE]`, or run all of them with `app.py`."""

import sys
import time
from contextlib import ExitStack

from schedules import serve_schedules, set_schedule

from heroctl_core import Client


def send_report(name: str, due: float) -> None:
    """Stand in for the real work."""
    print(f"report {name} {due}", flush=True)


with ExitStack() as caches, Client() as cp:  # The last run ends before its cache is closed.
    if sys.argv[1:]:
        set_schedule(cp, *sys.argv[1:])
    else:
        caches.enter_context(serve_schedules(cp, send_report))
        while True:  # Your service's main loop goes here.
            time.sleep(1)
