"""Save and restore the state of a running or stopped node.

    snapshots.py              The Python API for saving and restoring snapshots
    lifecycle.py              Forced bootstrap and online restore of a running node
    offline.py                Operations on the data directory of a stopped node
    probing.py                Finding running nodes before a restore or a join
    confirmation.py           Checking that a restored cluster has no rival
    generation_conflicts.py   The operator's commands that resolve a split brain
    restore_test_host.py      Hosting the restore tests of another cluster
    engine_calls.py           Calling the Raft engine from another thread

The other modules run automatic recovery (`cluster.recover`). Start with
`recovery/automatic/__init__.py`, which defines its terms and follows a deploy through the files.

    automatic_recovery.py     The thread that recovers an empty node
    handover.py               The extra steps of opening and closing a node
    start_mark.py             For how long the sign of life says that the node is still starting
    founder_check.py          How one of two overlapping first starts gives way
    sign_writer.py            The threads that store the sign of life, a cluster's heartbeat
    sign_destination.py       Storing that sign at one destination, and noticing a successor
    signing_member.py         What those threads need from the engine and the data directory
"""
