"""A token file that cannot be read is reported with its side, because both may use one path."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config import model
from heroctl_core.errors import FileFault
from heroctl_core.recovery.applying.online_target import StagingCluster


def test_tested_cluster_names_itself(tmp_path: Path) -> None:
    target = StagingCluster("stage", model.NamedCluster("unused", tmp_path / "token"), [])
    with pytest.raises(FileFault, match=r"whose backup is tested .*clusters\.stage\.token_file"):
        target.test_archive(tmp_path / "archive")


@pytest.mark.process
def test_staging_cluster_names_itself(tmp_path: Path) -> None:
    config = model.Config(
        model.Cluster("stage"),
        model.Node(data_dir=tmp_path / "data"),
        raft=model.Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}"),
        drill=model.Drill(may_be_wiped=True, token_file=tmp_path / "token"),
    )
    with (
        ControlPlane.open(config, bootstrap=True) as node,
        pytest.raises(FileFault, match=r"staging cluster stage .*drill\.token_file"),
    ):
        node.drill_host.admit("Bearer token")
