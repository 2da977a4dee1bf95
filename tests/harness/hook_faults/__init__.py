"""Check `SnapshotHooks` on three real members, under overlapping saves, restores and kills.

    history.py          The events that all processes append to one file
    checker.py          The rules that the history must follow
    service.py          The data of a member, whose functions can be slow, fail or be held
    sqlite_service.py   The same faults in `SnapshotHooks.sqlite`, whose file can also be lost
    member.py           The process of a member
    cluster.py          Starting, killing and calling the members
    rounds.py           The faults, and the run of one seed

Each member has three extensions: a SQLite file, and its own functions for data on disk and in
memory. The file is in WAL mode with an odd seed, and has a rollback journal otherwise. In about
half of the rounds, the leader also saves periodically. A seed fixes the rounds, but not
the timing of the processes, so a failure prints the history as well.

The stored copy is sampled, so one that is replaced within milliseconds may go unchecked. There are
no partitions, power failures, offline restores or backup destinations.
"""
