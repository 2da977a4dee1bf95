"""Helpers that open a data directory as a node does."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.raft.datadir.directory import DataDirectory

ME = {"a" * 32: ("node-1", "127.0.0.1:7101")}


def opened(path: Path, name: str = "node-1", cluster: str = "prod") -> DataDirectory:
    return DataDirectory.open(path, node_name=name, cluster_name=cluster)


def founded(path: Path) -> DataDirectory:
    folder = opened(path)
    folder.bootstrap_cluster("prod", ME)
    return folder


def reopened(folder: DataDirectory) -> DataDirectory:
    folder.close()
    return opened(folder.path)
