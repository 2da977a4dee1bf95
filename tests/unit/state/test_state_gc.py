"""Growing structures are invisible to the garbage collector, which would pause the engine."""

from __future__ import annotations

import gc

from heroctl_core.state.events import WatchHistory
from heroctl_core.state.outcome import Applied
from heroctl_core.state.requests import RequestTable

WRITES = 20_000


def count_gc_references(root: object) -> int:
    """Count the references that a full collection follows from `root`.

    Dicts are excluded, because Python 3.14 follows them regardless of their content.
    """
    for _ in range(3):  # A collection untracks tuples whose items are untracked.
        gc.collect()
    seen = {id(root)}
    waiting = [root]
    count = 0
    while waiting:
        referents = gc.get_referents(waiting.pop())
        count += len(referents)
        for item in referents:
            if gc.is_tracked(item) and not isinstance(item, type | dict) and id(item) not in seen:
                seen.add(id(item))
                waiting.append(item)
    return count


def test_watch_history_has_few_tracked_references() -> None:
    history = WatchHistory()
    for revision in range(1, WRITES + 1):
        history.extend([(revision, "jobs", f"job-{revision}", b"row", False)])
    assert count_gc_references(history) < WRITES / 10


def test_request_table_has_few_tracked_references() -> None:
    requests = RequestTable()
    for number in range(1, WRITES + 1):
        requests.record(number.to_bytes(16), 1000, 1000, Applied(number))
    assert len(requests) == WRITES
    assert count_gc_references(requests) < WRITES / 10
