"""The record of a missing move marker, while the scheduler has yet to notice the move."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.backup.inventory.destination_records import update_destination_records
from heroctl_core.backup.storage.directory import METADATA_DIR
from heroctl_core.config.destinations import parse_destination
from heroctl_core.config.model import Backup, Config
from heroctl_core.node.backups.move_markers import MoveMarkers
from heroctl_core.services.backup_records.declarations import FORMER_DESTINATIONS
from tests.harness.polling import wait


def build_config(path: Path) -> Config:
    (path / METADATA_DIR).mkdir(parents=True)
    return replace(Config(), backup=Backup(storage=(parse_destination(str(path)),)))


@pytest.mark.process
def test_marker_that_is_stored_first_leaves_no_record(tmp_path: Path) -> None:
    old, new = build_config(tmp_path / "old"), build_config(tmp_path / "new")
    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "state", key_file=tmp_path / "key") as plane:
        node = plane._node_runner._wiring
        node.periodic_tasks.close()  # The node's own markers would use its own configuration.
        records = node.catalogue.backups
        markers = MoveMarkers(node.runtime, records, node.keys, lambda: new)
        update_destination_records(node.runtime, records, old.backup.storage, "node")

        markers.mark_dropped(old)
        wait(lambda: markers._attempt and markers._attempt.done())
        assert [*tmp_path.glob("old/*.moved")]
        update_destination_records(node.runtime, records, new.backup.storage, "node")
        wait(lambda: markers.retry_if_due() or not FORMER_DESTINATIONS.read_all(records))
