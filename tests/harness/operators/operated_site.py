"""Machines on loopback for the scenarios of the test operator, and the check that ends each one."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import yaml

from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.services.backup_records.backup_records import LOCAL_PREFIX
from tests.harness import fast_timers
from tests.harness.forked import run_command, start_command
from tests.harness.injectors.damage import overwrite
from tests.harness.operators.hint_operator import Operator
from tests.harness.polling import wait

CLUSTER: Final = "demo"
YES: Final = ("--yes", "--confirm-cluster", CLUSTER)
HOUR_S: Final = 3600
DAY_S: Final = 24 * HOUR_S
_POLL_S: Final = 0.05


class OperatedSite:
    """The machines of one cluster, its recovery kit and its backup directory.

    Attributes:
        writes: The settings that must survive the scenario.
        constants: The product's constants to replace in processes that start from now on.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = directory / "store"
        self.kit = directory / "kit"
        self.store.mkdir()
        self.writes: set[str] = set()
        self.constants = dict(fast_timers.SHORT_INTERVALS)
        self.machines: list[SiteMachine] = []
        self.clock_file = directory / "clock"
        self.prepare_process = partial(fast_timers.install, self.clock_file, self.constants)
        fast_timers.advance_clock(self.clock_file, 0)

    def add_machine(self) -> SiteMachine:
        """Return a new machine without any files."""
        self.machines.append(SiteMachine(self, f"m{len(self.machines) + 1}"))
        return self.machines[-1]

    def create_cluster(self, *, is_key_confirmed: bool = True) -> SiteMachine:
        """Start a cluster of one node, with a snapshot and a later write in its backups."""
        node = self.add_machine()
        node.must(*node.init_command)
        node.start()
        node.wait_for_snapshot()
        if is_key_confirmed:
            node.must("key", "confirm", self.kit)
        node.write("first")
        return node

    def list_snapshots(self) -> list[Path]:
        """Return the stored snapshots, oldest first."""
        return sorted(self.store.glob("*.tar.gz"), key=os.path.getmtime)

    def list_segments(self) -> list[Path]:
        """Return the stored change segments, oldest first."""
        return sorted(self.store.rglob("*.piece"), key=os.path.getmtime)

    def check_backups(self) -> None:
        """Check that every write survives the loss of all nodes."""
        self.close()
        replacement = self.add_machine()
        replacement.must(*replacement.recover_command, *YES)
        replacement.start()
        assert self.writes <= replacement.list_writes(), "the backups lack writes"

    def close(self) -> None:
        """Kill every node."""
        for machine in self.machines:
            machine.kill()


class SiteMachine:
    """A directory with its own ports, in which commands and a server run."""

    def __init__(self, site: OperatedSite, name: str) -> None:
        self.site = site
        self.directory = site.directory / name
        self.config_file = self.directory / "server.yaml"
        self.key_file = self.directory / "backup.key"
        self.data_dir = self.directory / "data"
        port = _find_raft_port()
        self.address = f"127.0.0.1:{port}"
        self.api_address = f"127.0.0.1:{port - 1}"
        self.recover_command: tuple[object, ...] = ("recover", site.store)
        self.init_command: tuple[object, ...] = (
            *("init", "--cluster", CLUSTER, "--backup", site.store),
            *("--kit", site.kit, "--address", self.address),
        )
        self._log_file = site.directory / f"{name}.log"
        self._env = {"HOME": str(site.directory), "HEROCTL_CONFIG": str(self.config_file)}
        self._process: subprocess.Popen[bytes] | None = None

    @contextmanager
    def operate(
        self,
        manual_steps: Mapping[str, Callable[[], object]] | None = None,
        *,
        situation: str | None = None,
        accepted_loss: str | None = None,
        **placeholders: object,
    ) -> Iterator[Operator]:
        """Provide an operator at this machine, then check that old and new writes are safe."""
        site = self.site
        known = {"KIT": site.kit, "URL": site.store, "HOST": self.address}
        operator = Operator(
            self, known | placeholders, manual_steps or {}, situation, accepted_loss
        )
        yield operator
        assert site.writes <= self.list_writes(), "following the advice gave up writes"
        self.wait_for_snapshot()
        self.write("last")
        operator.resolve_status()
        site.check_backups()

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Run a `heroctl` command. One that sets up a node gets this machine's ports."""
        site = self.site
        if arguments[0] in ("join", "recover"):
            arguments += ("--address", self.address)
            if "--key-file" not in arguments:  # At a terminal, the command would ask for the kit.
                arguments += ("--key-file", site.kit)
        return run_command(
            *arguments, env=self._env, cwd=site.directory, prepare=site.prepare_process
        )

    def must(self, *arguments: object) -> str:
        """Run a `heroctl` command that must succeed, and return its output."""
        result = self.run(*arguments)
        assert result.returncode == 0, f"{arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def start(self) -> None:
        """Start the server unless it is running, and wait until it responds."""
        site = self.site
        process = self._process = self._process or start_command(
            ["server"], self._env, site.directory, self._log_file, site.prepare_process
        )
        wait(lambda: process.poll() is not None or self.get("/v1/status"), every_s=_POLL_S)
        assert process.poll() is None, self._log_file.read_text()

    def stop(self) -> None:
        """Stop the server cleanly."""
        if self._process is not None:
            self._process.terminate()
            self._process.wait()
            self._process = None

    def wait_for_exit(self) -> None:
        """Wait until the server has stopped by itself."""
        process = self._process
        assert process is not None
        wait(lambda: process.poll() is not None, every_s=_POLL_S)

    def kill(self) -> None:
        """End the server as a power failure does."""
        if self._process is not None:
            self._process.kill()
        self.stop()

    def restart(self) -> None:
        """Stop the server and start it again."""
        self.stop()
        self.start()

    def reload(self) -> None:
        """Make the running server read server.yaml again, and wait until it has."""

        def count_reloads() -> int:
            return self._log_file.read_text().count(" was reloaded: ")

        assert self._process is not None
        before = count_reloads()
        self._process.send_signal(signal.SIGHUP)
        wait(lambda: count_reloads() > before, every_s=_POLL_S)

    def join(self, member: SiteMachine) -> None:
        """Join the cluster of `member`, and wait until this node is a voter."""
        self.must("join", member.address)
        self.start()
        wait(
            lambda: any(
                (each["address"], each["role"]) == (self.address, "voter")
                for each in self.get("/v1/status")["members"]
            ),
            every_s=_POLL_S,
        )

    def skip_time(self, seconds: int) -> None:
        """Move the wall clock of all machines, and the time of this node's cluster, forward.

        A scheduled backup that this skips is made up first, so that it cannot follow a later step.
        """
        due_at = wait(lambda: self.get("/v1/backup/status"), every_s=_POLL_S)["next_run"]

        def has_caught_up() -> bool:
            runs = (run for run in self.get("/v1/backup/runs")["items"] if not run["by_hand"])
            return any(run["scheduled_at"] >= due_at and run["ended_at"] for run in runs)

        fast_timers.advance_clock(self.site.clock_file, seconds)
        self.must("cluster", "sync-time", "--yes")
        if self.get("/v1/backup/status")["next_run"] != due_at:
            wait(has_caught_up, every_s=_POLL_S)

    def take_image(self) -> Callable[[], None]:
        """Copy the machine's disk, and return the function that rolls the machine back to it."""
        self.stop()
        image = shutil.copytree(self.data_dir, self.directory / "image")
        self.start()

        def roll_back() -> None:
            self.discard_data()
            image.rename(self.data_dir)
            self.start()

        return roll_back

    def discard_data(self) -> None:
        """Kill the server and delete its data directory."""
        self.kill()
        shutil.rmtree(self.data_dir)

    def find_safety_copy(self) -> Path:
        """Return the newest safety copy that a restore has saved."""
        return max(self.data_dir.glob("backups/before-restore-*.tar.gz"), key=os.path.getmtime)

    def connect(self) -> Client:
        """Return a client for the server's socket."""
        return Client([f"unix:{self.data_dir / 'heroctl.sock'}"], fail_fast=True).within(60)

    def get(self, path: str) -> Any:
        """Return the body of a GET request."""
        with self.connect() as client:
            return client.get(path).body

    def write(self, name: str, *, flush: bool = True) -> None:
        """Write a setting that must survive, and wait until it is backed up."""
        with self.connect() as client:
            wait(lambda: client.settings.put(name, 1), every_s=_POLL_S)
            self.site.writes.add(name)
            if flush:
                request = partial(client.request, "POST", "/v1/backup/flush", body={})
                wait(lambda: not request().body["behind"], every_s=_POLL_S)

    def list_writes(self) -> set[str]:
        """Return the names of the cluster's settings."""
        page = wait(lambda: self.get("/v1/settings"), every_s=_POLL_S)
        return {item["name"] for item in page["items"]}

    def wait_for_snapshot(self) -> None:
        """Wait until every copy of the newest snapshot is verified.

        Only a node's own copy may be missing, because it is lost together with the node's disk.
        """

        def is_stored() -> bool:
            snapshots = self.get("/v1/backup/status")["snapshots"]
            if not snapshots:
                return False
            states = {
                state
                for location, state in snapshots[0]["copies"].items()
                if not (location.startswith(LOCAL_PREFIX) and state == "missing")
            }
            return states == {"ok"}

        wait(is_stored, every_s=_POLL_S)

    def write_config(self, **backup: object) -> None:
        """Write the server.yaml of a cluster of one that does not share its configuration."""
        config = {
            "cluster": {"name": CLUSTER, "bootstrap_expect": 1},
            "node": {"name": self.directory.name, "data_dir": str(self.data_dir)},
            "raft": {"listen": self.address},
            "api": {"listen": self.api_address},
            "backup": self._build_backup_settings(backup),
        }
        self.directory.mkdir(exist_ok=True)
        self.config_file.write_text(json.dumps(config))

    def edit_config(self, **blocks: object) -> None:
        """Replace blocks of server.yaml."""
        config = yaml.safe_load(self.config_file.read_text())
        self.config_file.write_text(json.dumps(config | blocks))

    def install_key(self) -> None:
        """Copy the site's key to this machine, and name it in a handwritten server.yaml."""
        self.write_config(encryption_key_file=str(self.key_file))
        shutil.copy(self.site.kit, self.key_file)

    def share_backups(self, **settings: object) -> None:
        """Change the cluster's shared backup settings."""
        self.must("config", "share", self.write_shared_settings(**settings))

    def write_shared_settings(self, **settings: object) -> Path:
        """Write a file for `heroctl config share`, and return its path."""
        path = self.site.directory / "shared.yaml"
        path.write_text(json.dumps({"backup": self._build_backup_settings(settings)}))
        return path

    def _build_backup_settings(self, changes: Mapping[str, object]) -> dict[str, object]:
        storage = {"type": "local", "path": str(self.site.store)}
        return {"enabled": True, "storage": storage, "continuous": {"every_s": 60}, **changes}


def move_away(path: Path) -> Callable[[], object]:
    """Make a file or directory disappear, and return the function that brings it back."""
    hidden = path.rename(path.with_name(f"{path.name}.away"))
    return partial(hidden.rename, path)


def corrupt(path: Path) -> None:
    """Flip a byte in the second half of a file."""
    content = bytearray(path.read_bytes())
    content[len(content) * 3 // 4] ^= 0xFF
    overwrite(path, bytes(content))


def _find_raft_port() -> int:
    """Return a free port. The one below it, which the API uses, is free too."""
    while True:
        api, raft = find_free_ports(2)
        if raft == api + 1:
            return raft
