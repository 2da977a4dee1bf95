"""The runbook's key change under systemd, while a client writes and an agent runs a job.

The first node and the agent have the shipped units. The other two nodes share their machine, so
they run in transient units.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.harness.machines.machine import Machine, booted

pytestmark = [pytest.mark.system, pytest.mark.long]

OTHERS = {"n2": 7201, "n3": 7301}
ADDRESSES = ",".join(f"https://127.0.0.1:{port}" for port in (7100, 7200, 7300))
CA_FILE = "/etc/heroctl/ca.crt"
# It ends with the first write that fails, or else prints how many were acknowledged.
WRITER = f"""
import pathlib, runpy
from heroctl_core import Client
from heroctl_core.errors import HeroctlError
wait, names = runpy.run_path("/source/tests/harness/polling.py")["wait"], []
def write():
    names.append(f"written/{{len(names)}}")
    try:
        client.settings.put(names[-1], True)
    except HeroctlError as error:
        raise SystemExit(repr(error))
    return pathlib.Path("/root/stop").exists()
with Client("{ADDRESSES}".split(","), token_file="/root/token", ca_file="{CA_FILE}") as client:
    wait(write, timeout_s=3600, every_s=0.05)
    assert len(client.settings.list("written/")) == len(names)
    pathlib.Path("/root/written").write_text(str(len(names)))
"""
JOB = {"kind": "job", "name": "web", "spec": {"run_by": "heroctl", "command": ["sleep", "7777"]}}


def test_key_is_changed_while_clients_and_jobs_keep_running(tmp_path: Path) -> None:
    with booted(tmp_path / "machine") as machine:
        machine.must("HEROCTL_PURE=1 /source/scripts/install", online=True)
        _create_cluster(machine)
        _start_clients(machine)
        unchanged = "cat /etc/heroctl/server.yaml /etc/systemd/system/heroctl-server.service"
        unchanged += "; pgrep -fx 'sleep 7777'; systemctl show -p MainPID heroctl-agent writer"
        before = machine.must(unchanged)

        machine.must("heroctl key change kit.txt")
        assert "restarting heroctl-server" in machine.must("heroctl key install kit.txt 2>&1")
        assert "restarting" not in machine.must("heroctl key install kit.txt 2>&1")
        for name in OTHERS:
            machine.must(f"HEROCTL_CONFIG=/root/{name}/server.yaml heroctl key install kit.txt")
            machine.must(f"systemctl restart {name}")
            _wait_for_voters(machine)
        stopped = machine.run("heroctl key finish kit.txt")
        assert stopped.returncode != 0 and "unfinished: the old key is locked out" in stopped.stderr
        assert "operator" in stopped.stderr and "worker" in stopped.stderr
        machine.must(f"heroctl tls ca --key-file kit.txt >> {CA_FILE}")
        assert "refuses the earlier keys" in machine.must("heroctl key finish kit.txt")

        machine.must(f"heroctl tls ca > {CA_FILE}; systemctl restart heroctl-server")
        _wait_for_voters(machine)
        assert machine.must(unchanged) == before
        machine.must("touch /root/stop")
        machine.wait_for("inactive", "systemctl is-active writer || true")
        assert int(machine.must("cat /root/written")) > 0
        _run_job(machine, "7778")
        _check_old_key_is_locked_out(machine)


def _create_cluster(machine: Machine) -> None:
    # The other nodes run as root, and give their files to the owner of the directory.
    machine.must("install -d -o heroctl -g heroctl /srv/store")
    machine.must("mkdir /etc/systemd/system/heroctl-server.service.d")
    writable = "/etc/systemd/system/heroctl-server.service.d/store.conf"
    machine.must(
        f"printf '[Service]\nReadWritePaths=-/srv/store' > {writable}; systemctl daemon-reload"
    )
    machine.must(
        "heroctl init --cluster prod --address 127.0.0.1 --backup /srv/store --kit old.txt --start"
    )
    for name, port in OTHERS.items():
        config = f"--config /root/{name}/server.yaml"
        machine.must(
            f"heroctl join 127.0.0.1 --address 127.0.0.1:{port} --key-file old.txt {config}"
        )
        machine.must(f"systemd-run --unit {name} -p Type=notify heroctl server {config}")
    _wait_for_voters(machine)


def _wait_for_voters(machine: Machine) -> None:
    machine.wait_for("3", """heroctl status -o json | grep -c '"voter": true' || true""")
    machine.wait_for("NORMAL", "heroctl status | grep ^mode || true")


def _start_clients(machine: Machine) -> None:
    machine.must(f"heroctl tls ca > {CA_FILE}; umask 077; heroctl acl bootstrap > /root/token")
    machine.must("umask 077; heroctl agent token worker --address 127.0.0.1 > /etc/heroctl/token")
    settings = {
        "MACHINE": "worker",
        "DRIVER": "process",
        "ADDR": ADDRESSES,
        "CACERT": CA_FILE,
        "TOKEN_FILE": "/etc/heroctl/token",
    }
    lines = "\n".join(f"HEROCTL_{name}={value}" for name, value in settings.items())
    machine.must(f"echo '{lines}' > /etc/heroctl/agent.env; echo '{WRITER}' > /root/writer.py")
    machine.must("cp /source/examples/deploy/heroctl-agent.service /etc/systemd/system")
    machine.must("systemctl daemon-reload; systemctl start heroctl-agent")
    machine.must("systemd-run --unit writer /opt/heroctl/current/bin/python /root/writer.py")
    _run_job(machine, "7777")


def _run_job(machine: Machine, seconds: str) -> None:
    machine.must(f"echo '{json.dumps(JOB).replace('7777', seconds)}' | heroctl job put -f -")
    machine.wait_for("found", f"pgrep -fx 'sleep {seconds}' && echo found || true")


def _check_old_key_is_locked_out(machine: Machine) -> None:
    join = "heroctl join 127.0.0.1 --address 127.0.0.1:7401 --config /root/n4/server.yaml"
    assert machine.run(f"{join} --key-file old.txt").returncode == 8
    machine.must("heroctl snapshot save new.tar.gz")
    assert machine.run("heroctl snapshot verify new.tar.gz --key-file old.txt").returncode == 8
    machine.must("heroctl snapshot verify new.tar.gz --key-file kit.txt")
