"""The holder's side of distributed locks: acquisition, renewal, release and elections.

A lock has three parts. The state machine alone grants it (`state/locks.py`). The leader keeps its
renewals and waiters in memory (`raft/leases/manager.py`). This package runs in the process that
wants it, and reaches the other two through its own node (`services/coordination/locks.py`,
`Leases`) or over HTTP (`client/remote_locks.py`). docs/how-to/coordination.md shows the API.

A contended lock
----------------

1. The caller asks for the lock (`services/coordination/api.py`, `lock`), and tries once to acquire
   it (`locks/acquisition.py`, `attempt`; `locks/session.py`, `try_acquire`).
2. Another process holds it, so the caller becomes a waiter (`locks/session.py`, `enqueue`). The
   leader queues waiters in order of arrival (`raft/leases/lock_queues.py`).
3. One long poll serves all waiters of the session. It wakes the caller when its turn comes
   (`locks/session.py`, `_handle_lock_turn_response`), and the caller tries again.
4. The state machine grants the lock (`state/locks.py`, `acquire_lock`). The revision of that write
   is the fencing token.
5. One thread renews all locks of the session with one message
   (`locks/session.py`, `_run_renewals`). Renewals do not enter the Raft log.
6. The end of the `with` block releases the lock (`locks/lock.py`, `release`).

If renewals fail, the holder stops trusting the lock after 80% of its TTL, counted from when it sent
the last confirmed one (`locks/lock.py`, `is_held`). The leader frees it only after the whole TTL
(`raft/leases/manager.py`, `expire_leases`). The holder's clock keeps counting during a suspend. A
holder can still be paused just after a check, so only the fencing token protects its writes.

A leader that stalls frees a dead holder's lock later (`raft/health/listening.py`). With a stall of
2 s in every ten, a lock of 15 s is free after about 19 s.

Semaphores, leader election (`locks/election.py`) and groups (`locks/groups.py`) are built on locks.
`locks/shutdown.py` stops the work that runs under them when a node or client closes.
"""
