"""Capture and compare every row of the catalog, as the API returns it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core import Client, build_path

from .clients import connect
from .screen import DemoFailed, say

COLLECTIONS = {
    "jobs": ("jobs",),
    "secrets": ("secrets",),
    "policies": ("acl", "policies"),
    "tokens": ("acl", "tokens"),
    "ingress routes": ("ingress",),
    "nodes": ("nodes",),
    "metric series": ("metrics",),
}
CatalogState = dict[tuple[str, str], Any]  # (kind, name) → the row


def capture(client: Client, *, consistency: str = "linearizable") -> CatalogState:
    """Read every row from a node, including secret values and metric samples.

    The cluster's own metric series are excluded, because they grow every minute.
    """
    query = {"consistency": consistency}
    rows: CatalogState = {}
    for kind, parts in COLLECTIONS.items():
        for item in _iter_items(client, build_path(*parts), query):
            if kind == "secrets":
                rows[kind, item["name"]] = client.get(build_path(*parts, item["name"]), query).body
            elif kind == "metric series":
                if item["series"].startswith("heroctl_"):
                    continue
                label_filter = {f"label.{key}": value for key, value in item["labels"].items()}
                series = client.get(build_path(*parts, item["series"]), query | label_filter).body
                rows[kind, f"{item['series']} {item['labels']}"] = series["items"]
            else:
                rows[kind, item["name"]] = item
    return rows


def format_counts(picture: CatalogState) -> str:
    """Format the number of rows of each kind."""
    totals = Counter(kind for kind, _ in picture)
    history = [rows for (kind, _), rows in picture.items() if kind == "metric series"]
    samples = sum(len(series["samples"]) for rows in history for series in rows)
    parts = [f"{number} {kind}" for kind, number in totals.items()]
    return f"{', '.join(parts)} with {samples:,} samples"


def list_differences(before: CatalogState, after: CatalogState) -> list[str]:
    """Return one line for each row that is missing, new or changed."""
    lines = [f"missing: {kind} {name}" for kind, name in before.keys() - after.keys()]
    lines += [f"new: {kind} {name}" for kind, name in after.keys() - before.keys()]
    both = before.keys() & after.keys()
    lines += [f"changed: {key[0]} {key[1]}" for key in both if before[key] != after[key]]
    return sorted(lines)


def compare(
    cluster: LocalCluster,
    before: CatalogState,
    *,
    ignored_prefix: str | None = None,
    ignored_rows: Collection[tuple[str, str]] = (),
) -> None:
    """Check that every node has the rows of `before`, or raise DemoFailed.

    Jobs whose names start with `ignored_prefix` are not compared, nor are `ignored_rows`.
    """
    nodes = list(cluster.nodes.values())
    with ThreadPoolExecutor() as pool:
        states = list(pool.map(_capture_own_rows, nodes))
    for node, after in zip(nodes, states, strict=True):
        after = {key: row for key, row in after.items() if key not in ignored_rows}
        if ignored_prefix is not None:
            after = {
                (kind, name): row
                for (kind, name), row in after.items()
                if kind != "jobs" or not name.startswith(ignored_prefix)
            }
        wrong = list_differences(before, after)
        if wrong:
            raise DemoFailed(f"{node.name} differs: {'; '.join(wrong[:20])}")
        say(f"{node.name}: all {len(after)} rows match")


def _capture_own_rows(node: LocalNode) -> CatalogState:
    """Read every row from the node's own replica."""
    with connect(node) as client:
        client.get("/v1/jobs", {"limit": 1})  # A linearizable read makes the node catch up.
        return capture(client, consistency="stale")


def _iter_items(client: Client, path: str, query: dict[str, str]) -> Iterator[dict[str, Any]]:
    """Yield all items of a collection, page by page."""
    after: str | None = None
    while True:
        page = client.get(path, query | ({"after": after} if after else {})).body
        yield from page["items"]
        after = page["next"]
        if after is None:
            return
