"""A data folder, opened as a node opens it."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.raft.datadir.directory import DataFolder

ME = {"a" * 32: ("node-1", "127.0.0.1:7101")}


def opened(path: Path, name: str = "node-1", cluster: str = "prod") -> DataFolder:
    return DataFolder.open(path, node_name=name, cluster_name=cluster)


def founded(path: Path) -> DataFolder:
    folder = opened(path)
    folder.found("prod", ME)
    return folder


def reopened(folder: DataFolder) -> DataFolder:
    folder.close()
    return opened(folder.path)
