"""What an operator does on a bare machine: install, save and restore, reload, upgrade, remove.

On a copy of this machine with a systemd of its own, as root, with Debian's Python.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from machine import Machine, booted

EXPOSURE = 1.5  # of 10; what is left is the network and a few files of /proc
METRICS = (
    "from urllib.request import urlopen;"
    "print(urlopen('http://127.0.0.1:7100/metrics').read().decode())"
)

pytestmark = pytest.mark.system


def test_an_installed_node_does_what_the_guide_says(tmp_path: Path) -> None:
    """One machine from the first installation to the last: each step finds what the former left."""
    with booted(tmp_path / "machine") as machine:
        said = machine.run("/source/scripts/install", online=True)
        assert said.returncode == 0 and "openssl rand -base64 32" in said.stderr, said.stderr
        _nothing_starts_by_guessing(machine)
        _the_guide(machine)
        _the_unit(machine)
        _a_restore_test(machine)
        _reload(machine)
        _upgrade(machine)
        _uninstall(machine)


def _nothing_starts_by_guessing(machine: Machine) -> None:
    """Without a key, and then without a cluster, the journal says what to type."""
    for told, remedy in (
        ("heroctl key generate /etc/heroctl/backup.key", "openssl rand -base64 32 > KEY"),
        ("heroctl cluster bootstrap", "heroctl cluster bootstrap"),
    ):
        assert machine.run("systemctl start heroctl-server").returncode != 0
        journal = machine.must("journalctl --unit heroctl-server --output cat")
        assert told in journal, journal
        machine.must(remedy.replace("KEY", "/etc/heroctl/backup.key"))
        machine.must("chmod 600 /etc/heroctl/backup.key")
    as_root = machine.run("heroctl server")  # what root writes, the service could not read
    assert as_root.returncode == 2 and "systemctl start heroctl-server" in as_root.stderr


def _the_guide(machine: Machine) -> None:
    """Start, save, stop, restore, start; what root restored belongs to the service."""
    machine.must("systemctl start heroctl-server")
    machine.must("echo '{kind: job, name: web, spec: {image: \"app:2\"}}' | heroctl job put -f -")
    said = machine.must("heroctl snapshot save /tmp/snap-2026-04-26.tar.gz")
    assert re.match(r"snapshot saved: .* kB\nincluded: 1 jobs, 0 secrets", said), said
    machine.must("heroctl job delete web --yes")
    machine.must("systemctl stop heroctl-server")
    restore = "heroctl snapshot restore /tmp/snap-2026-04-26.tar.gz"
    machine.must(f"{restore} --yes --confirm-cluster heroctl")
    machine.must("systemctl start heroctl-server")
    assert "app:2" in machine.must("heroctl job get web")
    assert machine.must("find /var/lib/heroctl ! -user heroctl") == ""


def _the_unit(machine: Machine) -> None:
    """systemd has no complaint about it and finds little that an intruder could do with it, and
    Prometheus' own tool takes what the node tells."""
    machine.must("systemd-analyze verify /etc/systemd/system/heroctl-server.service")
    exposure = machine.must("systemd-analyze security heroctl-server --no-pager").splitlines()[-1]
    score = re.search(r"heroctl-server.service: ([0-9.]+)", exposure)
    assert score is not None and float(score[1]) <= EXPOSURE, exposure
    machine.must(f'/usr/bin/python3 -c "{METRICS}" | promtool check metrics')
    limits = machine.must("cat /proc/$(systemctl show --value -p MainPID heroctl-server)/limits")
    assert re.search(r"Max core file size +0 +0 ", limits), "a dump would have the key"


def _a_restore_test(machine: Machine) -> None:
    """The scratch node is a process of the service. It gives way to the live one, and does without
    where somebody's own unit forbids that."""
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


def _reload(machine: Machine) -> None:
    """A mistake fails the reload, and the server goes on; then the journal has the new level."""
    machine.must("echo 'log: {level: loud}' >> /etc/heroctl/server.yaml")
    assert machine.run("systemctl reload heroctl-server").returncode != 0
    journal = machine.must("journalctl --unit heroctl-server --output cat")
    assert "log.level: is 'loud'; allowed:" in journal, journal
    machine.must("sed -i s/loud/debug/ /etc/heroctl/server.yaml; systemctl reload heroctl-server")
    journal = "journalctl --unit heroctl-server --output cat --priority info"
    machine.wait_for("log.level: debug, was info", journal)
    machine.must("systemctl is-active heroctl-server")


def _upgrade(machine: Machine) -> None:
    """The same again: the server runs on, configuration and data stay."""
    before = machine.must("readlink /opt/heroctl/current; systemctl show -p MainPID heroctl-server")
    said = machine.run("PIP_NO_COMPILE=1 /source/scripts/install", online=True)  # it saves time
    assert said.returncode == 0 and "systemctl restart heroctl-server" in said.stderr, said.stderr
    after = machine.must("readlink /opt/heroctl/current; systemctl show -p MainPID heroctl-server")
    assert before.split()[0] != after.split()[0] and before.split()[1] == after.split()[1]
    assert "level: debug" in machine.must("cat /etc/heroctl/server.yaml")


def _uninstall(machine: Machine) -> None:
    """The program goes, what cannot be had again stays."""
    machine.must("/source/scripts/install --uninstall")
    assert machine.run("ls /usr/bin/heroctl /opt/heroctl").returncode != 0
    assert machine.run("systemctl cat heroctl-server").returncode != 0
    machine.must("ls /etc/heroctl/backup.key /etc/heroctl/server.yaml /var/lib/heroctl/node.json")
