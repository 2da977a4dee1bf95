"""Retention: delete the snapshots and change segments that are no longer needed.

`prune.py` gathers the facts of `facts.py`, passes them to the pure functions of `decisions.py`, and
carries out the result. `retention.py` has the rules for snapshots, and `segment_retention.py` those
for change segments. Apart from a bucket's lifecycle rules, only the following deletes a snapshot:

1. After each verified backup, `Retention.prune_due` deletes what `find_kept` does not keep, unless
   `find_veto` objects. Each node prunes its own directory; the one that took the backup also prunes
   the destinations. If such a pass is due when a sole node closes, `prune_before_closing` runs it
   with the same rules. It reads a sample of the manifests, and all only if that leaves a doubt.
2. `snapshot prune` does the same, also for former object versions, but an operator may override
   some vetoes and the hold after a restore. `snapshot delete` names one snapshot. Both are in
   `backup/stored_archives.py`.
3. A node that is short of space deletes local snapshots that a destination has: `local_room.py`.
4. A rewrap (`backup/runs/run.py`) or a repair (`backup/repair/replacement.py`) deletes an object
   after it has stored the same state under another name. A repair may also withdraw its upload.
5. A restore deletes the oldest safety copies of earlier restores: `recovery/applying/execution.py`.

In the first three, `find_reason_to_skip` still protects locked objects and those of other clusters.
"""
