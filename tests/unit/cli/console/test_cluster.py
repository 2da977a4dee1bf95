"""The requests that the console sends to a node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import cast

import pytest

from heroctl_cli.console.cluster import ClusterApi
from heroctl_cli.console.previews import request_dry_run
from heroctl_core import Answer, Client
from heroctl_core.errors import Overloaded
from heroctl_core.limits import TRANSFER_TIMEOUT_S


class BusyNode:
    """A node that serves its status and rejects all other reads as overloaded."""

    def __init__(self) -> None:
        self.asked: list[object] = []

    def get(self, path: str, query: Mapping[str, object] | None = None) -> Answer:
        if path != "/v1/status":
            self.asked.append(query)
            raise Overloaded("too many requests")
        return Answer({"has_quorum": True, "age_s": None}, None, None, None, None)

    def within(self, timeout_s: float) -> BusyNode:
        self.asked.append(timeout_s)
        return self

    def request(self, *_: object, **__: object) -> Answer:
        raise Overloaded("too many requests")


def test_only_replicated_reads_fall_back_to_stale() -> None:
    """Node-local routes do not accept the consistency parameter."""
    node = BusyNode()
    cluster = ClusterApi(cast(Client, node))
    with pytest.raises(Overloaded):
        cluster.get_backup_status()
    with pytest.raises(Overloaded):
        cluster.jobs.list()
    assert node.asked == [None, None, {"consistency": "stale"}]


def test_restore_preview_uses_the_transfer_timeout() -> None:
    """Downloading a large backup can take longer than the normal timeout."""
    node = BusyNode()
    with pytest.raises(Overloaded):
        request_dry_run(cast(Client, node), "a")
    assert node.asked == [TRANSFER_TIMEOUT_S]
