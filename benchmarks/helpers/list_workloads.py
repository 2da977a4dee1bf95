"""The lists of `bench_etcd`: the CPU time that one list costs a single node of each system.

The settings have long names that are not ASCII. A short list has the three rows of one prefix.
Before each long list, a row is added to it, so that no system answers from an unchanged state.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final

from benchmarks.helpers import etcd, etcd_grpc
from benchmarks.helpers.client_workloads import LIMITS, Measurements
from benchmarks.helpers.cluster import read_process_cpu_s, serving
from benchmarks.helpers.scale import scale
from heroctl_core import Client

_TOP: Final = "équipe/"
_SHORT_LISTS: Final = scale(200, small=5)
_SHORT_ROWS: Final = 3
_TRANSACTION_BYTES: Final = 100_000

Rows = list[tuple[str, Any]]
Lister = Callable[[str], object]


def prepare_short_lists(among: int, stack: ExitStack) -> Measurements:
    """Prepare lists of three rows in a table of `among` rows."""
    rows = _make_small_rows(scale(among, small=60))
    groups = Random(0).choices(range(len(rows) // _SHORT_ROWS), k=_SHORT_LISTS)
    return _prepare(stack, rows, [_name_group(group) for group in groups], _SHORT_ROWS)


def prepare_small_rows(stack: ExitStack) -> Measurements:
    """Prepare a list of 20,000 small rows."""
    rows = _make_small_rows(scale(20_000, small=60))
    return _prepare(stack, rows, [_TOP], len(rows))


def prepare_large_rows(stack: ExitStack) -> Measurements:
    """Prepare a list of 200 rows of 100 kB."""
    random = Random(0)
    rows: Rows = [
        (f"{_TOP}{n}", {f"ключ-{i}": [i, random.randbytes(8).hex(), "设置"] for i in range(2500)})
        for n in range(scale(200, small=3))
    ]
    return _prepare(stack, rows, [_TOP], len(rows))


def _name_group(group: int) -> str:
    return f"{_TOP}службы-{group % 50:02}/設定/environments/production/component-{group:06}/"


def _make_small_rows(number: int) -> Rows:
    return [
        (
            f"{_name_group(n // _SHORT_ROWS)}feature-{n}",
            {"title": f"Größe {n} 🚀", "live": n % 2 == 0, "limits": [n, n * 1.5], "owner": "ops"},
        )
        for n in range(number)
    ]


def _prepare(stack: ExitStack, rows: Rows, prefixes: list[str], expected: int) -> Measurements:
    encoded = [(name, json.dumps(value, ensure_ascii=False).encode()) for name, value in rows]
    step = min(500, max(1, _TRANSACTION_BYTES // len(encoded[0][1])))
    numbers = count()

    def measure(pid: int, put: Callable[[str], object], list_rows: Lister) -> dict[str, float]:
        put(f"{_TOP}added-{next(numbers)}")
        before_s = read_process_cpu_s(pid)
        for prefix in prefixes:
            list_rows(prefix)
        return {"value": (read_process_cpu_s(pid) - before_s) / len(prefixes) * 1000}

    nodes = stack.enter_context(serving(1, limits=LIMITS))
    (name,) = nodes.names
    with Client(f"unix:{nodes.socket(name)}") as local:
        token = local.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
    client = stack.enter_context(Client(nodes.api(name), token=token))
    settings = client.settings
    for start in range(0, len(rows), step):
        client.transaction([settings.put_command(*row) for row in rows[start : start + step]])
    assert len(settings.list(prefixes[0])) == expected
    ours = partial(
        measure, nodes.process_ids()[name], partial(settings.put, value=1), settings.list
    )
    if not etcd.program():
        return ours, []
    cluster = stack.enter_context(etcd.running(1))
    gateway = etcd.Connection(cluster.leader)
    for start in range(0, len(rows), step):
        gateway.put_all(encoded[start : start + step])
    assert gateway.count(prefixes[0]) == expected
    listers: list[Lister] = [partial(_list_through_gateway, gateway)]
    if etcd_grpc.is_installed():
        channel = stack.enter_context(etcd_grpc.open_channel(cluster.leader))
        read = channel.unary_unary(etcd_grpc.RANGE_METHOD)
        listers.append(lambda prefix: read(etcd_grpc.encode_prefix(prefix)))
    (pid,) = cluster.process_ids().values()
    return ours, [partial(measure, pid, partial(gateway.put, value=b"1"), api) for api in listers]


def _list_through_gateway(gateway: etcd.Connection, prefix: str) -> object:
    key, end = (base64.b64encode(prefix.encode() + tail).decode() for tail in (b"", b"\xff"))
    return gateway.post("/v3/kv/range", {"key": key, "range_end": end})
