"""Nodes that use the shared configuration."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from heroctl_cli.main import run
from heroctl_core import ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.load import load
from heroctl_core.config.model import Cluster, Config
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.sites.three_nodes import ELECTION_MS, ThreeNodes


class SharedConfigNode:
    """The server.yaml, key and data directory of a single node with `cluster.shared`."""

    def __init__(self, folder: Path, key_file: Path | None = None, cluster: str = "prod") -> None:
        folder.mkdir()
        self.folder = folder
        self.file = folder / "server.yaml"
        self.data_dir = folder / "data"
        self.key_file = key_file or folder / "backup.key"
        if key_file is None:
            generate_key_file(self.key_file)
        raft_port, api_port = find_free_ports(2)
        self.blocks: dict[str, Any] = {
            "cluster": {"name": cluster, "shared": True},
            "node": {"name": "n1", "data_dir": str(self.data_dir)},
            "raft": {"listen": f"127.0.0.1:{raft_port}", "election_timeout_ms": ELECTION_MS},
            "api": {"listen": f"127.0.0.1:{api_port}"},
            "backup": {"encryption_key_file": str(self.key_file)},
        }
        self.write()

    def write(self, **blocks: Any) -> Config:
        """Replace blocks of server.yaml, and return the resulting configuration."""
        self.blocks |= blocks
        self.file.write_text(yaml.safe_dump(self.blocks))
        return load(self.file)

    def open(self) -> ControlPlane:
        return ControlPlane.open(self.file, bootstrap=True, socket=True)

    def run(self, *arguments: object) -> int:
        """Run a command on this site's machine, and return its exit code."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("HEROCTL_CONFIG", str(self.file))
            return run([str(argument) for argument in arguments])

    def back_up_to(self, name: str, **settings: Any) -> dict[str, Any]:
        """Return shared blocks that enable backups to a new directory called `name`."""
        (self.folder / name).mkdir()
        storage = {"type": "local", "name": name, "path": str(self.folder / name)}
        return {"backup": {"enabled": True, "storage": [storage], **settings}}


def find_warnings(plane: ControlPlane) -> list[str]:
    return [text for text in plane.status().warnings if "shared configuration" in text]


class SharedNodes(ThreeNodes):
    def config(self, name: str, **fields: Any) -> Config:
        return super().config(name, cluster=Cluster("test", shared=True), **fields)
