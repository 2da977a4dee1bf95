"""Make backups, and keep them restorable. The `recovery` package reads them.

Invariants:

- The stored objects are the source of truth. The replicated records
  (`services/backup_records/declarations.py`) are an index of them, and a restore needs none.
- A snapshot is verified before it is uploaded, and confirmed before an older one is deleted.
- Retention deletes only objects with the cluster's name and id, and none at a destination while
  another history of the cluster is stored.
- A copy is reported as good only while the last check of its location has succeeded.
- What cannot be read is unknown, not missing. A destination is given up when it is silent, never
  because a listing is long, and it does not stop the other destinations.

One scheduled backup:

1. `runs/scheduler.py` finds on the leader that a run is due, and commits it. A restored cluster
   first waits to be confirmed; `services/backup_records/active_leader.py` says why.
2. `conflicts/collisions.py` refuses the run, and all uploads, if a destination has a state of this
   timeline that the cluster does not have.
3. `runs/save.py` writes and verifies the snapshot, and `runs/run.py` records it.
4. `runs/upload.py` sends it to each destination through `storage`, and confirms the copy.
5. `pruning` deletes the expired snapshots. Its docstring lists every way in which one is deleted.
6. Until the next run, `continuous` uploads change segments, and `repair` reads the stored objects.
   `inventory/coverage.py` decides what they can restore, and `health` what the status promises.

Each subpackage imports only from those before it: `naming`, `storage`, `inventory`, `conflicts`,
`runs`, `health`, `pruning`, `continuous`, `repair`. The modules in this directory come last.
"""
