"""What a recovery reads before it confirms itself, and when its claim may lapse."""

from __future__ import annotations

import shutil
import threading
from unittest.mock import Mock

import pytest

from heroctl_core.backup.continuous.final_upload import FinalUpload
from heroctl_core.errors import StorageUnavailable
from heroctl_core.node.restores import confirmation
from heroctl_core.recovery.applying.confirmation import ConfirmationAttempt
from heroctl_core.recovery.automatic import procedure
from heroctl_core.recovery.source import repository
from heroctl_core.recovery.source.claims import AUTOMATIC_CLAIM, build_claim_name
from heroctl_core.services.write_gate import WriteGate
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.backups.repairing_node import fail_with
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_service import close_despite_failed_upload
from tests.harness.sites.recovering_site import open_site, wait_for_warning

OUTAGE = StorageUnavailable("backup: no response")


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    directory = tmp_path_factory.mktemp("stopped")
    with pytest.MonkeyPatch.context() as patch, open_site(directory, patch) as site:
        site.store_greeting(site.open("old", wait_s=DEADLINE_S))
    return site


@pytest.fixture
def site(stopped, tmp_path, monkeypatch):
    """Yield a site whose only node has stopped cleanly."""
    with open_site(tmp_path, monkeypatch) as site:
        site.key = stopped.key
        shutil.copytree(stopped.bucket, site.bucket, dirs_exist_ok=True)
        yield site


def read_claims(site):
    return [path.read_bytes() for path in site.bucket.glob("claims/*.claim")]


def test_claim_does_not_lapse_if_the_node_restarts_without_recover(site, monkeypatch):
    """Such a node stores no sign of life, so a successor would take it for dead."""
    listen = site.addresses[0]
    site.replace_final_sign(voters=(listen,))
    with monkeypatch.context() as patch:
        patch.setattr(ConfirmationAttempt, "check", fail_with(OUTAGE))
        node = site.open("new", listen=listen, wait_s=0)
        wait_for_warning(node, "Not confirmed")
        close_despite_failed_upload(node)
    site.open("new", listen=listen, recover=False)
    assert wait(lambda: read_claims(site)) == [b""]


def test_recovery_is_not_confirmed_if_a_lapsed_claimant_signs_after_all(site, monkeypatch):
    suspended = format_timeline_id(site.read_sign().timeline, 2, "a" * 16)
    (site.bucket / "claims" / build_claim_name("heroctl", suspended)).write_bytes(AUTOMATIC_CLAIM)
    publish = ConfirmationAttempt.publish

    def publish_and_wake_claimant(attempt):
        publish(attempt)
        site.replace_final_sign(timeline=suspended)

    monkeypatch.setattr(procedure, "_FETCH_DELAY_S", (0.0, 0.0))
    monkeypatch.setattr(ConfirmationAttempt, "publish", publish_and_wake_claimant)
    node = site.open("new", wait_s=0)
    wait(lambda: node.status().is_ready or "another node has" in str(node.status().warnings))
    assert node.status().raft.fencing == "unconfirmed"


def test_recovery_lists_the_backups_again_if_their_ends_were_implausible(site, monkeypatch):
    read_stored_ends = Mock(return_value=None)
    monkeypatch.setattr(repository, "read_stored_ends", read_stored_ends)
    node = site.open("new", wait_s=DEADLINE_S)
    assert read_stored_ends.called
    assert node.settings.get("greeting").value == "hello"


def test_stop_during_the_claim_waits_for_it_if_a_write_may_still_be_acknowledged(site, monkeypatch):
    has_waited = threading.Event()
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", DEADLINE_S)
    monkeypatch.setattr(confirmation.Confirmer, "wait", lambda _: has_waited.set())
    monkeypatch.setattr(WriteGate, "has_pending_writes", True)
    monkeypatch.setattr(FinalUpload, "wait", lambda *_: None)
    with site.open("new", wait_s=0):
        wait(lambda: read_claims(site))
    assert has_waited.is_set()
