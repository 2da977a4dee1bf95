"""An old disk in a replacement machine rejoins a restored cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Node
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.datadir.checks import read_header
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from tests.harness.polling import wait
from tests.harness.sites.restorable_nodes import RestorableNodes
from tests.harness.sites.three_nodes import put


def read_member_id(folder: Path) -> str:
    """Return a stopped node's member id."""
    opened = DataDirectory.open_existing(folder)
    opened.close()
    return opened.member_id


def test_old_node_with_new_name_and_address_joins_as_new_member(tmp_path: Path) -> None:
    three = RestorableNodes(tmp_path)
    try:
        archive = three.begin()
        three.close()
        three.restore("n0", archive)
        three.start("n0")
        before = read_member_id(three.folder / "n1")
        old = three.config("n1")
        listen = f"127.0.0.1:{find_free_ports(1)[0]}"
        config = replace(
            old, node=Node("new", old.node.data_dir), raft=replace(old.raft, listen=listen)
        )
        three.nodes["new"] = ControlPlane.open(config, wait_s=0)
        three.start("n2")
        three.wait_for_generation(2)
        for name in three.nodes:
            status = three.wait_fencing(name, "serving")
            found = {m.name: m.address for m in status.members}
            assert found == {
                "n0": three.addresses["n0"],
                "new": listen,
                "n2": three.addresses["n2"],
            }
            assert before not in {m.member_id for m in status.members}
        put(three.nodes["new"], "after")
        assert three.jobs() == {name: ["after", "kept"] for name in three.nodes}
        (left,) = (old.node.data_dir / "quarantine").iterdir()
        header = read_header(left / "header.json")
        assert read_stored_state(left, header, include_uncommitted=True).machine.get(
            "jobs", "later"
        )
        three.stop("new")
        three.nodes["new"] = ControlPlane.open(config, wait_s=0)
        wait(lambda: three.nodes["new"].status().is_ready)
    finally:
        three.close()
