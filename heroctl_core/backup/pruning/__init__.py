"""Retention: delete the snapshots and change segments that are no longer needed.

`prune.py` gathers the facts of `facts.py`, passes them to the pure functions of `decisions.py`, and
carries out the result. `retention.py` has the rules for snapshots, and `segment_retention.py` those
for change segments. A stored snapshot is deleted in these ways only:

1. After each verified backup, `Retention.prune_due` deletes what `find_kept` does not keep, unless
   `find_veto` objects.
2. `snapshot prune` does the same, but an operator may override some vetoes and the hold after a
   restore. `snapshot delete` names one snapshot. Both are in `stored_archives.py`.
3. A node that is short of space deletes local snapshots that a destination has: `local_room.py`.
4. A rewrap (`runs/run.py`) or a repair (`repair/replacement.py`) deletes an object after it has
   stored and checked the same state under another name. A repair also withdraws its own upload.

In the first three, `find_reason_to_skip` still protects locked objects and those of other clusters.
"""
