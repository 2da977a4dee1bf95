"""Restores of a backup whose lineage is as long as a snapshot allows."""

from __future__ import annotations

import pytest

from heroctl_cli import main
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_site import LINEAGE_MAX, open_site


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_site(tmp_path, monkeypatch) as site:
        site.fill_lineage(monkeypatch)
        yield site


def test_writes_of_the_generations_after_the_limit_are_restored(site):
    with site.open("second", wait_s=DEADLINE_S) as node:
        node.settings.put("second", "written")
    node = site.open("third", wait_s=DEADLINE_S)
    lineage = node.status().raft.lineage
    assert (len(lineage), lineage[-1].number) == (LINEAGE_MAX, LINEAGE_MAX + 2)
    assert node.settings.get("second").value == "written"


def test_manual_restore_can_store_a_snapshot(site, monkeypatch):
    disk = site.directory / "manual"
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(disk))
    command = ["recover", str(site.bucket), "--key-file", str(site.key), "--data-dir", str(disk)]
    assert main.run([*command, "--others-destroyed", "--yes", "--confirm-cluster", "heroctl"]) == 0
    node = site.open("manual", wait_s=DEADLINE_S)
    assert len(node.status().raft.lineage) == LINEAGE_MAX
    wait(lambda: list(site.bucket.glob(f"*-g{LINEAGE_MAX + 1}-*.tar.gz")))
