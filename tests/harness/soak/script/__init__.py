"""Age a script that only opens, writes and closes. `scripts/soak --script` runs this package.

The script runs every six hours. One variant keeps its disk. The other has `recover=True`, and an
empty disk each time. Each has its own MinIO, behind a proxy that gives the objects simulated times.
Time passes normally while the script or MinIO works, and skips their waits.

One run in twenty is killed with SIGKILL, equally often while it opens, writes and closes
(kills.py). `--seed` repeats these choices, but not the timing of the threads. results.py has the
limits of these requirements:

- After each clean run, the newest snapshot in the bucket is at most a day old.
- Each kind of object in the bucket levels off, and so do the files and the size of the kept disk.
  The Raft log is preallocated, so its entries do not count as growth.
- A read-only `heroctl recover` restores the writes of all clean runs. It runs after each kill's
  successor, every five days and at the end.
- No run fails, or takes more than five simulated minutes. Warnings are listed, but do not fail the
  test.

The test needs two retention periods to show that the bucket levels off. `scripts/test --long`
therefore runs 16 days with `--retention-days 8`.
"""
