"""The declared backup records have the names and bytes of release 0.7.0."""

from __future__ import annotations

import json
from typing import Any, get_type_hints, is_typeddict

import pytest

from heroctl_core.base.codec import unpack
from heroctl_core.services.access_control.authorization import LEADER
from heroctl_core.services.backup_records import declarations
from heroctl_core.services.backup_records.declarations import Record, RecordFamily
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.cluster_commands import PutBackupRecord
from heroctl_core.state.rows import BACKUPS
from tests.harness.paths import ROOT

# One record of each kind, encoded by that release. Never regenerate this file.
RELEASED = json.loads((ROOT / "tests/vectors/backup-records-0.7.0.json").read_text())


def find_declarations(name: str) -> list[Record[Any]]:
    key = name.partition("/")[2]
    declared = [each for each in vars(declarations).values() if isinstance(each, Record)]
    declared += [
        each[key] for each in vars(declarations).values() if isinstance(each, RecordFamily)
    ]
    return [record for record in declared if record.name == name]


@pytest.mark.parametrize("name", RELEASED)
def test_released_record_is_written_back_unchanged(catalogue: Catalogue, name: str) -> None:
    [record] = find_declarations(name)
    released = bytes.fromhex(RELEASED[name])
    catalogue.writer.write(PutBackupRecord(name, released), LEADER)
    value = record.read(catalogue.backups)
    if is_typeddict(record.kind) and value:
        # These fields are optional, and older releases ignore them.
        added = {
            "flush": {"progress"},
            "members": {"notified_by"},
            "origin": {"intact_epoch", "lost_until_ms"},
        }.get(name, set())
        assert value.keys() | added == get_type_hints(record.kind).keys()

    record.delete(catalogue.backups)
    assert record.read(catalogue.backups) is None
    record.write(catalogue.backups, value)
    record.change(catalogue.backups, lambda stored: stored)

    assert unpack(catalogue.view().get(BACKUPS, name))["record"] == released
    assert record.encode(record.read_state(catalogue.view())) == released
