"""Check `SnapshotHooks` on three real members, under overlapping saves, restores and kills.

    history.py   The events that all processes append to one file
    checker.py   The rules that the history must follow
    service.py   The data of a member, whose functions can be slow, fail or be held
    member.py    The process of a member
    cluster.py   Starting, killing and calling the members
    rounds.py    The faults, and the run of one seed

Each member has one extension with data on disk and one with data in memory. A seed fixes the
rounds, but not the timing of the processes, so a failure prints the history as well.

The stored copy is sampled, so one that is replaced within milliseconds may go unchecked. There are
no partitions, power failures, offline restores or backup destinations.
"""
