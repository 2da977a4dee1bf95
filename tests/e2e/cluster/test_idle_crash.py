"""Stale reads after an idle cluster has crashed."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.config.model import Node
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.three_nodes import ThreeNodes, copy_folder, put

pytestmark = pytest.mark.process


def test_node_that_returns_alone_has_the_last_write(tmp_path: Path) -> None:
    cluster = ThreeNodes(tmp_path)
    crashed = tmp_path / "crashed"
    try:
        cluster.start()
        cluster.wait_ready()
        name = cluster.leader()  # A slow follower may receive an entry together with its commit.
        put(cluster.nodes[name], "web", image="old")
        put(cluster.nodes[name], "web", image="new")
        runtime = cluster.nodes[name]._runtime
        log = runtime.node.log

        def is_last_commit_stored() -> bool:
            return log.commit_index == log.last_index and not log.has_unsynced_commit

        wait(lambda: runtime.call(is_last_commit_stored).result(DEADLINE_S))
        # A copy between two iterations of the engine is what a crash leaves behind.
        runtime.call(lambda: copy_folder(tmp_path / name, crashed)).result(DEADLINE_S)
    finally:
        cluster.close()
    config = cluster.config(name, node=Node(name=name, data_dir=crashed))
    with ControlPlane.open(config, wait_s=0) as plane:
        wait(lambda: not plane._runtime.is_replaying)
        assert plane.jobs.get("web", consistency="stale").spec == {"image": "new"}
