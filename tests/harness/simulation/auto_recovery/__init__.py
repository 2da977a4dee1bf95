"""The simulation of `cluster.recover`, which `scripts/simulate --recover` runs.

Disasters (world.py) include total and second losses, crashes during a recovery, unreadable buckets,
key changes, and copies with production's key and addresses. The rules are:

- No node forms a new cluster while a destination has backups.
- A copy never takes over while the sign of life changes.
- Every wait ends when the operator follows its hint.

Deploys (deploys.py, member_episodes.py) include clean stops, crashes while opening and closing,
suspended nodes, returning disks, rolling replacements, failing requests and a member of an earlier
release. A node that stops cleanly stores a final sign of life. The rules are:

- A clean stop loses no write, and no lock has two holders across a final sign.
- A replaced node does not block the next recovery, and an established node never gives way.
- The sign changes every 60 s. Unless the last sign is final, a successor waits for 90 s of silence.

Starts (starts.py) include long series of deploys, late writes of old disks, overlapping
replacements, and nodes that are killed or suspended after storing their claim. The rules are:

- After a final sign, a start reads a constant number of objects.
- A stored write is restored, blocks the start or raises an alert.
- A claim never lapses if an operator made it, or if its node has stored an unmarked sign.
- A restarted copy keeps the marker that identifies it as a copy.
- An ancestor stays in the lineage while it has a snapshot.

Unfinished starts (unfinished_starts.py) include kills at each step of `open`, also several in a
row, and first starts that wake or return beside their successor. A sole node marks its sign of life
until it has finished starting. The rules are:

- A kill at any step of `open` needs no operator.
- While the buckets accept signs, a node that has opened with a snapshot has removed its mark.
- After a suspended start wakes, exactly one node serves.

Waiting writes (waiting_writes.py) include kills at each step of an upload, uploads that arrive
during a successor's start, and two first starts that overlap. This rule holds in every deploy,
unless the node is of an earlier release or has `writes_wait` turned off:

- A sole node loses no acknowledged write, however it dies. "It exists already" acknowledges one.

world.py imitates Raft, the backups and the restore. Every twentieth seed also runs a disaster on
real clusters of one node, and every fifth seed deploys such a node. A run of 3,580 seeds interrupts
each step of opening and closing.

Crashes lose no unsynced data. The simulation leaves out the last uploads of several members. A node
without the rules of the handover (old_release.py) writes beside its successor, and
`--without recover-handover` takes those rules from every deployed node.
"""
