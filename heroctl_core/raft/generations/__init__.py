"""Handle encounters between different generations of a cluster, such as after a restore.

A restore starts a second history, while the first may still run or return later. The rules about
such rivals are in five packages, by the place where the histories meet.
docs/internals/generations.md explains and numbers those for nodes.

On the network (`raft`):

- `raft/network/handshake.py`, `classify_peer`: only equal lineages exchange Raft messages.
- `raft/generations/rules.py`, `decide_next_step`: a node joins, suspends, leaves or is contested.
- `raft/generations/markers.py`, `is_confirmed`: the old cluster can never commit again.
- `raft/generations/operator_decisions.py`: `cluster resume` and `cluster yield` end a conflict.
- `raft/generations/lock_pause.py`: the old cluster's locks expire before new ones are granted.

In a restore (`recovery`):

- `recovery/planning/preflight.py` refuses to restore beside a running quorum.
- `recovery/planning/confirmation_rules.py` decides between recoveries that meet only at the
  destinations, where `recovery/applying/confirmation.py` stores their claims.
- `recovery/automatic/rules.py` keeps an empty node from restoring while its cluster is alive.

In a running node (`node`):

- `node/restores/confirmation.py` runs that check of the destinations, and acts on its result.
- `node/restores/generation_conflicts.py` passes the operator's decisions to the engine.

Among stored backups (`backup`):

- `backup/naming/timelines.py`, `select_timeline`: which history a restore starts from.
- `backup/conflicts/__init__.py` lists what a cluster stops doing when it finds another history.

In the replicated state (`catalogue`):

- `services/backup_records/active_leader.py` delays backups until the generation is confirmed.
- `services/backup_records/collisions.py` and `services/backup_records/missed_writes.py` record
  the conflicts that `backup` has found, and say when they end.
"""
