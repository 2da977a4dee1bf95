"""The doctor reads the newest snapshot that was stored at each destination."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.errors import ObjectMissing, StorageError
from heroctl_core.node.doctor.stored_copies import diagnose_stored_copies
from heroctl_core.services.backup_records.backup_records import Copy, CopyState
from tests.harness.backups.backed_up import BackedUp


@pytest.fixture
def site(tmp_path):
    site = BackedUp(tmp_path)
    site.planner.run_due()
    site.store()
    return site


@pytest.mark.parametrize("copies", [{}, {"far": Copy(CopyState.PENDING, 0)}])
def test_snapshot_that_has_not_reached_a_destination_is_not_expected_there(site, copies):
    far = site.stores["far"]
    archives = [replace(site.newest, name="newer", copies=copies), site.newest]
    assert diagnose_stored_copies(archives, [far]) == []
    far.delete(site.newest.name)
    [finding] = diagnose_stored_copies(archives, [far])
    assert (finding.level, finding.subject) == ("fail", "far")
    assert site.newest.name in finding.text


@pytest.mark.parametrize(
    ("error", "action"),
    [
        (StorageError("far: no response", hint="check the network"), "check the network"),
        (StorageError("far: the object is empty"), "heroctl backup run"),
        (ObjectMissing("far: no such object", hint="check the name"), "heroctl backup run"),
    ],
)
def test_unreadable_snapshot_has_a_remedy(site, error, action):
    site.stores["far"].failures["get"] = error
    [finding] = diagnose_stored_copies([site.newest], site.stores.values())
    assert action in finding.action
