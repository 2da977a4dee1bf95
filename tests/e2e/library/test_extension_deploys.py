"""Changed extensions are deployed to three embedded nodes, with calls between the restarts.

tests/long/test_extension_deploys.py does the same with processes under continuous load.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core import NotApplied
from tests.harness.deployed_service import TABLES, Receipt, compute_totals, define, visit
from tests.harness.polling import wait
from tests.harness.sites.three_nodes import ThreeNodes


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ThreeNodes]:
    cluster = ThreeNodes(tmp_path)
    yield cluster
    cluster.close()


def test_added_field_and_new_version_lose_no_value_and_fail_no_call(cluster: ThreeNodes) -> None:
    releases: dict[str, str] = {}
    receipts: dict[str, list[Receipt]] = {table: [] for table in TABLES}

    def start(name: str, release: str) -> None:
        releases[name] = release
        cluster.extensions[name] = [define(release, table) for table in TABLES]
        cluster.start(name)

    def deploy(name: str, release: str) -> None:
        cluster.stop(name)
        start(name, release)
        for node in cluster.nodes.values():
            wait(lambda node=node: node.settings.put("ready", value=True))
        for each, node in sorted(cluster.nodes.items()):
            for table in TABLES:
                receipts[table].append(visit(releases[each], table, node, "ann"))

    for name in cluster.addresses:
        start(name, "original")
    cluster.wait_ready()
    first, second = cluster.followers()
    leader = cluster.leader()
    deploy(first, "added field")
    deploy(first, "original")

    cluster.stop(second)
    deploy(first, "registers v2")
    with pytest.raises(NotApplied, match=f"node {leader} has version 1"):
        visit("calls v2", "dataclass", cluster.nodes[first], "ann")
    deploy(leader, "registers v2")
    deploy(first, "calls v2")

    for table in TABLES:
        stored = define("calls v2", table).bind(cluster.nodes[leader]).get("ann")
        assert stored == compute_totals(receipts[table])
