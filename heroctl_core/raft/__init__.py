"""The Raft consensus engine, built around pysyncobj.

`raft/runtime.py` runs the engine thread. The catalog, backups, alerts and the HTTP server use it
only through `raft/interface.py`; `node` and `recovery` also use its internals.
docs/internals/raft.md has the detailed rules, and says which of them pysyncobj implements.

    consensus/    One Raft member: elections, replication and compaction
    requests/     Writes, reads and admin requests, from their callers to the leader and back
    leases/       The leader's in-memory lock leases and queues
    health/       Slow, stalled and diverging members, and wrong clocks
    members/      The configuration, liveness and mixed versions
    network/      Connections, the handshake and the frame types
    log/, dumps/  The durable log, and the Raft snapshots that replace its start
    datadir/      The data directory, its identity and its marker files
    generations/  Bootstrapping, joining, and rival histories after a restore

Safety invariants
-----------------

1. A term has at most one leader. A node stores its vote before it sends it, and a candidate counts
   each voter once.
   - Enforced: `raft/log/entry_log.py`, `set_term`; `raft/consensus/votes.py`, `handle_vote`
   - Tested: `tests/contract/test_pysyncobj_fixed_votes.py`;
     `tests/simulation/test_protections.py`, `vote_twice`
2. A leader has every committed entry. No node votes for a log that is behind its own, or while it
   knows that its disk has lost acknowledged entries.
   - Enforced: `raft/consensus/votes.py`, `handle_request_vote`
   - Tested: `tests/harness/simulation/invariants.py`, `_check_leader`
3. A committed entry is never truncated or replaced, and a follower commits only entries that it has
   matched with the leader's log. A node stops if its leader contradicts a committed entry.
   - Enforced: `raft/consensus/guard.py`, `evaluate_append_entries`
   - Tested: `tests/unit/raft/consensus/test_guard.py`,
     `test_follower_never_loses_committed_entries`
4. An acknowledged write is durable on a majority of voters. A follower responds, and the leader
   counts its own copy, only after a sync. The log drops entries only for a verified snapshot.
   - Enforced: `raft/consensus/node.py`, `run_iteration`; `raft/snapshots/writer.py`, `write_dump`
   - Tested: `tests/unit/raft/consensus/test_replication.py`,
     `test_acknowledgement_is_sent_only_after_the_sync`;
     `tests/unit/raft/snapshots/test_writer.py`,
     `test_snapshot_that_reads_back_differently_is_discarded`
5. All nodes have the same state at the same index, and a resent write is applied at most once.
   - Enforced: `state/machine.py`, `apply`. `raft/health/divergence.py` stops a node that differs
     from a majority.
   - Tested: `tests/harness/simulation/invariants.py`, `check_applied`;
     `tests/unit/raft/requests/test_exactly_once.py`
6. A linearizable read sees every write that was acknowledged before it began, whatever the clocks.
   - Enforced: `raft/requests/reads.py`, `confirm_read_rounds`
   - Tested: `tests/simulation/test_protections.py`, `read_from_a_deposed_leader`
7. The majorities of consecutive configurations overlap. A change adds or removes one voter at most,
   and waits until the previous change and the leader's no-op are committed.
   - Enforced: `raft/consensus/leadership.py`, `_change_membership`;
     `raft/requests/admin_operations.py` for an operator's removal
   - Tested: `tests/contract/test_pysyncobj_fixed.py`,
     `test_row_1_concurrent_changes_cannot_form_two_majorities`
8. Different generations exchange no Raft messages. Once a majority of the old voters has left for a
   restored generation, the old one commits nothing.
   - Enforced: `raft/network/handshake.py`, `classify_peer`;
     `raft/generations/actions.py`, `leave_generation`
   - Tested: `tests/harness/simulation/generation_checks.py`

The simulations run the checks in tests/harness under random faults. They also remove safeguards one
at a time, and must then fail (`tests/harness/simulation/weakened.py`).

A write
-------

1. The caller's thread queues the command (`raft/requests/proposals.py`, `submit`).
   A follower forwards it to the leader (`raft/consensus/elections.py`, `run_follower_iteration`).
2. The leader puts the queued commands into one entry
   (`raft/consensus/leadership.py`, `batch_proposals`), sends it
   (`raft/consensus/replication.py`), and syncs its own log (`raft/log/entry_log.py`, `sync`).
3. Each follower validates the frame (`raft/consensus/inbound.py`), compares the logs
   (`raft/consensus/guard.py`), appends the entry, syncs and responds.
4. pysyncobj commits the entry once a majority has it, and each node applies it
   (`raft/consensus/core_callbacks.py`, `apply_committed_entries`).
5. The caller's own node finds the caller by request id, and delivers the outcome
   (`raft/requests/proposals.py`, `resolve`).

A linearizable read
-------------------

1. The caller queues the read (`raft/runtime.py`, `read_barrier`). A follower asks the leader.
2. The leader notes its commit index (`raft/requests/reads.py`, `start_read_round`), and sends
   a message to enough followers (`raft/consensus/broadcasts.py`).
3. The responses of a majority prove that it still leads
   (`raft/consensus/leadership.py`, `_confirm_linearizable_reads`).
4. The caller's node waits until it has applied that index
   (`raft/requests/reads.py`, `complete_applied_reads`). The caller then reads the local state.

A leader that is the only member skips steps 2 to 4.

An election
-----------

1. A starting node first checks its peers for a newer generation (`raft/generations/rules.py`).
2. A follower's timer expires, or the leader's connection closes (`raft/consensus/elections.py`).
   A stall (`raft/health/stalls.py`) or a slow link (`raft/health/partial_frames.py`)
   can extend the timer.
3. The node wins a pre-vote, and then the vote. `raft/consensus/votes.py` has every rule by which
   a vote is granted, refused or counted.
4. The winner syncs a no-op entry (`raft/consensus/core_callbacks.py`, `on_become_leader`). It
   appends writes and confirms reads only once that is committed
   (`raft/consensus/leadership.py`, `has_committed_in_term`).
5. It gives each lock's lease its full TTL (`raft/leases/manager.py`), and all nodes send it their
   pending writes and reads (`raft/consensus/node.py`, `_detect_leader_change`).

Terms
-----

- Dump: a Raft snapshot, which replaces a prefix of the log. Elsewhere in HeroCtl, "snapshot" alone
  means a backup.
- Engine thread: the thread that runs the event loop of one node.
- Generation: one Raft history. Every offline restore or forced bootstrap starts a new one.
- Lineage: the list of generations that led to the current one.
- Row N: a numbered pysyncobj defect and its workaround in docs/internals/pysyncobj.md.
"""
