"""Deploys of one node with `recover=True` onto empty disks, and old nodes that return.

The silence is endless unless a test shortens it, so a recovery proves that it was skipped.
"""

from __future__ import annotations

import logging
import shutil
import threading
import time

import pytest

from heroctl_cli import main
from heroctl_core import Client, connect
from heroctl_core.backup.conflicts import missed_writes
from heroctl_core.backup.runs import scheduler
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.threads.pool import DaemonThreadPool
from heroctl_core.client.blocking import backup_procedures
from heroctl_core.errors import (
    HeroctlError,
    NotApplied,
    OutcomeUnknown,
    PartialCopy,
    StorageUnavailable,
)
from heroctl_core.node.auto_recovery import runner, sign_destination, sign_writer
from heroctl_core.node.restores import confirmation
from heroctl_core.recovery.applying.confirmation import ConfirmationAttempt
from heroctl_core.recovery.automatic import rules
from heroctl_core.recovery.source import stored_ends
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_service import close_despite_failed_upload
from tests.harness.sites.recovering_site import SIGN, open_site, refuse_uploads, wait_for_warning
from tests.harness.worker_nodes import stop_node

ENDLESS_S = 10 * DEADLINE_S


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_site(tmp_path, monkeypatch) as site:
        monkeypatch.setattr(rules, "SILENCE_S", ENDLESS_S)
        monkeypatch.setattr(sign_destination, "_RETRY_S", 0.05)
        yield site


@pytest.fixture
def refused(monkeypatch):
    return refuse_uploads(monkeypatch)


def deploy(site, name, **arguments):
    """Start a node on an empty disk, and wait until it is ready."""
    node = site.open(name, wait_s=0, **arguments)
    wait(lambda: node.status().is_ready)
    return node


def run_release(site, name, **arguments):
    with deploy(site, name, **arguments) as node:
        node.settings.put(name, "written")


def list_names(node):
    return {setting.name for setting in node.settings.list()}


def get_lock_pause_s(node):
    node._runtime.call(node._runtime.publish_status).result()
    return node.status().to_json()["lock_pause_s"]


def list_backups(site):
    return {*site.bucket.glob("*.tar.gz"), *site.bucket.rglob("*.piece")}


def list_log_levels(caplog, words):
    return {record.levelname for record in caplog.records if words in record.getMessage()}


def resume(node):
    assert main.run(["cluster", "resume", "--addr", node.address]) == 0


def test_deploys_lose_nothing_and_grant_locks_immediately(site, caplog):
    caplog.set_level(logging.INFO)
    run_release(site, "first")
    deploy(site, "broken").close()
    run_release(site, "rollback")
    node = deploy(site, "last")
    assert list_names(node) == {"first", "rollback"}
    assert get_lock_pause_s(node) == 0
    with node.lock("migration", wait_s=0):
        pass
    wait(lambda: caplog.text.count("and no write is lost") == 3)
    assert "later writes are lost" not in caplog.text
    assert list_log_levels(caplog, "has no state yet") == {"INFO"}
    assert list_log_levels(caplog, "is confirmed") == {"INFO"}
    assert "declared destroyed" not in caplog.text


def test_confirmed_copy_of_the_key_outlasts_deploys(site):
    run_release(site, "first")
    with deploy(site, "second") as node:
        assert node._wiring.parts.backup_health.uncopied_key is not None
        copy = shutil.copy(site.key, site.directory / "vault.key")
        assert main.run(["key", "confirm", str(copy), "--addr", node.address]) == 0
    assert deploy(site, "third")._wiring.parts.backup_health.uncopied_key is None


def test_open_returns_only_with_a_sign_and_a_snapshot(site, monkeypatch):
    monkeypatch.setattr(sign_writer, "_POLL_S", ENDLESS_S)
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    for generation in (1, 2):
        with site.open(f"node-{generation}", wait_s=DEADLINE_S):
            assert list(site.bucket.glob(f"*g{generation}*.tar.gz"))
            assert f"-g{generation}-" in site.read_sign().timeline


def test_connect_returns_only_with_a_sign_and_a_snapshot(site, request):
    run_release(site, "first")
    arguments = {"key_file": site.key, "backup": site.bucket, "recover": True}
    request.addfinalizer(lambda: stop_node(site.directory / "new"))
    with connect(data_dir=site.directory / "new", wait_s=DEADLINE_S, **arguments) as client:
        assert list(site.bucket.glob("*g2*.tar.gz"))
        assert "-g2-" in site.read_sign().timeline
        assert list_names(client) == {"first"}


@pytest.mark.long
@pytest.mark.timeout(400)
def test_cache_of_a_worker_waits_for_the_recovery(site, request, caplog):
    """docs/how-to/hosts.md relies on this, because a long `wait_s` delays starts in an outage."""
    run_release(site, "first")
    site.open("first").close()  # After a restart on the same disk, no final sign is stored.
    arguments = {"key_file": site.key, "backup": site.bucket, "recover": True}
    request.addfinalizer(lambda: stop_node(site.directory / "new"))
    with connect(data_dir=site.directory / "new", wait_s=1, **arguments) as client:
        assert f"heroctl status --addr {client.address}" in caplog.text
        settings = client.within(300).settings.follow()
        assert settings.get("first")
        wait(lambda: client.settings.put("later", True))
        wait(lambda: settings.get_value("later", False))


def test_open_warns_and_returns_if_the_sign_cannot_be_stored(site, refused, caplog):
    refused.add(".alive")
    node = site.open("node", wait_s=0)
    wait_for_warning(node, "the sign of life cannot be stored")
    wait(node._wiring.handover._may_serve)  # The warning can precede the quorum.
    assert not node.status().is_ready
    node._wiring.handover.wait_until_recoverable(time.monotonic())
    assert "could not recover it yet" in caplog.text
    assert node.status().is_ready


def test_stop_during_the_claim_keeps_the_writes_of_that_time(site, monkeypatch):
    run_release(site, "first")
    is_closing = threading.Event()
    wait_for_confirmation = confirmation.Confirmer.wait
    publish = ConfirmationAttempt.publish
    monkeypatch.setattr(
        confirmation.Confirmer, "wait", lambda own: (is_closing.set(), wait_for_confirmation(own))
    )
    monkeypatch.setattr(
        ConfirmationAttempt, "publish", lambda own: (publish(own), is_closing.wait(DEADLINE_S))
    )
    # A node whose writes wait refuses them until it is confirmed.
    with site.open("second", backup=site.describe_backup(writes_wait=False), wait_s=0) as node:
        wait(lambda: list(site.bucket.glob("claims/*.claim")))
        node.settings.put("second", "written")
    assert list_names(deploy(site, "third")) == {"first", "second"}


def test_stop_during_the_claim_withdraws_it_if_nothing_was_written(site, monkeypatch):
    run_release(site, "first")
    with monkeypatch.context() as slow:
        slow.setattr(confirmation, "CLAIM_WAIT_S", ENDLESS_S)
        slow.setattr(confirmation.Confirmer, "wait", lambda _: pytest.fail("it waits"))
        with site.open("second", wait_s=0):
            wait(lambda: list(site.bucket.glob("claims/*.claim")))
    assert not list(site.bucket.glob("claims/*.claim"))
    assert list_names(deploy(site, "third")) == {"first"}


def test_recovery_that_cannot_confirm_does_not_become_ready(site, refused):
    run_release(site, "first")
    refused.add(".claim")
    node = site.open("second", wait_s=0)
    wait_for_warning(node, "Not confirmed")
    node._wiring.handover.wait_until_recoverable(time.monotonic())
    assert not node.status().is_ready
    with pytest.raises(NotApplied, match="until its restore is confirmed"):
        node.settings.put("second", "written")


def test_restart_of_an_unconfirmed_recovery_waits_for_the_confirmation(
    site, refused, monkeypatch, caplog
):
    """Its writes would not be backed up, and its successor would report that none is lost."""
    monkeypatch.setattr(runner, "_CONFIRMATION_GRACE_S", 0.0)
    monkeypatch.setattr(confirmation, "_RETRY_S", (0.1, 0.1))
    run_release(site, "first")
    refused.add(".claim")
    for _ in range(2):
        with site.open("second", wait_s=0) as node:
            wait_for_warning(node, "Not confirmed")
            assert not node.status().is_ready
    opening = DaemonThreadPool(1, "open").submit(site.open, "second", wait_s=DEADLINE_S)
    wait(lambda: "is waiting for the confirmation" in caplog.text or opening.done())
    assert not opening.done()
    refused.clear()
    assert opening.result(DEADLINE_S).status().raft.fencing == "serving"
    assert list(site.bucket.glob("*g2*.tar.gz"))


def test_failed_listing_during_the_restore_does_not_make_the_predecessor_a_rival(site, monkeypatch):
    run_release(site, "first")
    run_release(site, "second")
    site.replace_final_sign()  # Only then does the restore list the segments a second time.
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    find_stored_ends = stored_ends.find_stored_ends
    list_objects = DirectoryStorage.list

    def list_unless_segments(storage, *arguments):
        listed = list(list_objects(storage, *arguments))
        if any(each.name.endswith(".piece") for each in listed):
            raise StorageUnavailable(f"{storage.name}: no response")
        return iter(listed)

    def find_ends_without_segments(*arguments, **options):
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryStorage, "list", list_unless_segments)
            return find_stored_ends(*arguments, **options)

    monkeypatch.setattr(stored_ends, "find_stored_ends", find_ends_without_segments)
    node = site.open("third", wait_s=0)
    wait(lambda: node.status().is_ready or "recovered twice" in str(node.status().warnings))
    assert node.status().raft.fencing == "serving"
    assert list_names(node) == {"first", "second"}


def test_only_a_process_that_started_empty_stores_a_final_sign(site):
    run_release(site, "node")
    assert site.read_sign().final is not None
    with site.open("node") as node:
        wait(lambda: get_lock_pause_s(node) == 0)
    assert site.read_sign().final is None


def test_lock_that_outlives_the_node_keeps_the_pause_over_two_deploys(site):
    node = deploy(site, "first")
    with Client(node.address, fail_fast=True) as client:
        client.lock("migration", ttl_s=120)
        node.close()
    assert site.read_sign().final.lock_pause_ms == 120_000
    with deploy(site, "second") as node:
        assert get_lock_pause_s(node) > 0
    final = site.read_sign().final
    assert not final.has_locks
    assert 0 < final.lock_pause_ms < 120_000
    assert 0 < get_lock_pause_s(deploy(site, "third")) <= final.lock_pause_ms / 1000 + 1


def test_successor_pauses_locks_only_for_the_longest_held_ttl(site):
    with deploy(site, "first") as node:
        node.lock("released", ttl_s=120).release()
        node.lock("short", ttl_s=5)
        node.lock("broken", ttl_s=60)
        node.locks.drop("broken")  # Its holder may not have noticed yet.
    assert site.read_sign().final.lock_pause_ms == 60_000
    assert 0 < get_lock_pause_s(deploy(site, "second")) <= 60


def test_hold_with_a_shortened_ttl_keeps_the_whole_pause(site):
    with deploy(site, "first") as node:
        node.locks.hold("migration", holder="job", ttl_s=120)
        node.locks.hold("migration", holder="job", ttl_s=30)
    assert site.read_sign().final.has_locks
    assert get_lock_pause_s(deploy(site, "second")) > 30


def test_overlapping_successor_waits_but_is_not_a_copy(site, monkeypatch):
    monkeypatch.setattr(sign_destination, "SIGN_INTERVAL_S", ENDLESS_S)
    old = deploy(site, "old")
    new = site.open("new", wait_s=0)
    wait_for_warning(new, "has been silent")
    old.settings.put("old", "written")
    old.close()
    decisions = []
    decide = rules.find_short_silence
    monkeypatch.setattr(
        rules, "find_short_silence", lambda each: decisions.append(each) or decide(each)
    )
    wait(lambda: sum(each.final is not None for each in decisions) > 2)
    assert not new.status().raft.cluster_id
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    assert wait(lambda: list_names(new)) == {"old"}


def test_backups_that_end_before_the_final_sign_need_an_operator(site, monkeypatch):
    run_release(site, "first")
    shutil.rmtree(site.bucket / "changes")
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    assert "--allow-older" in wait_for_warning(site.open("new", wait_s=0), "the backups end at")


def test_successor_withdraws_if_the_old_disk_returns_during_its_claim(site, monkeypatch):
    run_release(site, "old")
    has_returned = threading.Event()
    publish = ConfirmationAttempt.publish
    monkeypatch.setattr(
        ConfirmationAttempt, "publish", lambda own: (publish(own), has_returned.wait(DEADLINE_S))
    )
    new = site.open("new", wait_s=0)
    wait(lambda: list(site.bucket.glob("claims/*.claim")))
    old = site.open("old")
    wait(lambda: site.read_sign().final is None)
    assert get_lock_pause_s(old) is None
    has_returned.set()
    wait_for_warning(new, "CONTESTED: another node has started")
    wait(lambda: get_lock_pause_s(old) == 0)
    close_despite_failed_upload(new)
    new = site.open("new")
    wait_for_warning(new, "CONTESTED: another node has started")
    close_despite_failed_upload(new)
    assert not list(site.bucket.glob("claims/*.claim"))


@pytest.mark.parametrize("remedy", ["repair", "resume"])
def test_old_disk_grants_no_lock_while_its_final_sign_remains(site, refused, monkeypatch, remedy):
    monkeypatch.setattr(sign_writer, "_ALERT_AFTER_S", 0.0)
    run_release(site, "old")
    refused.add(".alive")
    node = site.open("old")
    node.settings.put("still", "writable")
    with pytest.raises(NotApplied, match="grants no locks"):
        node.lock("migration", wait_s=0)
    assert "heroctl cluster resume" in wait_for_warning(node, "final sign")
    assert "final sign" in node._wiring.sign_writer.obstacle.reason
    if remedy == "repair":
        refused.clear()
    else:
        resume(node)
    assert wait(lambda: node.lock("migration", wait_s=0))


def test_old_disk_gives_way_to_its_successor_until_it_is_resumed(site, monkeypatch):
    run_release(site, "old")
    run_release(site, "new")
    sealed = (site.bucket / SIGN).read_bytes()
    backups = list_backups(site)
    with site.open("old") as old:
        wait_for_warning(old, "CONTESTED: another node has recovered this cluster")
        with pytest.raises(NotApplied):
            old.settings.put("late", "written")
    assert (site.bucket / SIGN).read_bytes() == sealed
    assert list_backups(site) == backups
    old = site.open("old")
    wait_for_warning(old, "CONTESTED")
    resume(old)
    wait(lambda: "-g1-" in site.read_sign().timeline)
    wait(lambda: old.lock("migration", wait_s=0)).release()
    assert main.run(["backup", "run", "--accept-older", "--addr", old.address]) == 0
    old.close()
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    assert list_names(deploy(site, "next")) == {"old"}


def test_repeated_declaration_fails_on_a_node_that_gave_way(site, capsys):
    for name in ("first", "old", "new"):
        run_release(site, name)
    old = site.open("old")
    wait_for_warning(old, "CONTESTED")
    assert main.run(["cluster", "resume", "--others-destroyed", "--addr", old.address]) == 9
    assert capsys.readouterr().err.endswith("then run: heroctl cluster resume\n")
    assert old.status().raft.fencing == "contested"
    resume(old)
    old.settings.put("late", "written")


@pytest.mark.parametrize("upload", ["flush", "run", "close"])
def test_node_that_wakes_up_reads_the_sign_before_it_uploads(site, monkeypatch, upload):
    monkeypatch.setattr(sign_writer, "_POLL_S", ENDLESS_S)
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    old = deploy(site, "old", backup=site.describe_backup(every_s=3600, writes_wait=False))
    old.backups.flush()
    run_release(site, "new")
    backups = list_backups(site)
    old.settings.put("late", "written")
    with monkeypatch.context() as awake:
        awake.setattr(sign_destination, "_GAP_S", 0.0)
        awake.setattr(sign_destination, "_CHECK_VALID_S", 0.0)
        if upload == "run":
            awake.setattr(backup_procedures, "_STALL_TIMEOUT_S", 0.0)
            with pytest.raises(HeroctlError):
                old.backups.run()
        elif upload == "flush":
            old._wiring.backups.start_upload()
        if upload != "close":
            wait_for_warning(old, "CONTESTED: another node has recovered this cluster")
        with pytest.raises(PartialCopy):
            old.close()
    assert list_backups(site) == backups
    assert list_names(deploy(site, "next")) == {"new"}


def test_node_that_wakes_up_acknowledges_no_write(site, monkeypatch):
    monkeypatch.setattr(sign_writer, "_POLL_S", ENDLESS_S)
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    old = deploy(site, "old", backup=site.describe_backup(every_s=3600))
    old.backups.flush()
    run_release(site, "new")
    backups = list_backups(site)
    with monkeypatch.context() as awake:
        awake.setattr(sign_destination, "_GAP_S", 0.0)
        awake.setattr(sign_destination, "_CHECK_VALID_S", 0.0)
        with pytest.raises((NotApplied, OutcomeUnknown)):
            old.settings.put("late", "written")
        wait_for_warning(old, "CONTESTED: another node has recovered this cluster")
        close_despite_failed_upload(old)
    assert list_backups(site) == backups
    assert list_names(deploy(site, "next")) == {"new"}


def test_run_that_was_due_between_clean_stops_is_not_unknown(site):
    runs = []
    with deploy(site, "first") as node:
        node.task("invoices", every=1)(lambda: runs.append("first"))
        wait(lambda: runs)
    stopped_s = time.time()
    deploy(site, "broken").close()
    wait(lambda: time.time() > stopped_s + 1)
    node = deploy(site, "rollback")
    node.task("invoices", every=1)(lambda: runs.append("rollback"))
    wait(lambda: "rollback" in runs)
    assert "unknown" not in {run.state for run in node.tasks.get("invoices").runs}


def test_empty_directory_is_skipped_with_every_precaution(site, monkeypatch, caplog):
    monkeypatch.setattr(missed_writes, "_RETRY_S", 0.05)
    monkeypatch.setattr(scheduler, "_RETRY_S", 0.05)
    near = site.directory / "near"
    near.mkdir()
    far = {"type": "local", "name": "far", "path": str(site.bucket), "offsite": True}
    backup = {"storage": [far, {"type": "local", "name": "near", "path": str(near)}]}
    run_release(site, "old", backup=backup)
    with site.open("old", backup={"storage": backup["storage"][1:]}) as old:
        old.settings.put("newer", "written")
    unmounted = near.rename(site.directory / "unmounted")
    near.mkdir()
    new = site.open("new", backup=backup, wait_s=0)
    wait_for_warning(new, "has been silent")
    assert "destination near is empty" in caplog.text
    monkeypatch.setattr(rules, "SILENCE_S", 0.0)
    wait(lambda: new.status().is_ready)
    assert list_names(new) == {"old"}
    assert get_lock_pause_s(new) > 0
    shutil.copytree(unmounted / "changes", near / "changes", dirs_exist_ok=True)
    wait(lambda: "restore_missed_writes" in {alert.name for alert in new.alerts.list()})
