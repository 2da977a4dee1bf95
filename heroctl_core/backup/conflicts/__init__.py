"""Detect that a destination holds a history that this cluster does not have, and protect it.

A timeline is the backups of one cluster between two offline restores. Forced bootstraps and
automatic recoveries count as offline restores. A rival is another timeline that has not ended. The
epoch is a counter that every restore increments, even an online one. A node's directory is the
backup directory on that node's own disk.

The leader looks for six situations. It records the first five in the replicated state:

- Collision (`collisions`): a backup of the cluster's own timeline has writes that the cluster
  lacks, because a disk was rolled back or cloned. Backups of earlier epochs do not count. The alert
  is `changes_wrong`.
- Missed writes (`missed_writes`): a destination has writes of the old cluster that a restore did
  not see, so the operator never agreed to lose them. The alert is `restore_missed_writes`.
- Conflict (`timeline_monitor`): `restore --latest` would not select this cluster, because a rival
  timeline has the same cluster id, or because the cluster's own timeline is marked as replaced or
  has two histories. The alert is `timeline_conflict`.
- Unrelated rival (`timeline_monitor`): the same alert, but every rival has another cluster id.
- Earlier cluster (`timeline_monitor`): this cluster started empty, although the destinations hold
  the backups of a stopped cluster with the same name. The status has a warning, and the stopped
  cluster also counts as an unrelated rival.
- Outage (`timeline_survey`): a destination cannot be read, so a conflict cannot be ruled out. A
  write-only destination does not count.

Situation       | Backups  | Deletions at     | Deletions in a   | Ends with
                |          | all destinations | node's directory |
----------------|----------|------------------|------------------|----------------------------------
Collision       | stop     | stop             | stop             | Any restore; destination removed
Missed writes   | continue | stop             | continue         | A restore of those writes
Conflict        | continue | stop             | continue         | A complete listing without it
Unrelated rival | continue | continue         | continue         | A complete listing without it
Earlier cluster | continue | continue         | continue         | Any restore, or such a listing
Outage          | continue | stop             | continue         | A response

If several situations apply, an activity stops if any of them stops it. `backup run --accept-older`
ends every situation but an outage, although a rival that keeps storing backups is reported again.
Restoring another cluster's backup also ends the alert about missed writes, because the cluster
keeps only one such record, and that restore overwrites it.

While backups continue, so must deletions in a node's directory, or snapshots would fill the Raft
log's disk. But if that directory itself shows a conflict, deletions stop there, because the other
history's backups may have no other copy.

In the table, backups are snapshot runs and uploads. `CollisionCheck.verdict` decides if they stop.

Deletions are retention, `snapshot prune` and self-repair. `other_histories.describe_other_history`
decides from the records whether they stop. A record may be an hour late, so retention and prune
also list the backups again, in `TimelineSurveyor.check_before_deleting` and
`missed_writes.check_destination`. Self-repair relies on the records alone, so it continues while
another destination is down.

None of these situations stops `snapshot save FILE` or `snapshot delete`.

Two rules elsewhere keep a rival history from arising. A restored cluster does no background backup
work until it is confirmed (`services/backup_records/active_leader.py`). With `recover`, a node
without peers stops uploading when it sees that another node has replaced it
(`node/auto_recovery/sign_destination.py`).

The leader looks for a collision before each backup run and snapshot upload, after an election, and
hourly. A junk file causes no collision or missed write, because the node authenticates it. But if
the node cannot read or decrypt an object, it trusts the name. Detection has these further limits:

- A cluster whose claim was overridden does not notice while it runs unpaused, or cannot list the
  destination.
- A conflict is visible only while a backup that the real cluster stored after the copy's restore
  still exists.
- If the clock was behind the backups during `--accept-older`, a restore does not notice a later
  rollback to a revision that was given up.
"""
