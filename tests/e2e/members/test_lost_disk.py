"""A machine that lost its disk creates no second cluster while the other members dial it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core import ControlPlane
from heroctl_core.config.flatten import to_json_tree
from heroctl_core.config.model import Cluster, Config, Raft, Tls
from heroctl_core.config.yaml_text import dump
from heroctl_core.errors import RecoveryError
from tests.harness.sites.three_nodes import ThreeNodes


class TlsNodes(ThreeNodes):
    def config(self, name: str, **fields: object) -> Config:
        return super().config(name, tls=Tls(auto=True), **fields)


@pytest.fixture(params=[ThreeNodes, TlsNodes])
def three(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ThreeNodes]:
    """Run a cluster whose node n0 has lost its disk."""
    nodes: ThreeNodes = request.param(tmp_path)
    try:
        nodes.start()
        nodes.wait_ready()
        nodes.wipe("n0")
        yield nodes
    finally:
        nodes.close()


def test_no_way_of_creating_a_cluster_succeeds(
    three: ThreeNodes, capfd: pytest.CaptureFixture[str]
) -> None:
    address = three.addresses["n0"]
    file = three.folder / "server.yaml"
    config = three.config("n0", raft=Raft(address))
    with pytest.raises(RecoveryError, match="cluster test already exists") as caught:
        ControlPlane.open(config, bootstrap=True)
    hint = str(caught.value.hint)
    assert any(f"heroctl cluster join {three.addresses[name]};" in hint for name in three.nodes)
    file.write_text(dump(to_json_tree(config)))
    assert run(["cluster", "bootstrap", "--config", str(file)]) == RecoveryError.exit_code
    if config.tls.auto:
        new = three.folder / "new" / "server.yaml"
        init = ["init", "--cluster", "test", "--address", address, "--config", str(new)]
        for key in (["--key-file", str(three.key_file)], []):
            capfd.readouterr()
            assert run([*init, *key]) == RecoveryError.exit_code
            assert "heroctl join 127.0.0.1" in capfd.readouterr().err
        assert not new.exists()
    node = replace(config.node, data_dir=three.folder / "other")
    other = replace(config, cluster=Cluster("other"), node=node)
    with ControlPlane.open(other, bootstrap=True) as plane:
        plane.jobs.put("web", {})  # The members of a cluster with another name are no obstacle.
