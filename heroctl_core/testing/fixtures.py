"""The pytest fixtures. Only pytest imports this module."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest

from ..crypto.keys import generate_key_file
from ..node.control_plane import ControlPlane
from ..state.extensions import Extension
from .local_cluster import LocalCluster


@pytest.fixture
def heroctl_extensions() -> Sequence[Extension]:
    """Return the extensions of `control_plane` and `cluster`. Override it to register yours."""
    return ()


@pytest.fixture
def control_plane(
    tmp_path_factory: pytest.TempPathFactory, heroctl_extensions: Sequence[Extension]
) -> Iterator[ControlPlane]:
    """Yield an empty standalone node with a backup key. It opens no port."""
    directory = tmp_path_factory.mktemp("heroctl")
    key_file = directory / "backup.key"
    generate_key_file(key_file)
    with ControlPlane.open(
        data_dir=directory / "state", key_file=key_file, socket=True, extensions=heroctl_extensions
    ) as node:
        yield node


@pytest.fixture
def cluster(
    tmp_path_factory: pytest.TempPathFactory, heroctl_extensions: Sequence[Extension]
) -> Iterator[LocalCluster]:
    """Yield an empty cluster of three nodes in this process, with a leader."""
    with LocalCluster(tmp_path_factory.mktemp("heroctl"), extensions=heroctl_extensions) as nodes:
        yield nodes
