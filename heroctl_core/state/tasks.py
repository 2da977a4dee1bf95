"""Apply commands to the records of scheduled tasks, whose content tasks/records.py defines.

The proposer computes a record using its own clock. The state machine only checks that no other
write happened in between.
"""

from __future__ import annotations

from typing import Any

from .extensions import TASKS
from .names import TASK_LOCK_PREFIX
from .rows import LOCKS, StateRows, check_name, check_row_size_within_limit, require_bytes


def put_task(rows: StateRows, body: list[Any]) -> None:
    """Write the record of a task. The body is [name, record, expect]."""
    name, record, expect = body
    check_name("task", name)
    old = rows.get_row(TASKS, name, expect)
    row = rows.encode_row(old, {"record": require_bytes(f"record of task {name}", record)})
    check_row_size_within_limit(TASKS, name, row)
    rows.put(TASKS, name, row)


def put_task_as_holder(rows: StateRows, body: list[Any]) -> None:
    """Write a task's record for the process that holds the task's lock.

    The body is [name, record, expect, fence]. The command is rejected unless the lock's fencing
    token equals `fence`, because a suspended process may not have noticed that it lost the lock.
    """
    name, record, expect, fence = body
    check_name("task", name)
    rows.get_row(LOCKS, TASK_LOCK_PREFIX + name, fence)
    put_task(rows, [name, record, expect])
