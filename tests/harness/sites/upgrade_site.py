"""A site in which each process runs a release of its own: nodes, clients, an agent and nginx."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from heroctl_cli.local.agents import LocalAgent
from heroctl_cli.local.cluster import LocalCluster, build_exit_with_parent_command
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.pki import CA_CERTIFICATE
from heroctl_core.orchestration import read_job_status
from tests.harness.polling import wait
from tests.harness.programs import upgrade_programs
from tests.harness.servers.proxies import RealProxy
from tests.harness.workloads import Journal

_HEROCTL = ("-m", "heroctl_cli")
_TIMEOUT_S = 120
_LOG_TAIL = 3000  # characters
_WRITERS = 9  # three nodes, and six threads of the clients


class Acknowledgment(NamedTuple):
    """A write or call that succeeded. The key starts with the name of its writer."""

    key: str
    revision: int
    began_s: float
    ended_s: float


class UpgradeSite(ExitStack):
    """The site, whose processes end with the `with` block. A release is a path for PYTHONPATH."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        (backups := directory / "backups").mkdir()
        self.storage = {"type": "local", "name": "near", "path": str(backups)}
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": self.storage}
        blocks = {"backup": backup | {"continuous": {"every_s": 1}}}
        self.cluster = LocalCluster(directory / "cluster", tls=True, blocks=blocks)
        self.journal = Journal(directory / "journal")
        self._records = directory / "records"
        self._records.touch()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._env = {
            "HEROCTL_ADDR": ",".join(f"https://{n.api}" for n in self.cluster.nodes.values()),
            "HEROCTL_CACERT": str(self.cluster.tls_dir / CA_CERTIFICATE),
            "PYTHONSAFEPATH": "1",  # The working directory must not hide the release.
        }

    def start(self, release: Path) -> None:
        """Start the nodes, the agent, the proxy with its writer, and the clients."""
        for name in self.cluster.nodes:
            self.start_node(name, release)
        self.wait_until_connected()
        self.client = self.enter_context(
            Client(
                self._env["HEROCTL_ADDR"],
                ca_file=self._env["HEROCTL_CACERT"],
                token_file=self.cluster.make_token(),
            ).within(_TIMEOUT_S)
        )
        self._spawn("clients", release, upgrade_programs.__file__, "clients", self._records)
        while (ports := find_free_ports(8)) != sorted(ports):
            pass  # The process's block of ports wrapped around.
        self._agent = LocalAgent(self.cluster, "m1", range(ports[0], ports[-1] + 1))
        self._agent.directory.mkdir()
        self._agent.token_file.touch(0o600)
        token = self.run(release, "agent", "token", "m1", "--address=127.0.0.1")
        self._agent.token_file.write_text(token)
        self.callback(self._agent.close)
        self.start_agent(release)
        self.proxy = self.enter_context(RealProxy("nginx", self.directory / "proxy"))

    def start_node(self, name: str, release: Path) -> None:
        node = self.cluster.nodes[name]
        arguments = (upgrade_programs.__file__, "node", self._records, node.config_file)
        node.process = self._spawn(name, release, *arguments)

    def start_agent(self, release: Path) -> None:
        agent = self._agent
        options = ["--machine=m1", "--driver=process", f"--data-dir={agent.data_dir}"]
        options.append("--job-user=root")  # No other user can enter the test's directory.
        ports = f"--ports={agent.ports[0]}-{agent.ports[-1]}"
        agent.process = self._spawn(
            "agent", release, *_HEROCTL, "agent", *options, ports, token_file=agent.token_file
        )

    def start_writer(self, release: Path, token: str, *options: str) -> None:
        self._processes["writer"] = self.proxy.start_writer(
            self._env["HEROCTL_ADDR"], token, *options, PYTHONPATH=str(release), **self._env
        )

    def stop(self, name: str) -> None:
        """Stop a process with SIGTERM, and require a clean exit."""
        self._check_processes()
        process = self._processes.pop(name)
        process.terminate()
        assert process.wait(_TIMEOUT_S) == 0, self._read_log(name)[-_LOG_TAIL:]

    def stop_embedded_calls(self) -> None:
        """Make the nodes stop calling their extension, and wait for the calls in progress."""
        for name in self.cluster.nodes:
            self._processes[name].send_signal(signal.SIGUSR1)
            wait(lambda n=name: upgrade_programs.STOPPED_WRITING in self._read_log(n), every_s=0.05)  # type: ignore[misc]

    def run(self, release: Path, *words: object) -> str:
        """Run a `heroctl` command as the operator, and return its output."""
        done = subprocess.run(
            [sys.executable, *_HEROCTL, *map(str, words)],
            env=self._build_env(release, self.cluster.token_file),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def wait_until_connected(self) -> None:
        """Wait until every node has the mode NORMAL, and is connected to all members."""

        def is_connected(name: str) -> bool:
            with self.cluster.nodes[name].client() as client:
                return all(member.connected for member in client.members.list())

        self.cluster.wait_for_all_voters()
        wait(lambda: all(map(is_connected, self.cluster.nodes)), every_s=0.1)

    def wait_for_writes(self) -> None:
        """Wait until every writer has had some more writes acknowledged."""

        def count_by_writer() -> Counter[str]:
            self._check_processes()
            return Counter(each.key.rpartition("/")[0] for each in self.read_acknowledgments())

        wait(lambda: len(count_by_writer()) == _WRITERS, every_s=0.1)
        before = count_by_writer()
        wait(lambda: all(n >= before[w] + 3 for w, n in count_by_writer().items()), every_s=0.1)

    def deploy(self, job: str, version: str, *, drain_s: int = 0) -> None:
        """Run a version of a job, and wait until it answers through nginx."""
        self.run_job(job, version, drain_s=drain_s)
        self.proxy.expect(version, f"{job}.test")

    def run_job(self, job: str, version: str, *, drain_s: int) -> None:
        """Put a job with its route, and wait until only that version runs."""

        def has_settled() -> bool:
            self._check_processes()
            return (
                self.journal.list_running(job) == [f"m1 {version}"]
                and read_job_status(self.client, self.client.jobs.get(job)).state == "stable"
            )

        spec = self.journal.build_process_spec(version)
        spec["command"] = ["sh", "-c", 'echo "starting $VERSION"; exec "$@"', "-", *spec["command"]]
        spec["update"]["drain_s"] = drain_s
        self.client.jobs.put(job, spec)
        self.client.ingress.put(job, host=f"{job}.test", job=job, port=8080, tls=False)
        wait(has_settled, every_s=0.1)

    def read_acknowledgments(self) -> list[Acknowledgment]:
        lines = self._records.read_text().split("\n")[:-1]
        return [Acknowledgment(*json.loads(line)) for line in lines]

    def _check_processes(self) -> None:
        for name, process in self._processes.items():
            assert process.poll() is None, self._read_log(name)[-_LOG_TAIL:]

    def _find_log(self, name: str) -> Path:
        if name in self.cluster.nodes:
            return self.cluster.nodes[name].log_file
        return self.proxy.writer_log if name == "writer" else self.directory / f"{name}.log"

    def _read_log(self, name: str) -> str:
        return self._find_log(name).read_text()

    def _build_env(self, release: Path, token_file: Path) -> dict[str, str]:
        own = {"PYTHONPATH": str(release), "HEROCTL_TOKEN_FILE": str(token_file)}
        return os.environ | self._env | own

    def _spawn(
        self, name: str, release: Path, *words: object, token_file: Path | None = None
    ) -> subprocess.Popen[bytes]:
        command = [*build_exit_with_parent_command(), sys.executable, *map(str, words)]
        env = self._build_env(release, token_file or self.cluster.token_file)
        with self._find_log(name).open("ab") as log:
            process = subprocess.Popen(command, env=env, stdout=log, stderr=log)
        self.enter_context(process)
        self.callback(process.kill)
        self._processes[name] = process
        return process
