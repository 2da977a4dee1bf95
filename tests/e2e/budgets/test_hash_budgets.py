"""Each bulk operation hashes the state a fixed number of times, in all of its processes together.

A pass hashes as many bytes as the state has. A commit that raises a budget must say why. One that
lowers a count must say which check has become unnecessary.
"""

from __future__ import annotations

import pytest

from benchmarks.helpers import sized_operations as operations
from benchmarks.helpers.sized_cluster import SizedCluster, create_cluster
from benchmarks.helpers.sized_state import SizedState
from tests.harness.injectors.hash_counter import HashCounter

STATE = SizedState.of_size("large", 8)  # This is large enough for the second thread to take part.
ROWS = 1
ARCHIVE = 0.75  # These rows compress to three quarters.
OPEN_ARCHIVE = 2 * ARCHIVE  # The file, and its members.
LOAD_ARCHIVE = OPEN_ARCHIVE + ROWS
SAVE_ARCHIVE = ARCHIVE + LOAD_ARCHIVE  # The members, and the read-back.
LOAD_DUMP = 1
SAVE_DUMP = 1 + LOAD_DUMP
BUDGETS = {
    "two backup runs": 2 * SAVE_ARCHIVE,  # The cluster's first, and a requested one.
    # The last pass checks the rows of the started node.
    "restore test": LOAD_ARCHIVE + SAVE_DUMP + LOAD_DUMP + ROWS,
    "start": LOAD_DUMP,
    # The rows are staged, and the old state is saved as a safety copy.
    "online restore": LOAD_ARCHIVE + ROWS + SAVE_ARCHIVE,
    "offline restore and start": LOAD_DUMP + LOAD_ARCHIVE + SAVE_DUMP + SAVE_ARCHIVE + LOAD_DUMP,
}
OTHER_ROWS_PASSES = 0.25  # Small writes are hashed too. Another pass would add three times this.


def test_bulk_operations_hash_exactly_their_budgets(tmp_path, monkeypatch):
    monkeypatch.setattr(SizedCluster, "wait_until_quiet", lambda _: None)  # Nothing is timed.
    counter = HashCounter(tmp_path)
    passes = {}
    with create_cluster(STATE) as cluster:
        cluster.nodes.environment = counter.environment
        operations.measure_start(cluster)
        for name, run in {
            "two backup runs": operations.measure_snapshot,
            "restore test": operations.measure_restore_test,
            "offline restore and start": operations.measure_offline_restore,
            "start": operations.measure_start,
            "online restore": operations.measure_online_restore,  # This node has not seen the file.
        }.items():
            before_bytes = counter.read_bytes()
            run(cluster)
            passes[name] = (counter.read_bytes() - before_bytes) / STATE.size_bytes
    assert passes == pytest.approx(BUDGETS, abs=OTHER_ROWS_PASSES)
