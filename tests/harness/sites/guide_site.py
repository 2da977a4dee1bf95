"""Machines with systemd and a MinIO bucket on a private network, set up as an operator would."""

from __future__ import annotations

import re
import sys
import sysconfig
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import yaml

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import Busy
from tests.harness.machines.machine import Machine, booted
from tests.harness.machines.namespaces import HUB_IP, Namespaces
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.s3_server import S3Server

CONFIG = "/etc/heroctl/server.yaml"
KEY = "/etc/heroctl/backup.key"
KIT = "/root/kit.txt"
BUCKET_CA = "/etc/ssl/minio.crt"
START = "sudo systemctl start heroctl-server"
STOP = "sudo systemctl stop heroctl-server"
GENERATE_KEY = f"openssl rand -base64 32 > {KEY}\nchmod 600 {KEY}"
AUTOMATIC_BACKUP = """
backup:
  enabled: true
  schedule: "0 3 * * *"
  retention_days: 30
  storage:
    type: s3
    bucket: heroctl-backups
    region: us-east-2
    prefix: cluster-prod/
    access_key_id: {bucket.access_key_id}
    secret_access_key: {bucket.secret_access_key}
    endpoint_url: {bucket.endpoint_url}
    ca_file: {ca_file}
"""
ENCRYPTION = f"""
backup:
  encryption_key_file: {KEY}
"""
# This has the result of scripts/install, but takes the dependencies from the tests' environment.
_INSTALL = """set -e
id heroctl || useradd --system --user-group --home-dir /var/lib/heroctl heroctl
{python} -m venv --without-pip /opt/heroctl
cd /opt/heroctl/lib/python3*/site-packages
mkdir dependencies heroctl_core heroctl_cli /backups
mount --bind /source/{dependencies} dependencies
echo dependencies > dependencies.pth
for package in heroctl_*; do mount --bind /source/$package $package; done
sed '1c#!/opt/heroctl/bin/python' /source/{program} > /usr/bin/heroctl
ln -sf env /usr/bin/sudo
chmod 755 /usr/bin/heroctl
install -d -m 755 /etc/heroctl
install -d -m 700 -o heroctl -g heroctl /var/lib/heroctl
install -m 640 -g heroctl /source/examples/deploy/server.yaml /etc/heroctl
install -m 644 /source/examples/deploy/heroctl-server.service /etc/systemd/system
systemctl daemon-reload
"""


class GuideSite(ABC):
    """Cluster `prod`. Subclasses differ in how its machines are configured.

    Attributes:
        nodes: The machines of the cluster.
        kit: The copy of the key that the operator keeps outside the cluster.
    """

    def __init__(self, directory: Path, network: Namespaces, bucket: S3Server) -> None:
        self.nodes: list[Machine] = []
        self.ips: dict[Machine, str] = {}
        self.kit = b""
        self.automatic_backup = AUTOMATIC_BACKUP.format(bucket=bucket, ca_file=BUCKET_CA)
        self._directory = directory
        self._network = network
        self._bucket = bucket
        self._numbers = count(1)
        self._running: dict[Machine, ExitStack] = {}

    @abstractmethod
    def set_up(self) -> None:
        """Start a cluster of three nodes that backs up to the bucket."""

    @abstractmethod
    def provision(self) -> Machine:
        """Add a new machine to `nodes`, with the files that the operator has kept."""

    @abstractmethod
    def join(self, machine: Machine) -> None:
        """Make a provisioned machine join the first node."""

    @abstractmethod
    def back_up(self) -> None:
        """Store the latest writes now, instead of waiting for the schedule."""

    @abstractmethod
    def recover(self, machine: Machine) -> None:
        """Restore the bucket's latest state on a provisioned machine, and start it."""

    def boot(self, ip: str | None = None) -> Machine:
        """Boot a machine on which HeroCtl was just installed, by default at an unused address."""
        number = next(self._numbers)
        stack = ExitStack()
        machine = stack.enter_context(booted(self._directory / f"machine-{number}"))
        self._running[machine] = stack
        self.ips[machine] = ip or f"10.93.0.{number}"
        self._network.attach(machine.pid, self.ips[machine])
        stack.callback(self._network.detach, machine.pid)
        dependencies = Path(sysconfig.get_path("purelib")).relative_to(ROOT)
        program = Path(sys.executable).with_name("heroctl").relative_to(ROOT)
        python = Path(sys.executable).resolve()
        machine.must(_INSTALL.format(python=python, dependencies=dependencies, program=program))
        machine.locate(BUCKET_CA).write_bytes(self._bucket.ca_file.read_bytes())
        return machine

    def destroy(self, *machines: Machine) -> None:
        """Cut the power of machines, and discard their disks."""
        for machine in machines:
            with self._running.pop(machine):
                print(machine.run("journalctl --unit heroctl-server --output cat").stdout)
        self.nodes = [node for node in self.nodes if node not in machines]

    def close(self) -> None:
        self.destroy(*self._running)

    def type(self, machine: Machine, command: str) -> str:
        """Run a command on a terminal, answer its questions, and return what it displayed."""
        answers = {
            "destroyed": "y",
            "name": "prod",
            "access key ID": self._bucket.access_key_id,
            "secret access key": self._bucket.secret_access_key,
        }
        screen = machine.run_at_terminal(command, answers)
        print(f"[{self.ips[machine]}] $ {command}\n{screen}")
        return screen

    def run_on_all(self, command: str) -> None:
        for node in self.nodes:
            self.type(node, command)

    def run_backup(self) -> None:
        """Store a snapshot, after any run that a restore or a new setting has started."""

        def run_unless_busy() -> bool:
            done = self.nodes[0].run("heroctl backup run")
            assert done.returncode in (0, Busy.exit_code), done.stdout + done.stderr
            return done.returncode == 0

        wait(run_unless_busy)

    def confirm_key(self) -> None:
        """Present the copy of the key, as every cluster that began with empty directories asks."""
        first = self.nodes[0]
        wait_for_status(first, lambda status: status["is_ready"])
        write_private(first, KIT, self.kit)
        self.type(first, f"heroctl key confirm {KIT}")

    def wait_until_healthy(self, *expected_alerts: str) -> None:
        """Wait until each node sees three voters, and shows no warning and no other alert."""
        for node in self.nodes:
            wait_for_status(node, lambda status: _is_healthy(status, expected_alerts))


class InitSite(GuideSite):
    """A cluster from `heroctl init`. The operator keeps only the kit, and addresses change."""

    def set_up(self) -> None:
        first = self.boot()
        self.nodes.append(first)
        self.type(
            first,
            f"heroctl init --cluster prod --address {self.ips[first]} --kit {KIT} --start "
            "--backup s3://heroctl-backups/cluster-prod/ --region us-east-2 "
            f"--endpoint {self._bucket.endpoint_url} --s3-ca-file {BUCKET_CA}",
        )
        self.kit = first.locate(KIT).read_bytes()
        for _ in range(2):
            self.join(self.provision())

    def provision(self) -> Machine:
        self.nodes.append(machine := self.boot())
        write_private(machine, KEY, self.kit)
        return machine

    def join(self, machine: Machine) -> None:
        self.type(machine, f"heroctl join {self.ips[self.nodes[0]]} --start")

    def back_up(self) -> None:
        self.type(self.nodes[0], "heroctl backup flush")

    def recover(self, machine: Machine) -> None:
        (command,) = re.findall(r"heroctl recover .*", self.kit.decode())
        self.type(machine, command.replace("KIT", KEY))
        self.type(machine, START)


class HandwrittenSite(GuideSite):
    """A cluster with handwritten files. A new machine gets the key, server.yaml and old address."""

    def set_up(self) -> None:
        ips = {f"node-{number}": f"10.93.0.{100 + number}" for number in (1, 2, 3)}
        peers = {name: f"{ip}:7101" for name, ip in ips.items()}
        self._configs: dict[str, bytes] = {}
        for name, ip in ips.items():
            self.nodes.append(machine := self.boot(ip))
            blocks = {
                "cluster": {"name": "prod"},
                "node": {"name": name},
                "raft": {"listen": peers[name], "peers": peers},
                "api": {"listen": f"{ip}:7100"},
                "tls": {"auto": True},
            }
            machine.locate(CONFIG).write_text(yaml.safe_dump(blocks))
            add_settings(machine, self.automatic_backup)
            add_settings(machine, ENCRYPTION)
            self._configs[ip] = machine.locate(CONFIG).read_bytes()
        self.type(self.nodes[0], GENERATE_KEY)
        self.kit = self.nodes[0].locate(KEY).read_bytes()
        for node in self.nodes[1:]:
            write_private(node, KEY, self.kit)
        self.run_on_all(START)

    def provision(self) -> Machine:
        ip = min(self._configs.keys() - {self.ips[node] for node in self.nodes})
        self.nodes.append(machine := self.boot(ip))
        write_private(machine, KEY, self.kit)
        machine.locate(CONFIG).write_bytes(self._configs[ip])
        return machine

    def join(self, machine: Machine) -> None:
        self.type(machine, START)

    def back_up(self) -> None:
        self.run_backup()

    def recover(self, machine: Machine) -> None:
        self.type(machine, "heroctl snapshot restore --latest")
        self.type(machine, START)


@contextmanager
def open_site(kind: type[GuideSite], directory: Path) -> Iterator[GuideSite]:
    """Run a healthy cluster whose operator has confirmed a copy of the key."""
    with ExitStack() as stack:
        network = stack.enter_context(closing(Namespaces([])))
        network.make()
        (directory / "minio").mkdir()
        with ThreadPoolExecutor(1, initializer=network.enter_hub) as hub:
            minio = hub.submit(stack.enter_context, run_minio(directory / "minio", HUB_IP)).result()
            bucket = hub.submit(minio.create_bucket, "heroctl-backups").result()
        site = stack.enter_context(closing(kind(directory, network, bucket)))
        site.set_up()
        site.confirm_key()
        site.wait_until_healthy("member_joined")
        yield site


def write_private(machine: Machine, path: str, content: bytes) -> None:
    machine.locate(path).touch(0o600)
    machine.locate(path).write_bytes(content)


def add_settings(machine: Machine, text: str) -> None:
    """Add the keys of some YAML to the blocks of server.yaml, as with an editor."""
    blocks = yaml.safe_load(machine.locate(CONFIG).read_text())
    for name, keys in yaml.safe_load(text).items():
        blocks[name] = blocks.get(name, {}) | keys
    machine.locate(CONFIG).write_text(yaml.safe_dump(blocks))


def wait_for_status(machine: Machine, condition: Callable[[Any], object]) -> None:
    """Wait until a node's status meets a condition. Polling with the command would cost more."""
    with Client(f"unix:{machine.locate('/run/heroctl/heroctl.sock')}") as client:
        try:
            wait(lambda: condition(TypedApi(client).get_status()), every_s=0.2)
        except AssertionError as error:
            error.add_note(machine.run("heroctl status 2>&1").stdout)
            raise


def _is_healthy(status: Any, expected_alerts: tuple[str, ...]) -> bool:
    alerts = [alert for alert in status["alerts"] if alert["name"] not in expected_alerts]
    voters = [member["voter"] and member["is_connected"] for member in status["members"]]
    is_serving = (status["mode"], status["fencing"]) == ("NORMAL", "serving")
    return voters == [True] * 3 and is_serving and not alerts and not status["warnings"]
