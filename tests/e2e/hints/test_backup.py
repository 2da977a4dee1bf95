"""Follow the advice of each alert and refusal about making and keeping backups."""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.storage.mount_point import MOUNT_HINT
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.backup_records.declarations import RESTORE_TESTS
from heroctl_core.state.commands import PutSecret
from tests.harness.operators.operated_site import (
    DAY_S,
    HOUR_S,
    YES,
    OperatedSite,
    SiteMachine,
    corrupt,
    move_away,
)
from tests.harness.polling import wait

# No scenario reaches this schedule, whatever the date and time of the test run.
IN_HALF_A_YEAR = f"0 3 1 {(time.gmtime().tm_mon + 5) % 12 + 1} *"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[OperatedSite]:
    with closing(OperatedSite(tmp_path)) as created:
        yield created


@pytest.fixture
def node(site: OperatedSite) -> SiteMachine:
    return site.create_cluster()


def test_key_without_a_copy(site: OperatedSite) -> None:
    with site.create_cluster(is_key_confirmed=False).operate() as operator:
        operator.resolve_alert("key_not_copied")


def test_overdue_backup(site: OperatedSite, node: SiteMachine) -> None:
    mount = move_away(site.store)
    node.skip_time(3 * DAY_S)
    with node.operate({"mount its disk": mount}) as operator:
        operator.resolve_alert("backup_overdue")


def test_overdue_backup_because_backups_are_off(site: OperatedSite, node: SiteMachine) -> None:
    node.share_backups(enabled=False, continuous=None)
    node.skip_time(3 * DAY_S)
    with node.operate(FILE=node.write_shared_settings()) as operator:
        operator.resolve_alert("backup_overdue")


def test_failed_backup(node: SiteMachine) -> None:
    backups = node.data_dir / "backups"
    move_back = move_away(backups)
    backups.touch()
    assert node.run("backup", "run").returncode
    with node.operate(
        {"fix the reported error": lambda: (backups.unlink(), move_back())}
    ) as operator:
        operator.resolve_alert("backup_failed")


def test_failed_upload(site: OperatedSite, node: SiteMachine) -> None:
    node.share_backups(schedule=IN_HALF_A_YEAR)
    mount = move_away(site.store)
    assert node.run("backup", "run").returncode
    node.skip_time(HOUR_S)
    with node.operate({"mount its disk": mount}) as operator:
        operator.resolve_alert("copy_failed")


def test_late_changes(site: OperatedSite) -> None:
    site.constants["heroctl_core.alerts.backup_rules.LAG_LIMIT_S"] = 2
    node = site.create_cluster()
    node.share_backups(continuous={"every_s": 1})
    with node.operate({"mount its disk": move_away(site.store)}) as operator:
        node.write("late", flush=False)
        operator.resolve_alert("changes_late")


def damage_next_write(node: SiteMachine, name: str) -> None:
    node.write(name)
    corrupt(node.site.list_segments()[-1])
    node.run("backup", "verify")


def test_lost_revisions(node: SiteMachine) -> None:
    damage_next_write(node, "second")
    with node.operate(accepted_loss="acknowledge revisions_lost") as operator:
        operator.resolve_alert("revisions_lost")


def test_damage_that_self_repair_leaves(node: SiteMachine) -> None:
    """Self-repair takes only one snapshot an hour, so the second damage needs an operator."""
    damage_next_write(node, "second")
    wait(lambda: "revisions_lost" in node.must("alert", "list"), every_s=0.2)
    damage_next_write(node, "third")
    with node.operate(accepted_loss="acknowledge revisions_lost") as operator:
        operator.resolve_alert("backup_damaged")


def test_missing_snapshot_that_can_be_put_back(site: OperatedSite, node: SiteMachine) -> None:
    [oldest] = site.list_snapshots()
    node.must("backup", "run")
    put_back = [move_away(node.data_dir / "backups" / oldest.name), move_away(oldest)]
    node.must("backup", "run")
    wait(lambda: "revisions_lost" in node.must("alert", "list"), every_s=0.2)
    with node.operate({"put them back": lambda: all(each() for each in put_back)}) as operator:
        operator.follow_alert("copy_missing")
        # The backup returns before self-repair has verified the snapshot that was put back.
        wait(lambda: "revisions_lost" not in node.must("alert", "list"), every_s=0.2)
        operator.resolve_status()


def test_many_snapshots_that_are_gone_for_good(site: OperatedSite, node: SiteMachine) -> None:
    for _ in range(4):
        node.must("backup", "run")
    for path in site.list_snapshots()[:4]:
        (node.data_dir / "backups" / path.name).unlink()
        path.unlink()
    node.must("backup", "run")
    wait(lambda: "revisions_lost" in node.must("alert", "list"), every_s=0.2)
    with node.operate(situation="acknowledge", accepted_loss="acknowledge") as operator:
        operator.resolve_alert("copy_missing")


def test_retention_would_delete_most_backups(site: OperatedSite, node: SiteMachine) -> None:
    node.share_backups(retention_days=10, keep_at_least=1, continuous={"keep_days": 1})
    for _ in range(4):
        node.must("backup", "run")
    node.skip_time(DAY_S + 12 * HOUR_S)
    node.share_backups(retention_days=1, keep_at_least=1, continuous={"keep_days": 1})
    node.must("backup", "run")
    with node.operate(accepted_loss="prune") as operator:
        operator.resolve_alert("retention_blocked")


def test_overdue_restore_test(site: OperatedSite, node: SiteMachine) -> None:
    node.share_backups(
        test_restore={"enabled": True, "schedule": IN_HALF_A_YEAR, "max_age_days": 1}
    )
    node.must("backup", "test", "--run")
    node.skip_time(DAY_S + HOUR_S)
    with node.operate() as operator:
        operator.resolve_alert("restore_test_overdue")


def test_failed_restore_test(site: OperatedSite, node: SiteMachine) -> None:
    corrupt(site.list_snapshots()[-1])
    assert node.run("backup", "test", "--run").returncode
    with node.operate() as operator:
        operator.resolve_alert("restore_test_failed")


def test_run_without_the_destination(site: OperatedSite, node: SiteMachine) -> None:
    with node.operate({"mount its disk": move_away(site.store)}) as operator:
        operator.resolve_refusal("saved, but not stored", "backup", "run")


def test_flush_without_the_destination(site: OperatedSite, node: SiteMachine) -> None:
    with node.operate({"mount its disk": move_away(site.store)}) as operator:
        node.write("second", flush=False)
        operator.resolve_refusal("some changes are not stored", "backup", "flush")


def unmount(path: Path) -> Callable[[], object]:
    """Leave an empty mount point, and return the function that mounts the disk again."""
    move_back = move_away(path)
    path.mkdir()
    return lambda: (shutil.rmtree(path), move_back())


def test_empty_mount_point(site: OperatedSite, node: SiteMachine) -> None:
    with node.operate({"mount its disk": unmount(site.store)}) as operator:
        node.write("second", flush=False)
        assert node.run("snapshot", "save", "saved.tar.gz", "--upload").returncode == 10
        assert not any(site.store.iterdir())
        operator.resolve_refusal("some changes are not stored", "backup", "flush")


def test_replaced_disk(site: OperatedSite, node: SiteMachine) -> None:
    unmount(site.store)
    node.write("second", flush=False)
    assert node.run("backup", "flush").returncode == 10
    assert MOUNT_HINT in node.run("backup", "doctor").stdout
    node.must(*MOUNT_HINT.partition("run: heroctl ")[2].split())
    node.write("third")
    wait(lambda: node.run("backup", "status").returncode == 10)
    site.check_backups()


def test_run_while_backups_are_off(node: SiteMachine) -> None:
    node.share_backups(enabled=False, continuous=None)
    with node.operate(FILE=node.write_shared_settings()) as operator:
        operator.resolve_refusal("backup.enabled is false", "backup", "run")


def test_status_while_backups_are_off(node: SiteMachine) -> None:
    node.share_backups(enabled=False, continuous=None)
    assert node.run("backup", "doctor").returncode == 1
    with node.operate(FILE=node.write_shared_settings()) as operator:
        operator.resolve_refusal("automatic backups are off", "backup", "status")
        wait(lambda: node.run("backup", "status").returncode == 10)


def test_status_while_backups_are_on_hold(node: SiteMachine) -> None:
    node.must("snapshot", "restore", "--latest", "--online", "--paused", *YES)
    with node.operate() as operator:
        operator.resolve_refusal("backups are on hold", "backup", "status")
        wait(lambda: node.run("backup", "status").returncode == 10)


def test_status_after_a_failed_upload(site: OperatedSite, node: SiteMachine) -> None:
    with node.operate({"mount its disk": move_away(site.store)}) as operator:
        assert node.run("backup", "run").returncode
        operator.resolve_refusal("does not exist", "backup", "status")
        wait(lambda: node.run("backup", "status").returncode == 10)


def test_deleting_the_newest_backup(site: OperatedSite, node: SiteMachine) -> None:
    delete = ("snapshot", "delete", site.list_snapshots()[-1].name, "--yes")
    with node.operate() as operator:
        operator.resolve_refusal("is the newest verified backup", *delete)
        node.must(*delete)


def test_flush_without_continuous_backup(node: SiteMachine) -> None:
    node.share_backups(continuous=None)
    with node.operate() as operator:
        operator.resolve_refusal("continuous backup is off", "backup", "flush")
        node.share_backups()


def test_no_key(site: OperatedSite) -> None:
    node = site.add_machine()
    node.write_config()
    node.must("cluster", "bootstrap")
    node.start()
    node.write("first", flush=False)
    with node.operate(FILE=site.kit) as operator:
        operator.follow_alert("key_missing")
        node.install_key()
        node.restart()
        operator.resolve_status()


def test_overwritten_key_file(node: SiteMachine) -> None:
    node.key_file.unlink()
    node.must("key", "generate", node.key_file)
    with node.operate({"restart the node": node.restart}) as operator:
        operator.resolve_alert("key_outdated")
        node.restart()


def test_start_with_an_overwritten_key_file(node: SiteMachine) -> None:
    node.stop()
    node.key_file.unlink()
    node.must("key", "generate", node.key_file)
    with node.operate() as operator:
        operator.resolve_refusal("key", "server")


def test_undecryptable_former_version_of_a_secret(node: SiteMachine) -> None:
    node.stop()
    with ControlPlane.open(node.config_file) as plane:
        plane.secrets.put("db", b"former")
        plane.secrets._writer.write(
            PutSecret("db", Keyring.create().seal("db", b"?"), {}), OPERATOR
        )
        plane.secrets.put("db", b"current")
    node.start()
    node.must("backup", "run")
    name = re.compile(r"(\w+) version \d")
    with node.operate(accepted_loss="secret delete", NAME=name, FILE="saved.tar.gz") as operator:
        operator.follow_alert("secret_closed")
        node.must("backup", "run")  # This stands for the scheduled backup that ends the alert.
        operator.resolve_status()
        assert node.must("secret", "get", "db", "--value") == "current"


def test_record_of_a_newer_release(site: OperatedSite, node: SiteMachine) -> None:
    """An older release is imitated by a parser that rejects the record of a restore test."""
    parser = "heroctl_core.services.backup_records.backup_store.RESTORE_TESTS"
    node.must("backup", "test", "--run")
    site.constants[parser] = replace(RESTORE_TESTS, parser=int)
    node.restart()
    del site.constants[parser]
    with node.operate({"upgrade this node": node.restart}) as operator:
        operator.resolve_alert("backup_record_unreadable")
