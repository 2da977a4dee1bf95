"""The documented backup commands and blocks, typed as written, on three machines with systemd."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.machines.machine import Machine
from tests.harness.sites.guide_site import (
    CONFIG,
    ENCRYPTION,
    GENERATE_KEY,
    KIT,
    START,
    STOP,
    GuideSite,
    HandwrittenSite,
    InitSite,
    add_settings,
    open_site,
    wait_for_status,
    write_private,
)

RELOAD = "sudo systemctl reload heroctl-server"
SNAPSHOT = "/backups/snap-2026-04-26.tar.gz"
RESTORE_TESTS = """
backup:
  test_restore:
    enabled: true
    schedule: "0 4 1 * *"
    target: staging-cluster
"""

pytestmark = [pytest.mark.system, pytest.mark.real_clock]


@pytest.fixture(
    params=[pytest.param(InitSite, marks=pytest.mark.long), HandwrittenSite],
    ids=["init", "handwritten"],
)
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[GuideSite]:
    with open_site(request.param, tmp_path) as opened:
        put_secret(opened.nodes[0], "saved")
        yield opened


def put_secret(node: Machine, name: str) -> None:
    node.must(f"printf %s value-of-{name} | heroctl secret put {name} --from-file -")


def save_snapshot(site: GuideSite) -> bytes:
    """Return a manual snapshot, after backing up a later write that its restore must undo."""
    first = site.nodes[0]
    screen = site.type(first, "heroctl snapshot save /tmp/snap-2026-04-26.tar.gz")
    included = r"included: 0 jobs, 1 secrets, \d+ acl rules, \d+ nodes"
    assert re.search(rf"snapshot saved: [\d.]+ .B\n{included}\nduration: [\d.]+s\n", screen)
    put_secret(first, "undone")
    site.back_up()
    return first.locate("/tmp/snap-2026-04-26.tar.gz").read_bytes()


def check_survives_another_disaster(site: GuideSite, *expected_alerts: str) -> None:
    """Check that all nodes are healthy, and that the bucket alone brings back a new write."""
    site.wait_until_healthy(*expected_alerts)
    put_secret(site.nodes[-1], "newest")
    site.back_up()
    site.wait_until_healthy(*expected_alerts)
    site.destroy(*site.nodes)
    site.recover(machine := site.provision())
    wait_for_status(machine, lambda status: status["is_ready"])
    for name in ("saved", "newest"):
        assert f"value-of-{name}" in machine.must(f"heroctl secret get {name} --value")
    assert "undone" not in machine.must("heroctl secret list")


def test_manual_snapshot_and_restore(site: GuideSite) -> None:
    write_private(site.nodes[0], SNAPSHOT, save_snapshot(site))
    site.run_on_all(STOP)
    site.type(site.nodes[0], f"heroctl snapshot restore {SNAPSHOT}")
    site.run_on_all(START)
    check_survives_another_disaster(site)


def test_cluster_lost_coordination(site: GuideSite) -> None:
    survivor, *others = site.nodes
    write_private(survivor, "/backups/snap-mais-recente.tar.gz", save_snapshot(site))
    for command, mode in ((STOP, "READ_ONLY"), (START, "NORMAL")):
        for node in others:
            site.type(node, command)
        wait_for_status(survivor, lambda status, mode=mode: status["mode"] == mode)

    site.destroy(*others)
    wait_for_status(survivor, lambda status: status["mode"] == "READ_ONLY")
    restore = "heroctl snapshot restore /backups/snap-mais-recente.tar.gz --force-bootstrap"
    site.type(survivor, restore)
    for _ in others:
        site.join(site.provision())
    resume = "heroctl cluster resume --others-destroyed"
    survivor.wait_for(resume, "heroctl status 2>&1")
    site.type(survivor, resume)
    check_survives_another_disaster(site)


def test_datacenter_burned(site: GuideSite) -> None:
    snapshot = save_snapshot(site)
    site.destroy(*site.nodes)
    write_private(first := site.provision(), SNAPSHOT, snapshot)
    site.type(first, f"heroctl snapshot restore {SNAPSHOT}")
    site.type(first, START)
    for _ in range(2):
        site.join(site.provision())
    site.confirm_key()
    check_survives_another_disaster(site)


def test_operator_deleted_the_data_directories(site: GuideSite) -> None:
    write_private(site.nodes[0], SNAPSHOT, save_snapshot(site))
    site.run_on_all(f"{STOP}; rm -r /var/lib/heroctl")
    site.type(site.nodes[0], f"heroctl snapshot restore {SNAPSHOT}")
    site.run_on_all(START)
    site.confirm_key()
    check_survives_another_disaster(site)


@pytest.mark.long
def test_nodes_with_peers_stay_stopped_after_losing_their_directories(tmp_path: Path) -> None:
    """If systemd restarted them, they would form an empty cluster."""
    with open_site(HandwrittenSite, tmp_path) as site:
        put_secret(site.nodes[0], "saved")
        write_private(site.nodes[0], SNAPSHOT, save_snapshot(site))
        site.run_on_all("rm -r /var/lib/heroctl")
        for node in site.nodes:
            node.wait_for("failed", "systemctl show --value -p ActiveState heroctl-server")
            assert node.must("systemctl show --value -p ExecMainStatus heroctl-server") == "9\n"
        site.type(site.nodes[0], f"heroctl snapshot restore {SNAPSHOT}")
        site.run_on_all(START)
        site.confirm_key()
        check_survives_another_disaster(site)


def test_configuration_blocks(site: GuideSite) -> None:
    if isinstance(site, InitSite):  # The other cluster was set up with this block.
        _check_automatic_backup(site)
    _check_retention_and_restore_tests(site)
    _check_generating_a_key_over_the_existing_one(site)
    check_survives_another_disaster(site, "member_joined")  # The joins of the setup are recent.


def _check_automatic_backup(site: GuideSite) -> None:
    """Check that the block works in server.yaml, then share it as the status advises."""
    first = site.nodes[0]
    before = {node: node.locate(CONFIG).read_text() for node in site.nodes}
    for node in site.nodes:
        add_settings(node, site.automatic_backup)
        node.must("heroctl config check")  # The file has kept its mode, so it may hold a secret.
    assert "backup.continuous" in site.type(first, "heroctl config check")
    site.run_on_all(RELOAD)
    for node in site.nodes:
        wait_for_status(node, lambda status: "config share FILE" in str(status["warnings"]))
    site.run_backup()
    write_private(first, "/root/backup.yaml", f"{site.automatic_backup}  continuous: {{}}".encode())
    site.type(first, "heroctl config share backup.yaml")
    for node, text in before.items():
        node.locate(CONFIG).write_text(text)


def _check_retention_and_restore_tests(site: GuideSite) -> None:
    staging = site.boot()
    token = "/etc/heroctl/drill.token"
    ca = "/etc/heroctl/staging.crt"
    site.type(staging, f"heroctl init --cluster staging --address {site.ips[staging]}")
    add_settings(staging, f"drill: {{may_be_wiped: true, token_file: {token}}}")
    secret = staging.must("openssl rand -base64 32")
    certificate = staging.must("heroctl tls ca")
    for machine in (staging, *site.nodes):
        write_private(machine, token, secret.encode())
        machine.must(f"chown heroctl {token}")
    site.type(staging, START)
    target = f"{{addr: 'https://{site.ips[staging]}:7100', token_file: {token}, ca_file: {ca}}}"
    for node in site.nodes:
        node.locate(ca).write_text(certificate)
        add_settings(node, "backup: {retention_days: 90}")
        add_settings(node, RESTORE_TESTS)
        add_settings(node, f"clusters: {{staging-cluster: {target}}}")
    site.run_on_all(RELOAD)
    for node in site.nodes:
        node.wait_for("backup.retention_days: 90", "journalctl --unit heroctl-server")
    site.run_backup()
    screen = site.type(site.nodes[0], "heroctl backup test --run")
    assert "restore test: passed" in screen
    assert "staging-cluster" in site.nodes[0].must("heroctl backup test -o json")
    site.destroy(staging)


def _check_generating_a_key_over_the_existing_one(site: GuideSite) -> None:
    _, running, restarted = site.nodes
    for node in (running, restarted):
        add_settings(node, ENCRYPTION)
        site.type(node, GENERATE_KEY)
    wait_for_status(running, lambda status: "key_outdated" in str(status["alerts"]))
    alert = site.type(running, "heroctl status")
    assert "heroctl key install KIT" in alert
    assert running.run(RELOAD).returncode != 0
    (remaining_copy,) = re.findall(r"/run/credentials/\S+key", alert)
    site.type(running, f"heroctl key install {remaining_copy}")

    assert restarted.run("systemctl restart heroctl-server").returncode != 0
    restarted.wait_for("node: heroctl key install KIT", "journalctl --unit heroctl-server")
    write_private(restarted, KIT, site.kit)
    site.type(restarted, f"heroctl key install {KIT}")
    site.type(restarted, START)
