"""Each command that a collision or missed writes offer ends in a cluster that is backed up."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.backup.storage.factory import CHANGES
from heroctl_core.services.backup_records.backup_records import RunState
from heroctl_core.values.alerts import Alert
from tests.harness.polling import wait
from tests.harness.simulation.site import YES, SimulatedSite, SiteMachine, open_site

pytestmark = pytest.mark.slow

CHOICES = pytest.mark.parametrize("restores", [True, False], ids=["restore", "accept"])


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SimulatedSite]:
    with open_site("rollbacks", tmp_path) as site:
        yield site


@pytest.fixture
def machine(site: SimulatedSite) -> SiteMachine:
    machine = site.create_cluster({"far": "bucket"})
    store(machine, "old")
    return machine


def store(machine: SiteMachine, job: str, versions: int = 1) -> None:
    for version in range(versions):
        machine.node.jobs.put(job, {"version": version})
    wait(lambda: machine.run("backup flush").code == 0, every_s=2)


def has(machine: SiteMachine, job: str) -> bool:
    return machine.run(f"job get {job}").code == 0


def list_alarms(machine: SiteMachine) -> list[Alert]:
    return [alert for alert in machine.read_alerts() if alert.name != "key_not_copied"]


def wait_for_alert(machine: SiteMachine, name: str) -> Alert:
    [alert] = wait(
        lambda: [alert for alert in machine.read_alerts() if alert.name == name], every_s=2
    )
    return alert


def follow(machine: SiteMachine, alert: Alert, *, restores: bool) -> None:
    command = f"{alert.commands[0]} {YES}" if restores else alert.commands[1]
    machine.require(command.removeprefix("heroctl "))


def recover(site: SimulatedSite) -> SiteMachine:
    new = site.add_machine()
    source = f"s3://bucket --s3-role --key-file {site.kit}"
    new.require(f"recover {source} {new.address_option} --others-destroyed {YES}")
    return new


def check_backed_up(site: SimulatedSite, machine: SiteMachine, *, has_lost_write: bool) -> None:
    """Check that nothing is alarming, and that a new write survives the loss of the machine."""
    store(machine, "new")
    verified = machine.run("backup verify")
    assert verified.code == 0, verified.stdout
    machine.require("backup run")
    wait(lambda: not list_alarms(machine), every_s=2)
    machine.kill()
    successor = recover(site)
    successor.start()
    assert has(successor, "new") and has(successor, "lost") is has_lost_write
    successor.require("backup run")
    assert not list_alarms(successor)


@CHOICES
@pytest.mark.parametrize("history", ["segments", "snapshot", "online restores"])
def test_rollback_stops_backups_until_a_choice_is_made(
    site: SimulatedSite, machine: SiteMachine, history: str, *, restores: bool
) -> None:
    machine.save_image()
    store(machine, "lost", 20)
    for _ in range(2 if history == "online restores" else 0):
        machine.require(f"snapshot restore --latest --online {YES}")
        machine.require("backup run")
    if history == "snapshot":
        machine.require("backup run")
    machine.boot_image()
    alert = wait_for_alert(machine, "changes_wrong")
    machine.node.jobs.put("meanwhile", {})
    refused = machine.run("backup run")
    assert refused.code == 10 and all(command in refused.stderr for command in alert.commands)
    machine.require(f"snapshot save {site.directory}/file")
    assert machine.run(f"snapshot save --upload {site.directory}/other").code == 10
    assert [each.name for each in machine.read_alerts()] == ["changes_wrong"]
    follow(machine, alert, restores=restores)
    check_backed_up(site, machine, has_lost_write=restores)


@CHOICES
def test_rollback_is_found_after_the_revision_has_overtaken_the_stored_one(
    site: SimulatedSite, machine: SiteMachine, *, restores: bool
) -> None:
    machine.save_image()
    store(machine, "lost")
    site.down.add("bucket")
    machine.boot_image()
    for version in range(20):
        machine.node.jobs.put("meanwhile", {"version": version})
    machine.run("backup run")
    assert machine.node.backups.runs()[0].state is RunState.DONE
    site.down.clear()
    follow(machine, wait_for_alert(machine, "changes_wrong"), restores=restores)
    check_backed_up(site, machine, has_lost_write=restores)


def test_history_without_a_snapshot_of_its_own_can_be_chosen(
    site: SimulatedSite, machine: SiteMachine
) -> None:
    machine.save_image()
    store(machine, "lost", 30)
    site.down.add("bucket")
    machine.boot_image()
    machine.run("backup run")
    site.down.clear()
    restore = f"snapshot restore --latest --online {YES}"
    options = re.findall(r"--timeline \S+", machine.run(restore).stderr)
    machine.require(f"{restore} {options[0]}")
    check_backed_up(site, machine, has_lost_write=True)


@pytest.mark.parametrize("mode", ["--online", ""], ids=["online", "offline"])
def test_restore_of_an_older_state_ends_a_collision(
    site: SimulatedSite, machine: SiteMachine, mode: str
) -> None:
    machine.require(f"snapshot save {site.directory}/file")
    machine.save_image()
    store(machine, "lost", 30)
    machine.require("backup run")
    machine.boot_image()
    wait_for_alert(machine, "changes_wrong")
    if not mode:
        machine.kill()
    result = machine.require(f"snapshot restore {site.directory}/file {mode} {YES}")
    assert "has a newer state" in result.stdout + result.stderr
    if not mode:
        machine.start()
    check_backed_up(site, machine, has_lost_write=False)


@CHOICES
def test_write_that_no_plan_showed_is_reported(
    site: SimulatedSite, machine: SiteMachine, *, restores: bool
) -> None:
    objects = site.storages["bucket", CHANGES]._objects
    before = set(objects)
    store(machine, "lost")
    machine.kill()
    late = {name: objects.pop(name) for name in set(objects) - before}
    successor = recover(site)
    objects.update(late)
    successor.start()
    alert = wait_for_alert(successor, "restore_missed_writes")
    store(successor, "meanwhile")
    follow(successor, alert, restores=restores)
    check_backed_up(site, successor, has_lost_write=restores)


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_restore_without_a_listing_misses_only_what_the_disk_lacked(
    site: SimulatedSite, machine: SiteMachine, *, is_rolled_back: bool
) -> None:
    machine.require(f"snapshot save {site.directory}/file")
    store(machine, "mistake")
    machine.save_image()
    store(machine, "lost", 20)
    site.down.add("bucket")
    if is_rolled_back:
        machine.boot_image()
    machine.kill()
    machine.require(f"snapshot restore {site.directory}/file {YES}")
    site.down.clear()
    machine.start()
    if is_rolled_back:
        follow(machine, wait_for_alert(machine, "restore_missed_writes"), restores=True)
    check_backed_up(site, machine, has_lost_write=is_rolled_back)


def test_second_rollback_to_the_same_image_is_found(
    site: SimulatedSite, machine: SiteMachine
) -> None:
    machine.save_image()
    image = machine.directory.with_suffix(".image")
    copy = shutil.copytree(image, site.directory / "copy")
    store(machine, "abandoned")
    machine.boot_image()
    follow(machine, wait_for_alert(machine, "changes_wrong"), restores=False)
    store(machine, "lost")
    copy.rename(image)
    machine.boot_image()
    follow(machine, wait_for_alert(machine, "changes_wrong"), restores=True)
    check_backed_up(site, machine, has_lost_write=True)
