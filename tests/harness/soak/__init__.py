"""Age a cluster of real processes by months in minutes. `scripts/soak` runs this package.

The servers live through the events of calendar.py. No process restarts after day 11, so that leaks
can show. checks.py judges each day, and bounds.py limits what could grow. `scripts/test --long`
runs 45 days and 400 days.

Retention waits for a month after the long stop. If the run ends in that month, the recovered
cluster knows nothing of the stop, so it must raise `retention_blocked` until the test confirms the
deletions.

Each jump of the clock looks like a pause of all machines, so alerts about clocks, missing members
and late work may fire briefly. The bucket is in memory, and disk syncs are skipped.
"""
