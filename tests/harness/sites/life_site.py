"""Machines with systemd on which an ordinary user with sudo runs a cluster, and their surroundings.

Every command and each machine's journal is appended to `transcript.txt` in the site's directory.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from heroctl_core.backup.naming.names import (
    ArchiveName,
    SegmentName,
    parse_archive_name,
    parse_segment_name,
)
from tests.harness.machines.machine import Machine, booted
from tests.harness.machines.namespaces import HUB_IP, Namespaces
from tests.harness.polling import wait
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.webhook_receiver import run_webhook_receiver

T = TypeVar("T")

USER = "operator-1"
BUCKET = "heroctl-backups"
SECOND_BUCKET = "heroctl-far"
BUCKET_CA = "/etc/ssl/minio.crt"
DISK_SIZE = "600m"
POLL_S = 1.0
WAIT_S = 300.0  # Alerts and disk metrics take minutes.
_ADD_USER = f"""set -e
useradd --create-home --user-group {USER}
echo '{USER} ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/{USER}
"""


class LifeSite:
    """The machines, a MinIO, a file server and a chat service on a private network.

    Attributes:
        nodes: The machines of the cluster.
        written: The names of all settings that the cluster has acknowledged.
        kit: The recovery kit, which the operator keeps outside the cluster.
    """

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.nodes: list[Machine] = []
        self.ips: dict[Machine, str] = {}
        self.written: list[str] = []
        self.kit = ""
        self._directory = directory
        self._stack = stack
        self._started_s = time.monotonic()
        self._network = stack.enter_context(closing(Namespaces([])))
        self._network.make()
        self._hub = stack.enter_context(ThreadPoolExecutor(1, initializer=self._network.enter_hub))
        (directory / "minio").mkdir()
        (directory / "share").mkdir()
        self.minio = self._in_hub(stack.enter_context, run_minio(directory / "minio", HUB_IP))
        for name in (BUCKET, SECOND_BUCKET):
            self._in_hub(self.minio.create_bucket, name)
        self.chat = self._in_hub(stack.enter_context, run_webhook_receiver(host=HUB_IP))
        self._image = stack.enter_context(booted(directory / "image", size=DISK_SIZE))

    def _in_hub(self, function: Callable[..., T], *arguments: object) -> T:
        return self._hub.submit(function, *arguments).result()

    def log(self, text: str) -> None:
        """Append `text` to the transcript, with the time since the start."""
        with (self._directory / "transcript.txt").open("a") as transcript:
            print(f"[{time.monotonic() - self._started_s:4.0f} s] {text}", file=transcript)

    # -- Machines

    def install(self) -> None:
        """Run the installer once, on the image from which all machines are cloned."""
        image = self._image
        image.must(_ADD_USER)
        image.locate(BUCKET_CA).write_bytes(self.minio.server.ca_file.read_bytes())
        image.locate(BUCKET_CA).chmod(0o644)
        image.user = USER
        # The variables select the package index, and save the time for compiling.
        image.must("HEROCTL_PURE=1 PIP_NO_CACHE_DIR=1 sudo -E /source/scripts/install", online=True)
        image.cut_power()

    def boot_new_machines(self) -> None:
        """Replace `nodes` with three installed machines, whose service has failed at boot."""
        self.nodes = []
        for _ in range(3):
            number = len(self.ips) + 1
            directory = self._directory / f"machine-{number}"
            share = self._directory / "share"
            machine = self._stack.enter_context(
                booted(directory, size=DISK_SIZE, share=share, image=self._image)
            )
            machine.user = USER
            self.ips[machine] = f"10.93.0.{number}"
            self.nodes.append(machine)
            self.connect(machine)
        for machine in self.nodes:
            self.wait_for_unit(machine, "ActiveState", "failed")

    def connect(self, machine: Machine) -> None:
        """Give a running machine its network interface and address."""
        self._network.attach(machine.pid, self.ips[machine])

    def cut_power(self) -> None:
        """Switch off all nodes without a shutdown."""
        self.save_journals()
        for machine in self.nodes:
            self._network.detach(machine.pid)
        for machine in self.nodes:
            machine.cut_power()

    def save_journals(self) -> None:
        for machine in self.nodes:
            journal = machine.run("sudo journalctl --boot --unit heroctl-server --output cat")
            self.log(f"journal of {self.ips[machine]}:\n{journal.stdout}")

    # -- Commands

    def type(self, machine: Machine, command: str) -> str:
        """Run a command that must succeed on a terminal, and return what it displayed."""
        answers = {
            "destroyed": "y",
            "name": "prod",
            "access key ID": self.minio.server.access_key_id,
            "secret access key": self.minio.server.secret_access_key,
        }
        self.log(f"{self.ips[machine]} $ {command}")
        screen = machine.run_at_terminal(command, answers)
        self.log(screen)
        return screen

    def type_on_all(self, command: str) -> None:
        for machine in self.nodes:
            self.type(machine, command)

    def save_file(self, machine: Machine, name: str, text: str) -> None:
        """Put a private file into the user's home directory."""
        machine.must(f"install -m 600 /dev/null {name}")
        machine.locate(f"/home/{USER}/{name}").write_text(text)

    def read_unit(self, machine: Machine, name: str) -> str:
        """Return a property of the service."""
        return machine.must(f"sudo systemctl show --value -p {name} heroctl-server").strip()

    def wait_for_unit(self, machine: Machine, name: str, text: str) -> None:
        wait(lambda: text in self.read_unit(machine, name), WAIT_S, POLL_S)

    def read_status(self, machine: Machine) -> Any:
        """Return the node's status as JSON, or None if it does not respond."""
        done = machine.run("sudo heroctl status -o json")
        return json.loads(done.stdout) if done.returncode == 0 else None

    def wait_for_status(self, machine: Machine, condition: Callable[[Any], object]) -> str:
        """Wait until a node's status meets a condition, and return the text that it then shows."""

        def is_met() -> bool:
            status = self.read_status(machine)
            return status is not None and bool(condition(status))

        try:
            wait(is_met, WAIT_S, POLL_S)
        except AssertionError as error:
            error.add_note(machine.run("sudo heroctl status 2>&1").stdout)
            raise
        return self.type(machine, "sudo heroctl status")

    def find_leader(self) -> Machine:
        def find() -> Machine | None:
            statuses = {machine: self.read_status(machine) for machine in self.nodes}
            leaders = (m for m, s in statuses.items() if s and s["leader"] == s["node"])
            return next(leaders, None)

        return wait(find, WAIT_S, POLL_S)

    # -- The buckets

    def write(self, machine: Machine, name: str) -> int:
        """Write a setting, and return its revision."""
        (result,) = json.loads(machine.must(f"sudo heroctl setting put {name} 1 -o json"))
        self.written.append(name)
        self.log(f"wrote {name} at revision {result['revision']}")
        return int(result["revision"])

    def list_backups(self, bucket: str = BUCKET) -> list[ArchiveName | SegmentName]:
        """Return the snapshots and change segments in a bucket, without asking the cluster."""
        listing = self._in_hub(lambda: self.minio.client().list_objects_v2(Bucket=bucket))
        assert not listing["IsTruncated"]
        names = [entry["Key"].rpartition("/")[2] for entry in listing.get("Contents", [])]
        parsed = [parse_archive_name(name) or parse_segment_name(name) for name in names]
        return [name for name in parsed if name is not None]

    def wait_until_stored(self, revision: int, bucket: str = BUCKET) -> None:
        def is_stored() -> bool:
            return any(backup.revision >= revision for backup in self.list_backups(bucket))

        wait(is_stored, WAIT_S, POLL_S)
        self.log(f"{bucket} has revision {revision}")

    def replace_bucket_key(self) -> None:
        """Revoke the access key of the buckets, and issue a new one."""
        self.minio.kill()
        self.minio.server = replace(
            self.minio.server, access_key_id="AKIASECOND", secret_access_key="another-example"
        )
        self._in_hub(self.minio.start)


@contextmanager
def open_life_site(directory: Path) -> Iterator[LifeSite]:
    """Start the surroundings of a cluster. No machine is installed yet."""
    with ExitStack() as stack:
        site = LifeSite(directory, stack)
        try:
            yield site
        finally:
            site.save_journals()
