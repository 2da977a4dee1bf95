"""What the rules of automatic recovery learn about the latest stored state."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_claim_storage, open_storage
from heroctl_core.config.model import Backup, Cluster, Config, Node, Storage
from heroctl_core.recovery.automatic.latest_state import fetch_latest_state
from heroctl_core.recovery.automatic.observations import LatestState
from heroctl_core.recovery.facts import REVISION_MAX
from heroctl_core.recovery.source.claims import build_claim_name
from heroctl_core.snapshot.archive import outline
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.backups.stopped_nodes import CLUSTER, KEY, T0, StoppedNode


@pytest.fixture
def far(archive: Path, tmp_path: Path) -> Storage:
    """Return a destination with one snapshot."""
    (tmp_path / "far").mkdir()
    storage = Storage("local", "far", path=tmp_path / "far")
    stored = outline(archive)
    open_storage(storage).put(build_archive_record(stored).name, archive, build_metadata(stored))
    return storage


def fetch(far: Storage, directory: Path) -> LatestState:
    empty = Node(data_dir=directory / "new")
    config = Config(cluster=Cluster(CLUSTER), node=empty, backup=Backup(storage=(far,)))
    with fetch_latest_state(config, [far.name], [KEY], directory) as (_, latest):
        return latest


def test_claim_of_a_later_generation_is_open(
    node: StoppedNode, far: Storage, tmp_path: Path
) -> None:
    timeline = format_timeline_id(node.cluster_id, 2, "a" * 16)
    open_claim_storage(far).put_bytes(build_claim_name(CLUSTER, timeline), b"")
    assert [claim.timeline for claim in fetch(far, tmp_path).claims] == [timeline]


def test_object_with_an_impossible_revision_is_a_possible_loss(
    node: StoppedNode, far: Storage, tmp_path: Path
) -> None:
    name = build_archive_name(CLUSTER, node.cluster_id, 1, REVISION_MAX, T0, "0" * 8)
    open_storage(far).put_bytes(name, b"")
    latest = fetch(far, tmp_path)
    assert latest.revision == node.view().revision
    assert latest.possible_loss
