"""A node whose state diverges from the rest of a real cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.errors import NodeFault
from heroctl_core.raft.health import divergence
from tests.harness.polling import wait
from tests.harness.sites.three_nodes import ThreeNodes, put


@pytest.fixture
def three(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ThreeNodes]:
    """Run a cluster that checks for divergence frequently."""
    monkeypatch.setattr(divergence, "CHECK_INTERVAL_S", 0.2)
    cluster = ThreeNodes(tmp_path)
    try:
        cluster.start()
        cluster.wait_ready()
        yield cluster
    finally:
        cluster.close()


def test_diverged_node_stops_and_recovers_from_its_log(
    three: ThreeNodes, caplog: pytest.LogCaptureFixture
) -> None:
    put(three.nodes["n0"], "web", replicas=3)
    wrong = three.followers()[0]
    plane = three.nodes[wrong]
    wait(lambda: plane.jobs.get("web"))
    table = plane._runtime.machine._rows.tables["jobs"]
    plane._runtime.call(lambda: table.put("web", b"another row")).result()
    other = three.nodes[three.leader()]

    def fault() -> object:
        put(other, "more")
        return plane.fault

    assert isinstance(wait(fault), NodeFault)
    assert "jobs is" in str(plane.fault) and "differs from the majority's" in str(plane.fault)
    # The node records the fault before it logs it.
    assert wait(lambda: any(record.levelname == "CRITICAL" for record in caplog.records))
    assert [node.fault for name, node in three.nodes.items() if name != wrong] == [None, None]
    three.stop(wrong)
    three.start(wrong)
    three.wait_ready()
    assert three.nodes[wrong].jobs.get("web").spec == {"replicas": 3}
