"""Cluster-wide cron: scheduling decisions, stored run history and the task runner.

The cluster stores no code and starts nothing by itself. The processes that declare a task compete
for its lock, and the holder runs it. Each run is written to the task's record (`tasks/records.py`)
before it starts, so the next holder knows what has run. docs/how-to/coordination.md shows the API.

A scheduled run
---------------

1. A program declares the task (`services/coordination/api.py`, `task`). This validates its
   schedule and options (`tasks/declaration.py`, `build_declared_task_plan`), and joins the election
   for its lock (`locks/election.py`).
2. The holder checks for a due run about once a second (`tasks/runner.py`, `run_while_held`). If one
   may be due, it renews the lock, so that it claims nothing during an outage. It then asks a node,
   in the same process or over HTTP (`services/coordination/tasks.py`, `_claim`). A client that may
   not `read` the task cannot watch it and must poll, so manual runs and retries can start a few
   seconds late (`client/idle_tasks.py`).
3. A pure function returns the record with the due run marked as running, or as missed if it is too
   late (`tasks/scheduling.py`, `claim_next_run`). Several overdue times become one run.
4. The node proposes that record. The state machine accepts it only if the stored record and the
   lock's fencing token are unchanged, because a suspended process may not know that it has lost the
   lock (`state/tasks.py`, `put_task_as_holder`).
5. The holder calls the task's function in a new thread (`tasks/runner.py`, `_execute_run`). A
   thread cannot be killed, so after `max_s` the run fails and the holder gives up the lock.
6. The holder reports the result, and retries while the cluster is unavailable
   (`tasks/runner.py`, `_record_run_result`). `alerts/task_rules.py` reports failures.

If the holder dies instead, the next one finds a run in progress under another fencing token. It
records that run as lost, and repeats it only if `on_lost` asks for that
(`tasks/scheduling.py`, `_start_next_run`).
"""
