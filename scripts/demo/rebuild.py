"""Demonstrate setup, and recovery from site loss with only the recovery kit and a bucket left.

Three real nodes back up continuously to a real S3 server over TLS. All their files are deleted
while clients are writing. Three new machines with other addresses then follow the disaster recovery
runbook in docs/how-to/runbooks.md.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final

import yaml

from benchmarks.helpers.preloaded_state import job_name, job_spec, secret_name
from heroctl_core import Client
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.errors import HeroctlError
from tests.harness.machines.namespaces import HUB_IP, Namespaces
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.s3_server import S3Server, s3_server
from tests.harness.sites.empty_site import EmptySite, Machine, find_loopback_addresses
from tests.harness.stress.write_record import PREFIX

from . import last_writes, state
from .clients import connect
from .screen import (
    DemoFailed,
    Stopwatch,
    print_command,
    print_heading,
    run,
    run_to_exit_code,
    say,
)

CATALOGUE: Final = Path(__file__).resolve().parents[2] / "examples" / "catalogue"
HEROCTL: Final = Path(sys.executable).with_name("heroctl")
CLUSTER: Final = "prod"
DESTINATION: Final = "s3-1"  # The name that heroctl init gives to the bucket.
OLD_MACHINES: Final = ("old-1", "old-2", "old-3")
NEW_MACHINES: Final = ("new-1", "new-2", "new-3")
SECRETS: Final = 100
EVERY_S: Final = 5  # The interval of continuous backup.


class RebuildDemo:
    """The steps of the demo. Both sites and the operator's vault are in `directory`."""

    def __init__(self, directory: Path, bucket: S3Server, network: Namespaces | None) -> None:
        self.directory = directory
        self.bucket = bucket
        self.network = network
        self.kit = directory / "kit.txt"
        self.credentials = directory / "s3.env"
        self.ca_file = directory / "ca.crt"
        self.watch = Stopwatch()
        lines = f"AWS_ACCESS_KEY_ID={bucket.access_key_id}\n"
        lines += f"AWS_SECRET_ACCESS_KEY={bucket.secret_access_key}\n"
        write_atomic(self.credentials, lines.encode())

    def run(self, jobs: int) -> None:
        """Run every step, and raise DemoFailed as soon as one goes wrong."""
        with self.create_site("datacenter", OLD_MACHINES) as old:
            self.set_up(old)
            self.change_settings(old)
            token = self.fill(old, jobs)
            settings = read_shared_settings(old.machines[0])
            with connect(old.machines[0]) as client:
                before = state.capture(client)
            say(f"the cluster contains {state.format_counts(before)}")
            written = last_writes.write_until_killed(old, EVERY_S)
        self.destroy(old)
        with self.create_site("elsewhere", NEW_MACHINES) as new:
            self.rebuild(new)
            print_heading("Check the data, the settings and the clients")
            written.report_loss(new)
            state.compare(new, before, ignored_prefix=PREFIX)
            for machine in new.machines:
                self.check_settings_and_trust(new, machine, settings, token)
            wait_for_backup(new)
            run_heroctl(new.machines[0], "snapshot", "list", "--dest", DESTINATION)
            run_heroctl(new.machines[0], "status")
        print_heading("Timings")
        self.watch.print_table()

    def create_site(self, name: str, machines: tuple[str, ...]) -> EmptySite:
        """Return three empty machines."""
        if self.network is None:
            return EmptySite(self.directory / name, find_loopback_addresses(*machines))
        site = EmptySite(self.directory / name, {m: self.network.addresses[m] for m in machines})
        for machine in site.machines:
            machine.command_prefix = self.network.inside(machine.name)
        return site

    def set_up(self, site: EmptySite) -> None:
        """Create a cluster with TLS and continuous backup, with one command per machine."""
        print_heading("Set up three machines with three commands")
        first = site.machines[0]
        bucket = self.bucket
        with self.watch.time_step("set up a new cluster of three voters"):
            run_heroctl(
                first,
                *("init", "--cluster", CLUSTER, "--address", first.raft, "--kit", self.kit),
                *("--backup", f"s3://{bucket.bucket}/{CLUSTER}/"),
                *("--endpoint", bucket.endpoint_url, "--s3-ca-file", bucket.ca_file),
                *("--s3-credentials", self.credentials),
            )
            site.start(first.name)
            site.wait_ready(first.name)
            self.join_others(site)
        wait_for_backup(site)
        if read_shared_settings(first)["backup"]["continuous"] is None:
            raise DemoFailed("continuous backup is off")

    def join_others(self, site: EmptySite) -> None:
        """Join the other machines to the first one, and wait for three voters."""
        first, *others = site.machines
        for machine in others:
            address = self.list_address_option(machine)
            run_heroctl(machine, "join", first.raft, "--key-file", self.kit, *address)
            site.start(machine.name)
        site.wait_for_all_voters()

    def list_address_option(self, machine: Machine) -> tuple[str, ...]:
        """Return --address if the machines share one host, and so need ports of their own."""
        return ("--address", machine.raft) if self.network is None else ()

    def change_settings(self, site: EmptySite) -> None:
        """Change the backup schedule and interval of all nodes."""
        print_heading("Change the backup settings of all nodes")
        storage = yaml.safe_load(self.bucket.format_yaml_entry(DESTINATION, f"{CLUSTER}/"))
        backup = {
            "enabled": True,
            "schedule": "30 4 * * *",
            "continuous": {"every_s": EVERY_S},
            "storage": storage | {"offsite": True},
        }
        file = site.directory / "backup.yaml"
        write_atomic(file, yaml.safe_dump({"backup": backup}).encode())
        run_heroctl(site.machines[0], "config", "share", file)

    def fill(self, site: EmptySite, jobs: int) -> str:
        """Load and back up a catalog, save the CA for a client, and return that client's token."""
        print_heading("Load a catalog, and give a client a token and the CA certificate")
        first = site.machines[0]
        file = site.directory / "generated.json"
        documents: list[dict[str, Any]] = [
            *({"kind": "job", "name": job_name(n), "spec": job_spec(n)} for n in range(jobs)),
            *({"kind": "secret", "name": secret_name(n), "value": str(n)} for n in range(SECRETS)),
        ]
        write_atomic(file, json.dumps(documents).encode())
        run_heroctl(first, "apply", "-f", CATALOGUE, "-f", file, last_line_only=True)
        self.ca_file.write_text(capture_heroctl(first, "tls", "ca"))
        token = site.make_token().read_text().strip()
        run_heroctl(first, "backup", "run")
        return token

    def destroy(self, site: EmptySite) -> None:
        """Delete all files of the site, and its network if it has one."""
        print_heading("Site loss: every node, disk, key file and server.yaml is destroyed")
        print_command(f"rm -rf {site.directory}")
        shutil.rmtree(site.directory)
        if self.network is not None:
            for name in site.nodes:
                self.network.remove(name)

    def rebuild(self, site: EmptySite) -> None:
        """Follow the runbook on empty machines, starting with the command in the kit."""
        print_heading("Recover on three new machines with one command each")
        first = site.machines[0]
        (line,) = (line for line in self.kit.read_text().splitlines() if "heroctl recover" in line)
        words = [self.kit if word == "KIT" else word for word in shlex.split(line)[2:]]
        with self.watch.time_step("total time from the first command to three voters"):
            with self.watch.time_step("total time until the first acknowledged write"):
                with self.watch.time_step("recover: download, ask the old nodes, restore"):
                    run_heroctl(
                        first,
                        *(*words, *self.list_address_option(first)),
                        *("--s3-credentials", self.credentials),
                        *("--others-destroyed", "--verbose", "--yes", "--confirm-cluster", CLUSTER),
                    )
                site.start(first.name)
                site.wait_ready(first.name)
                with connect(first) as client:
                    client.request("PUT", f"/v1/jobs/{PREFIX}first", body={"spec": {}})
            self.join_others(site)

    def check_settings_and_trust(
        self, site: EmptySite, machine: Machine, settings: object, token: str
    ) -> None:
        """Raise an error unless a new node has the old settings, and accepts the old client."""
        # A node that has joined is ready before it has stored its copy of the settings.
        site.wait(
            lambda: read_shared_settings(machine) == settings,
            f"{machine.name} has the old backup and alert settings",
        )
        with Client(f"https://{machine.api}", token=token, ca_file=self.ca_file) as client:
            client.get("/v1/jobs", {"limit": 1})
        say(f"{machine.name}: same settings; the old ca.crt and token work at {machine.api}")


def run_heroctl(machine: Machine, *arguments: str | Path, last_line_only: bool = False) -> None:
    """Run a heroctl command on a machine, and print it with its output."""
    program, *words = map(str, [*machine.command_prefix, HEROCTL, *arguments])
    shown = f"[{machine.name}] heroctl {shlex.join(map(str, arguments))}"
    environment = {"HEROCTL_CONFIG": str(machine.config_file)}
    run(Path(program), words, environment, shown=shown, last_line_only=last_line_only)


def capture_heroctl(machine: Machine, *arguments: str) -> str:
    """Return the output of a heroctl command that needs no network."""
    environment = os.environ | {"HEROCTL_CONFIG": str(machine.config_file)}
    return subprocess.check_output([HEROCTL, *arguments], env=environment, text=True)


def read_shared_settings(machine: Machine) -> dict[str, Any]:
    """Return the effective backup and alert settings of a machine, without its key's path."""
    config = json.loads(capture_heroctl(machine, "config", "show", "-o", "json"))
    return {"backup": config["backup"] | {"encryption_key_file": None}, "alerts": config["alerts"]}


def wait_for_backup(site: EmptySite) -> None:
    """Wait until a scheduled backup is in the bucket and has been verified."""
    with connect(site.machines[0]) as client:

        def is_stored() -> bool:
            runs = client.get("/v1/backup/runs").body["items"]
            return any(run["copies"].get(DESTINATION, {}).get("state") == "ok" for run in runs)

        site.wait(is_stored, "a backup is in the bucket")


@contextmanager
def provide_infrastructure(
    directory: Path, *, namespaces: bool
) -> Iterator[tuple[S3Server, Namespaces | None]]:
    """Run the S3 server and, with `namespaces`, a private network for it and all machines."""
    directory.mkdir()
    with ExitStack() as stack:
        if not namespaces:
            yield stack.enter_context(s3_server(directory)), None
            return
        network = stack.enter_context(closing(Namespaces([*OLD_MACHINES, *NEW_MACHINES])))
        network.make()
        network.enter_hub()
        os.environ["no_proxy"] = HUB_IP  # A proxy cannot be reached from this network.
        yield stack.enter_context(run_minio(directory, HUB_IP)).server, network


def run_demo(jobs: int, *, namespaces: bool) -> None:
    """Run the demo in a temporary directory."""
    if namespaces and os.geteuid() != 0:
        raise DemoFailed("--namespaces needs root")
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-rebuild-") as name,
        provide_infrastructure(Path(name, "provider"), namespaces=namespaces) as (bucket, network),
    ):
        try:
            RebuildDemo(Path(name), bucket, network).run(jobs)
        except HeroctlError as error:
            raise DemoFailed(str(error)) from error


def main() -> int:
    """Return 0 if all data was restored, 1 on failure, or 130 after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="scripts/demo-rebuild", description=__doc__)
    parser.add_argument(
        "--jobs", type=int, default=1000, help="number of jobs besides the examples"
    )
    parser.add_argument(
        "--namespaces",
        action="store_true",
        help="give each machine a network namespace, and use the MinIO of scripts/test --system",
    )
    arguments = parser.parse_args()
    return run_to_exit_code(lambda: run_demo(arguments.jobs, namespaces=arguments.namespaces))


if __name__ == "__main__":
    sys.exit(main())
