"""An operator's steps on a bare machine: install, reboot, save, restore, reload, upgrade, remove.

They run as root, with Debian's Python, on a copy of this machine with its own systemd.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.harness.machines.machine import Machine, booted

EXPOSURE = 1.5  # Out of 10. The remaining exposure is the network and a few files in /proc.
METRICS = (
    "import sys; from urllib.request import Request, urlopen;"
    "headers = {'Authorization': 'Bearer ' + sys.stdin.read().strip()};"
    "print(urlopen(Request('http://127.0.0.1:7100/metrics', headers=headers)).read().decode())"
)

pytestmark = pytest.mark.system


def test_installed_node_works_from_install_to_uninstall(tmp_path: Path) -> None:
    with booted(tmp_path / "machine") as machine:
        result = machine.run("/source/scripts/install", online=True)
        assert result.returncode == 0 and "heroctl init" in result.stderr, result.stderr
        _check_init_after_reboot(machine)
        _check_start_needs_key_and_cluster(machine)
        _check_save_and_restore(machine)
        _check_unit_and_metrics(machine)
        _check_restore_test(machine)
        _check_reload(machine)
        _check_upgrade(machine)
        _check_init_and_recover(machine)
        _check_init_notices_what_only_root_can_write(machine)
        _check_join_and_recover_notice_it_too(machine)
        _check_uninstall(machine)


def _check_init_after_reboot(machine: Machine) -> None:
    """Check that the failed start of the enabled unit does not get in the way of the setup."""
    machine.cut_power()
    machine.power_on()
    machine.wait_for("failed", "systemctl show --value -p ActiveState heroctl-server")
    machine.must("cp --archive /etc/heroctl /root/installed")
    machine.must("heroctl init --cluster prod --address 127.0.0.1 --start")
    machine.wait_for("mode            NORMAL", "heroctl status")
    machine.must("systemctl stop heroctl-server; rm -r /var/lib/heroctl/* /etc/heroctl")
    machine.must("mv /root/installed /etc/heroctl; systemctl reset-failed")


def _check_start_needs_key_and_cluster(machine: Machine) -> None:
    for output, remedy in (
        ("heroctl key generate /etc/heroctl/backup.key", "openssl rand -base64 32 > KEY"),
        ("heroctl cluster bootstrap", "heroctl cluster bootstrap"),
    ):
        assert machine.run("systemctl start heroctl-server").returncode != 0
        journal = machine.must("journalctl --unit heroctl-server --output cat")
        assert output in journal, journal
        machine.must(remedy.replace("KEY", "/etc/heroctl/backup.key"))
        machine.must("chmod 600 /etc/heroctl/backup.key")
    as_root = machine.run("heroctl server")  # The service could not read files that root writes.
    assert as_root.returncode == 2 and "systemctl start heroctl-server" in as_root.stderr


def _check_save_and_restore(machine: Machine) -> None:
    """Follow the manual's restore, and check that the service owns the restored files."""
    machine.must("systemctl start heroctl-server")
    machine.must("echo '{kind: job, name: web, spec: {image: \"app:2\"}}' | heroctl job put -f -")
    result = machine.must("heroctl snapshot save /tmp/snap-2026-04-26.tar.gz")
    assert re.match(r"snapshot saved: .* kB\nincluded: 1 jobs, 0 secrets", result), result
    machine.must("heroctl job delete web --yes")
    machine.must("systemctl stop heroctl-server")
    restore = "heroctl snapshot restore /tmp/snap-2026-04-26.tar.gz"
    machine.must(f"{restore} --yes --confirm-cluster heroctl")
    machine.must("systemctl start heroctl-server")
    assert "app:2" in machine.must("heroctl job get web")
    assert machine.must("find /var/lib/heroctl ! -user heroctl") == ""


def _check_unit_and_metrics(machine: Machine) -> None:
    """Check the unit's validity and hardening, and the metrics with promtool."""
    machine.must("systemd-analyze verify /etc/systemd/system/heroctl-server.service")
    exposure = machine.must("systemd-analyze security heroctl-server --no-pager").splitlines()[-1]
    score = re.search(r"heroctl-server.service: ([0-9.]+)", exposure)
    assert score is not None and float(score[1]) <= EXPOSURE, exposure
    scrape = f'heroctl acl bootstrap | /usr/bin/python3 -c "{METRICS}"'
    assert "heroctl_revision" in machine.must(f"{scrape} | tee /tmp/metrics")
    machine.must("promtool check metrics < /tmp/metrics")
    assert machine.must("systemctl show --value -p OOMPolicy heroctl-server") == "continue\n"
    limits = machine.must("cat /proc/$(systemctl show --value -p MainPID heroctl-server)/limits")
    assert re.search(r"Max core file size +0 +0 ", limits), "a dump would have the key"


def _check_restore_test(machine: Machine) -> None:
    """Check that a restore test passes, even if the unit forbids lowering its priority."""
    machine.must("install -d -m 700 -o heroctl -g heroctl /var/lib/heroctl/far")
    storage = "storage: {type: local, name: far, path: /var/lib/heroctl/far}"
    edit = rf"sed -i 's|^backup:.*|&\n  enabled: true\n  {storage}|' /etc/heroctl/server.yaml"
    assert '"has_unit": true' in machine.must("heroctl status -o json")
    machine.must(f"{edit}; systemctl reload heroctl-server")
    machine.wait_for('"far": "ok"', "heroctl snapshot list -o json")
    assert "restore test: passed" in machine.must("heroctl backup test --run")
    allowed = '"$(systemctl show --property=SystemCallFilter heroctl-server)"'
    filtered = f"systemd-run --wait --property=SystemCallErrorNumber=EPERM --property={allowed}"
    machine.must(f"{filtered} /usr/bin/python3 -c 'import os; os.nice(1)'")
    own = "/run/systemd/system/heroctl-server.service.d"
    machine.must(f"mkdir {own}; printf '[Service]\nSystemCallFilter=~@resources' > {own}/own.conf")
    machine.must("systemctl daemon-reload; systemctl restart heroctl-server")
    machine.wait_for("mode            NORMAL", "heroctl status")
    assert "restore test: passed" in machine.must("heroctl backup test --run")
    machine.must(f"rm -r {own}; systemctl daemon-reload")


def _check_reload(machine: Machine) -> None:
    """Check that an invalid file fails the reload, and that a valid one is applied."""
    machine.must("echo 'log: {level: loud}' >> /etc/heroctl/server.yaml")
    assert machine.run("systemctl reload heroctl-server").returncode != 0
    journal = machine.must("journalctl --unit heroctl-server --output cat")
    assert "log.level: is 'loud'; allowed:" in journal, journal
    machine.must("sed -i s/loud/debug/ /etc/heroctl/server.yaml; systemctl reload heroctl-server")
    journal = "journalctl --unit heroctl-server --output cat --priority info"
    machine.wait_for("log.level: debug, was info", journal)
    machine.must("systemctl is-active heroctl-server")


def _check_upgrade(machine: Machine) -> None:
    """Check that reinstalling keeps the running server, configuration and data."""
    before = machine.must("readlink /opt/heroctl/current; systemctl show -p MainPID heroctl-server")
    result = machine.run("PIP_NO_COMPILE=1 /source/scripts/install", online=True)  # it saves time
    assert result.returncode == 0 and "systemctl restart heroctl-server" in result.stderr, (
        result.stderr
    )
    after = machine.must("readlink /opt/heroctl/current; systemctl show -p MainPID heroctl-server")
    assert before.split()[0] != after.split()[0] and before.split()[1] == after.split()[1]
    assert "level: debug" in machine.must("cat /etc/heroctl/server.yaml")


def _check_init_and_recover(machine: Machine) -> None:
    """Check that the service starts from what root sets up on a fresh installation."""
    machine.must("systemctl stop heroctl-server; mv /var/lib/heroctl/far /root/backups")
    machine.must("heroctl key kit /root/kit.txt")
    # The kit names the directory's former path, which cannot be read.
    recover = "heroctl recover /root/backups --key-file /root/kit.txt --allow-older"
    for command in ("heroctl init --cluster prod", f"{recover} --yes --confirm-cluster heroctl"):
        machine.must("systemctl stop heroctl-server; rm -r /var/lib/heroctl/* /etc/heroctl/*")
        machine.must("systemctl reset-failed; cp /source/examples/deploy/server.yaml /etc/heroctl")
        machine.must(f"{command} --address 127.0.0.1 --start")
        machine.wait_for("mode            NORMAL", "heroctl status")
        assert machine.must("find /var/lib/heroctl ! -user heroctl") == ""
    assert "app:2" in machine.must("heroctl job get web")


def _check_init_notices_what_only_root_can_write(machine: Machine) -> None:
    """Check that init fails for a backup directory in which the service cannot store anything."""
    machine.must("systemctl stop heroctl-server; rm -r /var/lib/heroctl/* /etc/heroctl/*")
    machine.must("systemctl reset-failed; install -d -m 1777 /srv/store")
    init = "heroctl init --cluster prod --address 127.0.0.1 --backup /srv/store --start"
    refused = machine.run(init)
    assert refused.returncode == 10 and "belongs to root" in refused.stderr, refused.stderr
    assert machine.must("find /srv/store /etc/heroctl -mindepth 1") == ""
    sandboxed = machine.run(f"chown heroctl /srv/store; {init}")
    assert sandboxed.returncode == 10 and "ReadWritePaths=-" in sandboxed.stderr, sandboxed.stderr
    assert "move the recovery kit" in sandboxed.stdout
    assert machine.run(f"{init} --if-needed").returncode == 10


def _check_join_and_recover_notice_it_too(machine: Machine) -> None:
    """Check that they warn, with the cluster of a node that root runs outside the sandbox."""
    reset = "systemctl stop heroctl-server; systemctl reset-failed"
    reset += "; rm -r /var/lib/heroctl/* /etc/heroctl/*"
    config = "/root/first/server.yaml"
    init = "heroctl init --cluster other --address 127.0.0.1:7201 --backup /srv/store"
    machine.must(f"{reset}; {init} --config {config}")
    machine.must(f"systemd-run --unit first -p Type=notify heroctl server --config {config}")
    machine.wait_for(".tar.gz", "ls /srv/store")
    for command in (
        "heroctl join 127.0.0.1:7201",
        "heroctl join 127.0.0.1:7201 --if-needed",
        f"systemctl stop first; {reset}; heroctl recover /srv/store --yes --confirm-cluster other",
    ):
        done = machine.run(f"{command} --address 127.0.0.1 --key-file first/*kit.txt --start")
        assert done.returncode == 0 and "ReadWritePaths=" in done.stderr, done.stderr


def _check_uninstall(machine: Machine) -> None:
    """Check that uninstalling removes the program and keeps configuration and data."""
    machine.must("/source/scripts/install --uninstall")
    assert machine.run("ls /usr/bin/heroctl /opt/heroctl").returncode != 0
    assert machine.run("systemctl cat heroctl-server").returncode != 0
    machine.must("ls /etc/heroctl/backup.key /etc/heroctl/server.yaml /var/lib/heroctl/node.json")
