"""Run agent processes beside a local cluster, for `heroctl dev --agents`, scripts and tests."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from heroctl_core import Client
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.files.directory_locks import lock_dir
from heroctl_core.crypto.pki import CA_CERTIFICATE
from heroctl_core.orchestration import enroll_machine
from heroctl_core.orchestration.agent.service import PROCESSES_DIRECTORY
from heroctl_core.orchestration.drivers.processes import ProcessDriver

from .cluster import STOP_TIMEOUT_S, LocalCluster, build_exit_with_parent_command


@dataclass(slots=True)
class LocalAgent:
    """The agent of a machine on the loopback address. Its files are in the cluster's directory."""

    cluster: LocalCluster
    name: str
    ports: range
    driver: str = "process"
    env: Mapping[str, str] = field(default_factory=dict)  # Added to this process's environment.
    command_prefix: Sequence[str] = ()
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    @property
    def directory(self) -> Path:
        """The directory that holds the agent's token, log and data directory."""
        return self.cluster.directory / self.name

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"

    @property
    def token_file(self) -> Path:
        """The path of the agent's token, which `enroll` creates."""
        return self.directory / "token"

    @property
    def log_file(self) -> Path:
        """The file that collects the agent's output across restarts."""
        return self.directory / "agent.log"

    def enroll(self, client: Client) -> None:
        """Register the machine and give it a new token, which a running agent picks up."""
        self.directory.mkdir(mode=0o700, exist_ok=True)
        token = enroll_machine(client, self.name, address="127.0.0.1")
        write_atomic(self.token_file, token.encode() + b"\n")

    def start(self) -> None:
        """Start the agent without waiting for its first report."""
        ca_file = self.cluster.tls_dir / CA_CERTIFICATE
        scheme = "https://" if ca_file.exists() else ""
        # The user's shell may have the variables of another cluster.
        env = {name: value for name, value in os.environ.items() if not name.startswith("HEROCTL_")}
        env["HEROCTL_ADDR"] = ",".join(scheme + node.api for node in self.cluster.nodes.values())
        env["HEROCTL_TOKEN_FILE"] = str(self.token_file)
        if ca_file.exists():
            env["HEROCTL_CACERT"] = str(ca_file)
        command = [
            *(*build_exit_with_parent_command(), *self.command_prefix),
            *(sys.executable, "-m", "heroctl_cli", "agent", f"--machine={self.name}"),
            *(f"--driver={self.driver}", f"--data-dir={self.data_dir}"),
            f"--ports={self.ports[0]}-{self.ports[-1]}",
            f"--job-user={os.geteuid()}",  # Local jobs use the files of the user who started them.
        ]
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={**env, **self.env},
                start_new_session=True,
            )

    def stop(self, *, kill: bool = False) -> None:
        """Stop the agent with SIGTERM, or with SIGKILL if `kill` is set. Its jobs keep running."""
        if self.process is not None:
            (self.process.kill if kill else self.process.terminate)()
            self.process.wait(STOP_TIMEOUT_S)
            self.process = None

    def close(self) -> None:
        """Stop the agent and then its processes. Its orders stay, so `start` runs them again."""
        self.stop()
        if (directory := self.data_dir / PROCESSES_DIRECTORY).exists():
            with lock_dir(self.data_dir), ThreadPoolExecutor() as pool:
                driver = ProcessDriver(directory)
                configs = [instance.config for instance in driver.list_instances()]
                timeouts_s = [config.version.spec.update.stop_s for config in configs]
                list(pool.map(driver.stop, configs, timeouts_s))
