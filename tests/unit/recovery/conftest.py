"""Fixtures for a stopped node with some state and an archive of it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.backups.stopped_nodes import StoppedNode


@pytest.fixture
def node(tmp_path: Path) -> StoppedNode:
    return StoppedNode(tmp_path / "data").begin().fill()


@pytest.fixture
def archive(node: StoppedNode, tmp_path: Path) -> Path:
    return node.save(tmp_path / "snap.tar.gz")
