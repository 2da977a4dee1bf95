"""The audit log of a real cluster is identical on every node, across failures."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.errors import NodeFault
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.health import divergence
from heroctl_core.raft.interface import AdminOperation
from heroctl_core.services.audit import verify_chain
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.state.audit import Audit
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


def read_audit_chains(cluster: ThreeNodes) -> set[bytes]:
    """Return the distinct audit logs of the nodes, read linearizably."""
    return {plane.audit.chain() for plane in cluster.nodes.values()}


def compact_log(plane: ControlPlane) -> None:
    """Replace the node's whole log with a Raft snapshot."""
    compaction = plane._runtime.node.compaction  # type: ignore[union-attr]
    compaction._kept_entries = 0
    plane._runtime.call(compaction.begin_dump).result()
    wait(lambda: plane.status().raft.first_index > 1)


def test_audit_log_is_identical_after_transfer_install_and_restart(
    three: ThreeNodes, tmp_path: Path
) -> None:
    key = three.nodes["n0"]._keys.backup
    for number, (name, plane) in enumerate(three.nodes.items()):
        plane.jobs.put(name, {"number": number})
    assert len(read_audit_chains(three)) == 1
    three.nodes["n1"].snapshot.save(tmp_path / "snap.tar.gz")
    lagging = three.followers()[0]
    three.stop(lagging)
    for number in range(60):
        put(three.nodes[three.leader()], "web", number=number)
    leader = three.nodes[three.leader()]
    leader.acl.put_policy("none", [])
    for plane in three.nodes.values():  # Then no possible leader has entries to send.
        compact_log(plane)
    three.start(lagging)
    three.wait_ready()
    wait(lambda: leader._runtime.send_admin_request(AdminOperation.TRANSFER).result())
    put(leader, "more")
    assert len(read_audit_chains(three)) == 1
    three.stop(lagging)
    three.start(lagging)
    three.wait_ready()
    assert three.nodes[lagging].status().raft.first_index > 60
    [chain] = read_audit_chains(three)
    with open_archive(tmp_path / "snap.tar.gz", key) as archive:
        assert verify_chain(chain, archive.audit_head()) == 66
    assert {record[3] for record in Audit.from_bytes(chain).iter_newest_first()} == {"operator"}
    assert [plane.fault for plane in three.nodes.values()] == [None] * 3


def test_node_with_tampered_audit_log_stops(three: ThreeNodes) -> None:
    wrong = three.nodes[three.followers()[0]]
    put(wrong, "web")
    waiting = wrong._runtime.machine.audit.writes.pending
    changed = (*waiting[0][:3], "somebody else", *waiting[0][4:])
    wrong._runtime.call(lambda: waiting.__setitem__(0, changed)).result()

    def fault() -> object:
        put(three.nodes[three.leader()], "more")
        return wrong.fault

    assert isinstance(wait(fault), NodeFault)
    assert "audit log is" in str(wrong.fault)
