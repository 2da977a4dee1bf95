"""The deletion of `bench_etcd`: the CPU time that one prefix costs a single node of each system.

Each round writes 10,000 small settings under a new prefix, and deletes them. As many other rows
stay. The time includes the work that a node does just after its response.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from typing import Any, Final

from benchmarks.helpers import etcd
from benchmarks.helpers.client_workloads import LIMITS, Measurements
from benchmarks.helpers.cluster import read_process_cpu_s, serving
from benchmarks.helpers.scale import scale
from heroctl_core import Client, limits

_ROWS: Final = scale(10_000, small=60)
_SETTLE_S: Final = scale(0.3, small=0.01)

Rows = list[tuple[str, Any]]


def prepare_deletion(stack: ExitStack) -> Measurements:
    """Prepare the deletion of 10,000 rows by their prefix."""
    numbers = count()

    def measure(
        pid: int, fill: Callable[[Rows], None], delete: Callable[[str], int]
    ) -> dict[str, float]:
        prefix = f"équipe/preview-{next(numbers)}/"
        fill(_make_rows(prefix))
        time.sleep(_SETTLE_S)
        before_s = read_process_cpu_s(pid)
        deleted = delete(prefix)
        time.sleep(_SETTLE_S / 3)
        cpu_s = read_process_cpu_s(pid) - before_s
        if deleted != _ROWS:
            raise RuntimeError(f"{deleted} rows were deleted instead of {_ROWS}")
        return {"value": cpu_s * 1000}

    nodes = stack.enter_context(serving(1, limits=LIMITS))
    (name,) = nodes.names
    with Client(f"unix:{nodes.socket(name)}") as local:
        token = local.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
    client = stack.enter_context(Client(nodes.api(name), token=token))
    kept = _make_rows("équipe/production/")
    _fill_heroctl(client, kept)
    ours = partial(
        measure,
        nodes.process_ids()[name],
        partial(_fill_heroctl, client),
        lambda prefix: client.settings.delete_prefix(prefix).count,
    )
    if not etcd.program():
        return ours, []
    cluster = stack.enter_context(etcd.running(1))
    gateway = etcd.Connection(cluster.leader)
    fill = partial(_fill_etcd, gateway)
    fill(kept)
    (pid,) = cluster.process_ids().values()
    # The request and the response are tiny, so gRPC would save etcd next to nothing.
    return ours, [partial(measure, pid, fill, partial(_delete_from_etcd, gateway))]


def _make_rows(prefix: str) -> Rows:
    return [
        (f"{prefix}службы-{n % 50}/feature-{n}", {"title": f"Größe {n}", "limits": [n, n * 1.5]})
        for n in range(_ROWS)
    ]


def _fill_heroctl(client: Client, rows: Rows) -> None:
    step = limits.TRANSACTION_OPERATIONS
    for start in range(0, len(rows), step):
        client.transaction(
            [client.settings.put_command(*row) for row in rows[start : start + step]]
        )


def _fill_etcd(gateway: etcd.Connection, rows: Rows) -> None:
    gateway.put_all((name, json.dumps(value, ensure_ascii=False).encode()) for name, value in rows)


def _delete_from_etcd(gateway: etcd.Connection, prefix: str) -> int:
    key, end = (base64.b64encode(prefix.encode() + tail).decode() for tail in (b"", b"\xff"))
    return int(gateway.post("/v3/kv/deleterange", {"key": key, "range_end": end})["deleted"])
