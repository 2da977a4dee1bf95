"""Restore a cluster from the backups that the `backup` package made, and test that this works.

Invariants:

- Everything is read and authenticated before anything is changed.
- A request yields the requested state or is refused. A result that may be missing writes says so.
- No stored write is given up unless a plan or an alert has shown it.
- An offline restore can be killed at any step. The old state stays in effect until one rename.
- Of two recoveries that share a destination, at most one confirms its timeline, unless an operator
  declares the other destroyed.

One offline `heroctl snapshot restore --latest`:

1. `source/repository.py` lists the destinations. `source/selection.py` chooses a timeline and its
   newest intact snapshot, by the rules in `backup/naming/timelines.py`.
2. `source/recovery_run.py` replays the later change segments into an ordinary archive.
   `source/shortfalls.py` refuses it if something unreadable could give a newer state. If a
   whole destination is unreachable and another was read, it only reports the possible loss.
3. `applying/restore.py` gathers the `facts`. From them, `planning/plan.py` builds the plan that the
   operator sees, and `planning/preflight.py` finds the reasons to refuse it.
4. `applying/execution.py` saves a safety copy, and switches the target to the new generation.
5. Once the node runs, the old members rejoin, or `applying/confirmation.py` claims the timeline.
   The cluster then takes a snapshot.

The modules in this directory come first. Each subpackage imports only from those before it:
`source`, `planning`, `applying`, `restore_tests`, `automatic`.
"""
