"""Detect that a destination holds a history that this cluster does not have, and protect it.

A timeline is one cluster's history between two offline restores. The leader looks for these
situations, and replicates a record of each but the last:

- Collision (`collisions`): a stored state of the cluster's own timeline and epoch that it does not
  have, because a disk was rolled back or cloned. The alert is `changes_wrong`.
- Missed writes (`missed_writes`): writes from before a restore whose plan did not show them. The
  alert is `restore_missed_writes`.
- Conflict (`timeline_monitor`): `restore --latest` would not select this cluster, because a rival
  timeline has the same cluster id, or its own was replaced or has two histories. The alert is
  `timeline_conflict`.
- Unrelated rival (`timeline_monitor`): the same alert, but every rival has another cluster id.
- Earlier cluster (`timeline_monitor`): this cluster started empty over the backups of one that had
  stopped. The status has a warning.
- Outage (`timeline_survey`): a destination does not respond, so a conflict cannot be ruled out.

Situation       | Backups  | Deletions at     | Deletions in a   | Ends with
                |          | all destinations | node's directory |
----------------|----------|------------------|------------------|----------------------------------
Collision       | stop     | stop             | stop             | Any restore; destination removed
Missed writes   | continue | stop             | continue         | A restore of those writes
Conflict        | continue | stop             | continue         | A complete listing without it
Unrelated rival | continue | continue         | continue         | A complete listing without it
Earlier cluster | continue | continue         | continue         | Any restore, or such a listing
Outage          | continue | stop             | continue         | A response

The effects of several rows add up. `backup run --accept-older` ends all of them but an outage.
There is one record of missed writes, so a restore of another cluster replaces it.

While backups continue, so must deletions in a node's directory, or they fill the Raft log's disk.
The exception is a rival in that directory itself, which may have no other copy.

Backups are runs and uploads. `CollisionCheck.verdict` decides whether they stop.

Deletions are retention, `snapshot prune` and self-repair. `other_histories.describe_other_history`
decides from the records whether they stop. A record may be an hour late, so retention and prune
also list the backups again, in `TimelineSurveyor.check_before_deleting` and
`missed_writes.check_destination`. Self-repair does not, so an outage elsewhere does not stop it.

`snapshot save FILE` and `snapshot delete` never stop.

Two rules elsewhere keep a rival history from arising. A restored cluster does no backup work until
it is confirmed (`catalogue/records/active_leader.py`). With `recover`, a sole node uploads nothing
once a destination shows its successor (`recovery/automatic/succession.py`).
"""
