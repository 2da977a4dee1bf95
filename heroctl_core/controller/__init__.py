"""The reconcile loop behind `control`: a work queue, and the threads that fill and drain it.

A controller passes keys to the user's `reconcile` function, which reads the current state itself.
Changes can therefore be merged, and a missed one is made up for by queueing every key. The
orchestrator is built on controllers. docs/how-to/controllers.md shows the API.

A row changes
-------------

1. A program has started the controller (`services/coordination/api.py`, `control`). With
   `elect=True`, its loop runs only while it holds a lock (`controller/controller.py`, `_lead`).
2. The thread that watches the row's prefix receives the change, and the user's function for that
   prefix maps it to keys (`controller/loop.py`, `_follow`).
3. Each key is queued once, however often it is added (`controller/queue.py`, `add`).
4. A worker takes the key and calls `reconcile` (`controller/loop.py`, `_work`). No other worker of
   this loop gets that key meanwhile. If it is added again, it is due after the call
   (`controller/queue.py`, `finish`).
5. `reconcile` may write a status (`controller/context.py`, `report`). An unchanged status is not
   written, unless it came out of a backup, so that the controller does not wake itself forever.
6. The key is queued again if `reconcile` returns a delay, or with a growing delay if it raises
   (`controller/queue.py`, `compute_backoff_s`).

A watch that ends is reopened. Every key is queued at the start, after a watch has been opened, and
every `resync_s` seconds (`controller/loop.py`, `_resync`).
"""
