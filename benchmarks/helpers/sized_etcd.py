"""etcd's save and restore of the same rows that `bench_sizes` gives HeroCtl."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

from benchmarks.helpers import etcd, etcd_grpc
from benchmarks.helpers.preloaded_state import job_name
from benchmarks.helpers.sized_cluster import OperationFailed, wait_until_quiet
from benchmarks.helpers.sized_state import MB, SizedState

_PREFIX: Final = "jobs/"
_TRANSACTION_ROWS: Final = 128  # etcd accepts no more.
_TRANSACTION_BYTES: Final = MB  # etcd refuses a request of more than 1.5 MiB.


@contextmanager
def run_filled_etcd(state: SizedState) -> Iterator[etcd.Etcd]:
    """Yield a single node that has one key for each row of `state`."""
    with etcd.running(1) as node:
        if etcd_grpc.is_installed():  # The gateway takes several times as long.
            with etcd_grpc.open_channel(node.leader) as channel:
                commit = channel.unary_unary(etcd_grpc.TRANSACTION_METHOD)
                for batch in _generate_batches(state):
                    commit(etcd_grpc.encode_transaction(batch))
        else:
            with closing(etcd.Connection(node.leader)) as connection:
                for batch in _generate_batches(state):
                    connection.put_all(batch)
        yield node


def _generate_batches(state: SizedState) -> Iterator[list[tuple[str, bytes]]]:
    rows = ((_PREFIX + job_name(n), state.encode_row(n)) for n in range(state.rows))
    size = min(_TRANSACTION_ROWS, _TRANSACTION_BYTES // state.row_bytes)
    while batch := list(islice(rows, size)):
        yield batch


def measure_etcd(source: etcd.Etcd, state: SizedState) -> dict[str, float]:
    """Save a snapshot, and restore it into an empty directory until a node accepts a write."""
    with tempfile.TemporaryDirectory(prefix="etcd-bench-") as directory:
        snapshot = Path(directory, "snapshot.db")
        wait_until_quiet(source.process_ids().values())
        save_s = source.save_snapshot(snapshot)
        restored = etcd.Etcd(Path(directory), 1)
        try:
            started_s = time.monotonic()
            restored.restore(snapshot)
            restored.start()
            restored.wait()
            restore_s = time.monotonic() - started_s
            _verify_rows(restored, state)
        finally:
            restored.stop()
    return {"save_s": save_s, "restore_s": restore_s}


def _verify_rows(node: etcd.Etcd, state: SizedState) -> None:
    with closing(etcd.Connection(node.leader)) as connection:
        if (count := connection.count(_PREFIX)) != state.rows:
            raise OperationFailed(f"etcd has {count} jobs instead of {state.rows}")
        for number in state.sampled_numbers:
            key = _PREFIX + job_name(number)
            if connection.get(key, is_stale=False) != state.encode_row(number):
                raise OperationFailed(f"etcd has a wrong value for {key}")
