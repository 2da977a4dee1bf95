"""What the console asks a node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import cast

import pytest

from heroctl_cli.console.cluster import ClusterApi
from heroctl_core.client.http_client import TRANSFER_TIMEOUT_S, Answer, Client
from heroctl_core.errors import Overloaded


class BusyNode:
    """Says how it is, and refuses everything else for now."""

    def __init__(self) -> None:
        self.asked: list[object] = []

    def get(self, path: str, query: Mapping[str, object] | None = None) -> Answer:
        if path != "/v1/status":
            self.asked.append(query)
            raise Overloaded("too many requests")
        return Answer({"has_quorum": True, "age_s": None}, None, None, None, None)

    def write(self, *_: object, timeout_s: float) -> Answer:
        self.asked.append(timeout_s)
        return Answer({}, None, None, None, None)


def test_only_rows_have_an_older_copy() -> None:
    """What a node says of itself is not asked for again in a way that it would not understand."""
    node = BusyNode()
    cluster = ClusterApi(cast(Client, node))
    with pytest.raises(Overloaded):
        cluster.get("/v1/backup/status", node_local=True)
    with pytest.raises(Overloaded):
        cluster.get("/v1/jobs")
    assert node.asked == [None, None, {"consistency": "stale"}]


def test_a_plan_may_take_as_long_as_the_restore() -> None:
    """A large backup is not called refused because its bytes take a minute to come."""
    node = BusyNode()
    ClusterApi(cast(Client, node)).preview_restore("a")
    assert node.asked == [TRANSFER_TIMEOUT_S]
