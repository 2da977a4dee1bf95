"""What grows with the writes is nothing for Python's collector: its full rounds stop the engine."""

from __future__ import annotations

import gc

from heroctl_core.state.events import WatchHistory
from heroctl_core.state.outcome import Applied
from heroctl_core.state.requests import RequestTable

WRITES = 20_000


def followed(root: object) -> int:
    """How many references a full round follows in what an object has. Dicts are not counted: Python
    3.14 follows them again, whatever is in them."""
    for _ in range(3):  # tuples are left out from the round on that finds nothing in them
        gc.collect()
    seen, waiting, count = {id(root)}, [root], 0
    while waiting:
        inside = gc.get_referents(waiting.pop())
        count += len(inside)
        for each in inside:
            if gc.is_tracked(each) and not isinstance(each, type | dict) and id(each) not in seen:
                seen.add(id(each))
                waiting.append(each)
    return count


def test_the_history_of_changes() -> None:
    history = WatchHistory()
    for revision in range(1, WRITES + 1):
        history.extend([(revision, "jobs", f"job-{revision}", b"row", False)])
    assert followed(history) < WRITES / 10


def test_the_outcomes_of_requests() -> None:
    requests = RequestTable()
    for number in range(1, WRITES + 1):
        requests.record(number.to_bytes(16), 1000, 1000, Applied(number))
    assert len(requests) == WRITES
    assert followed(requests) < WRITES / 10
