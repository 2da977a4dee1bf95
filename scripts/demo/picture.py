"""The whole catalogue as a value to compare: every row of every kind, as the API shows it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core import Client, build_path

from .screen import StoryFailed, say

COLLECTIONS = {
    "jobs": ("jobs",),
    "secrets": ("secrets",),
    "policies": ("acl", "policies"),
    "tokens": ("acl", "tokens"),
    "ingress routes": ("ingress",),
    "nodes": ("nodes",),
    "metric series": ("metrics",),
}
Picture = dict[tuple[str, str], Any]  # (kind, name) → the row


def take(client: Client, *, consistency: str = "linearizable") -> Picture:
    """Every row that the node shows, secrets with their values, metric series with all samples but
    those that the cluster adds to its own every minute."""
    query = {"consistency": consistency}
    picture: Picture = {}
    for kind, parts in COLLECTIONS.items():
        for item in _items(client, build_path(*parts), query):
            if kind == "secrets":
                picture[kind, item["name"]] = client.get(
                    build_path(*parts, item["name"]), query
                ).body
            elif kind == "metric series":
                if item["series"].startswith("heroctl_"):
                    continue
                narrow = {f"label.{key}": value for key, value in item["labels"].items()}
                whole = client.get(build_path(*parts, item["series"]), query | narrow).body
                picture[kind, f"{item['series']} {item['labels']}"] = whole["items"]
            else:
                picture[kind, item["name"]] = item
    return picture


def counts(picture: Picture) -> str:
    """How many rows of each kind, as people say it."""
    found = Counter(kind for kind, _ in picture)
    history = [rows for (kind, _), rows in picture.items() if kind == "metric series"]
    samples = sum(len(series["samples"]) for rows in history for series in rows)
    parts = [f"{number} {kind}" for kind, number in found.items()]
    return f"{', '.join(parts)} with {samples:,} samples"


def differences(before: Picture, after: Picture) -> list[str]:
    """One line for each row that is missing, new or other than before."""
    lines = [f"missing: {kind} {name}" for kind, name in before.keys() - after.keys()]
    lines += [f"new: {kind} {name}" for kind, name in after.keys() - before.keys()]
    both = before.keys() & after.keys()
    lines += [f"changed: {key[0]} {key[1]}" for key in both if before[key] != after[key]]
    return sorted(lines)


def compare(cluster: LocalCluster, before: Picture, *, but: str | None = None) -> None:
    """Says of every node that it has all rows as before; StoryFailed where one has not. `but`: what
    the names of jobs begin with that do not count."""
    for node in cluster.nodes.values():
        with node.client() as client:
            client.get("/v1/jobs", {"limit": 1})  # linearizable: now its copy is up to date
            after = take(client, consistency="stale")
        if but is not None:
            after = {
                (kind, name): row
                for (kind, name), row in after.items()
                if kind != "jobs" or not name.startswith(but)
            }
        wrong = differences(before, after)
        if wrong:
            raise StoryFailed(f"{node.name} differs: {'; '.join(wrong[:20])}")
        say(f"{node.name}: all {len(after)} rows are as before")


def _items(client: Client, path: str, query: dict[str, str]) -> Iterator[dict[str, Any]]:
    """All items of a collection, page by page."""
    after: str | None = None
    while True:
        page = client.get(path, query | ({"after": after} if after else {})).body
        yield from page["items"]
        after = page["next"]
        if after is None:
            return
