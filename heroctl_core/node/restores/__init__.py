"""Save and restore the state of a running node. node/offline/ does so for a stopped one.

snapshots.py              The Python API for saving and restoring snapshots
lifecycle.py              Forced bootstrap and online restore of a running node
probing.py                Finding running nodes before a restore or a join
confirmation.py           Checking that a restored cluster has no rival
generation_conflicts.py   The operator's commands that resolve a split brain
restore_test_host.py      Hosting the restore tests of another cluster
engine_calls.py           Calling the Raft engine from another thread
"""
