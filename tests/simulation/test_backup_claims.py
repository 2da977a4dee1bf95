"""Every interface of a real node stops counting backups that it cannot read."""

from __future__ import annotations

import math
import re
import shutil

import pytest

from heroctl_cli.cluster.health import assess_health
from heroctl_core.backup.repair.location_check import CHECK_INTERVAL_S
from heroctl_core.backup.runs.run import record_copy
from heroctl_core.server.monitoring import render_metrics_text
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.backup_records.backup_records import Copy, CopyState
from tests.harness.simulation.site import open_site
from tests.harness.simulation.threads import let_time_pass, skip_time

pytestmark = pytest.mark.process


@pytest.fixture
def site(tmp_path):
    with open_site("claims", tmp_path) as site:
        yield site


def advance(seconds):
    skip_time(seconds)
    let_time_pass(6)


def start_cluster(site):
    machine = site.create_cluster({"far": "bucket"})
    advance(0)
    return machine


def read_metric(machine, name):
    text = render_metrics_text(machine.node, OPERATOR)
    match = re.search(rf"^heroctl_{re.escape(name)} (\S+)$", text, re.MULTILINE)
    return match and float(match[1])


def list_alerts(machine):
    return [alert.name for alert in machine.read_alerts()]


@pytest.mark.parametrize("is_continuous", [False, True])
def test_unreadable_bucket_stops_counting_and_raises_an_alert_after_an_hour(site, is_continuous):
    site.is_continuous = is_continuous
    machine = start_cluster(site)
    site.down.add("bucket")
    advance(CHECK_INTERVAL_S)
    for command in ("status", "backup status"):
        result = machine.run(command)
        assert re.search("recovery point:? +unknown", result.stdout)
        assert re.search("health:? +the backups cannot be read", result.stdout)
        assert "connection refused" in result.stderr
        point = machine.run(f"{command} -o json").json["recovery_point"]
        assert point["seconds"] is None and point["text"].startswith("unknown")
    assert bool(re.search(r"^far +unknown", result.stdout, re.MULTILINE)) is is_continuous
    assert machine.run("snapshot list -o json").json[0]["copies"]["far"] == "unverified"
    report = machine.node.backups.status()
    assert (report.recovery_point_s, report.snapshots[0].copies["far"]) == (None, "unverified")
    health = assess_health(machine.node.status().to_json())
    assert (health.severity, health.condition.words) == ("bad", "the backups cannot be read")
    assert read_metric(machine, 'backup_copies{dest="far",state="ok"}') is None
    assert read_metric(machine, 'backup_last_success_timestamp_seconds{dest="far"}') > 0
    advance(3500)
    assert list_alerts(machine) == []
    assert read_metric(machine, "recovery_point_seconds") < math.inf
    advance(100)
    assert list_alerts(machine) == ["copy_failed"]
    assert read_metric(machine, "recovery_point_seconds") == math.inf
    site.down.clear()
    advance(CHECK_INTERVAL_S)
    assert list_alerts(machine) == []
    assert "accepting writes, with setup steps left\n" in machine.run("status").stdout


def test_emptied_bucket_fails_the_doctor_and_alerts_for_an_hour_after_its_repair(site):
    machine = start_cluster(site)
    machine.require("backup doctor")
    site.storages["bucket", ""]._objects.clear()
    doctor = machine.run("backup doctor")
    assert doctor.code == 1 and "the newest snapshot cannot be read" in doctor.stdout
    advance(CHECK_INTERVAL_S)
    machine.require("backup doctor")
    advance(3500)
    [alert] = machine.read_alerts()
    assert alert.name == "copy_failed" and "disappeared from far" in alert.text
    advance(100)
    assert list_alerts(machine) == []


def test_deleted_backup_directory_of_a_node_is_created_again(site):
    machine = start_cluster(site)
    directory = machine.node.config.node.data_dir / "backups"
    shutil.rmtree(directory)
    advance(CHECK_INTERVAL_S)
    assert (directory / machine.node.backups.archives()[0].name).exists()
    for command in ("backup flush", "backup run"):
        shutil.rmtree(directory)
        machine.node.settings.put("command", command)
        machine.require(command)


def test_verification_confirms_only_the_intact_copies_that_a_restore_has_found(site):
    machine = start_cluster(site)
    backups = machine.node.backups
    for _ in range(2):
        advance(1)
        machine.require("backup run")
    _, intact, damaged, *_ = backups.archives()
    for archive in (intact, damaged):
        machine.require(f"snapshot delete {archive.name} --dest local@{machine.name} --yes")
        record_copy(backups, archive.name, "far", Copy(CopyState.UNVERIFIED, archive.created_ms))
    site.storages["bucket", ""].damage(damaged.name, bytes(damaged.size_bytes))
    assert "not verified yet" in machine.run("backup status").stdout
    assert machine.run("backup verify").code == 7
    states = {each.name: each.copies["far"] for each in backups.status().snapshots}
    assert (states[intact.name], states[damaged.name]) == ("ok", "failed")
