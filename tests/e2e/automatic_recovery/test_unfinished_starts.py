"""When a real node marks its sign of life, and when it removes the mark.

The simulation kills and suspends such nodes at every step.
"""

from __future__ import annotations

import shutil
import time

import pytest

from heroctl_cli import main
from heroctl_core.backup.continuous import stored_writes
from heroctl_core.errors import OutcomeUnknown
from heroctl_core.node.auto_recovery import handover, sign_writer
from heroctl_core.recovery.automatic import rules
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_service import close_despite_failed_upload
from tests.harness.sites.recovering_site import SIGN, open_site, refuse_uploads, wait_for_warning

ENDLESS_S = 10 * DEADLINE_S


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_site(tmp_path, monkeypatch) as site:
        # Only the events under test may end the mark, or renew the sign.
        monkeypatch.setattr(handover, "_UNREADY_MAX_S", ENDLESS_S)
        monkeypatch.setattr(sign_writer, "_POLL_S", ENDLESS_S)
        yield site


@pytest.fixture
def refused(monkeypatch):
    return refuse_uploads(monkeypatch)


def start_without_snapshot(site, refused, name):
    refused.add(".tar.gz")
    node = site.open(name, wait_s=0)
    wait(lambda: (site.bucket / SIGN).exists() and site.read_sign().is_marked)
    return node


def test_sign_names_the_restored_revision_until_the_snapshot_is_stored(site, refused):
    with site.open("old", wait_s=DEADLINE_S) as old:
        old.settings.put("greeting", "hello")
    revision = site.read_sign().final.revision
    node = start_without_snapshot(site, refused, "new")
    assert site.read_sign().starting_from == revision
    assert node.settings.get("greeting").value == "hello"
    assert site.read_sign().is_marked
    assert not node.status().is_ready
    refused.clear()
    wait(lambda: node.status().is_ready)
    assert not site.read_sign().is_marked


def test_node_without_a_snapshot_keeps_the_mark_and_acknowledges_no_write(
    site, refused, monkeypatch
):
    node = start_without_snapshot(site, refused, "first")
    wait(node._wiring.handover._may_serve)
    node._wiring.handover.wait_until_recoverable(time.monotonic())  # `open` gives up waiting.
    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown, match="not in the backup"):
        patch.setattr(stored_writes, "WRITE_TIMEOUT_S", 0.2)
        node.settings.put("greeting", "hello")
    node._wiring.sign_writer.store_if_due()
    node._wiring.sign_writer.wait(DEADLINE_S)
    assert site.read_sign().is_marked
    refused.clear()
    wait(lambda: node.settings.put("greeting", "hello"))
    wait(lambda: not site.read_sign().is_marked)


def test_killed_first_start_is_replaced_and_gives_way_when_its_disk_returns(
    site, refused, monkeypatch, caplog
):
    first = start_without_snapshot(site, refused, "first")
    left = shutil.copytree(site.bucket, site.directory / "after the kill")
    monkeypatch.setattr(first._wiring.backups, "store_last_writes", lambda *_: None)
    first.close()
    refused.clear()
    shutil.rmtree(site.bucket)
    left.rename(site.bucket)
    successor = site.open("second", wait_s=DEADLINE_S)
    assert "an earlier start has stored no snapshot" in caplog.text
    first = site.open("first", wait_s=0)
    wait_for_warning(first, "CONTESTED")
    close_despite_failed_upload(first)
    successor.settings.put("greeting", "hello")


@pytest.mark.parametrize("has_moved", [False, True])
def test_restarted_founder_gives_way_only_where_it_has_founded(site, has_moved):
    """A corrected destination has the real cluster, which the operator restores into this node."""
    first_bucket = site.directory / "mistyped" if has_moved else site.bucket
    first_bucket.mkdir(exist_ok=True)
    site.open("first", backup=first_bucket, wait_s=DEADLINE_S).close()
    shutil.rmtree(first_bucket)
    site.bucket.mkdir(exist_ok=True)
    site.open("second", wait_s=DEADLINE_S).close()
    other = site.read_sign().timeline
    node = site.open("first", wait_s=0)
    if has_moved:
        wait(lambda: site.read_sign().timeline != other)
    else:
        wait_for_warning(node, "CONTESTED")


def test_manual_restore_of_an_empty_node_is_not_marked(site, refused, monkeypatch):
    site.lose_standalone_node()
    lost = site.read_sign().timeline
    monkeypatch.setattr(rules, "SILENCE_S", ENDLESS_S)
    refused.add(".tar.gz")
    node = site.open("new", wait_s=0)
    wait_for_warning(node, "has been silent")
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(site.directory / "new"))
    restore = "snapshot restore --latest --force-bootstrap --yes --confirm-cluster heroctl"
    assert main.run(restore.split()) == 0
    assert main.run(["cluster", "resume", "--others-destroyed"]) == 0
    wait(lambda: site.read_sign().timeline != lost)
    assert not site.read_sign().is_marked
    refused.clear()


def test_node_with_peers_marks_nothing(site, refused):
    refused.add(".tar.gz")
    members = [site.open_member(f"member-{number}", number) for number in range(3)]
    wait((site.bucket / SIGN).exists)
    assert not site.read_sign().is_marked
    assert not list(site.directory.glob("member-*/founding.json"))
    refused.clear()
    for member in members:
        close_despite_failed_upload(member)
