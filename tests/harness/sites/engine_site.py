"""One node, nginx, and an agent with Podman or a Docker daemon. It needs private namespaces."""

from __future__ import annotations

import http.client
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration import enroll_machine
from heroctl_core.values.jobs.status import JobStatus, derive_status
from tests.harness.forked import ForkedCluster
from tests.harness.machines.containers import containers
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.servers.proxies import RealProxy

DOCKER = ROOT / ".run" / "docker"  # scripts/test --system unpacks Debian's packages here.
SERVE_VERSION = 'echo -n "$VERSION" > /index.html; exec httpd -f -p 8080 -h /'
# The agent and the tests reach the engine through this command.
ENGINE_COMMAND = """#!/bin/sh
if [ -e {outage} ]; then echo "Error: the engine is down" >&2; exit 1; fi
exec {command} "$@"
"""


@dataclass(slots=True)
class EngineSite:
    """The running site, whose machine is m1."""

    engine: str
    directory: Path
    client: Client
    proxy: RealProxy
    agent_env: dict[str, str]
    ports: list[int]
    agent: subprocess.Popen[bytes] | None = None
    is_released: bool = False

    @property
    def log(self) -> Path:
        """The agent's log."""
        return self.directory / "agent.log"

    @property
    def outage(self) -> Path:
        """The file that makes every call of the engine fail while it exists."""
        return self.directory / "outage"

    def run(self, *words: object) -> str:
        """Run a command of the engine that must succeed, and return its output."""
        command = [str(self.directory / "bin" / self.engine), *map(str, words)]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    def start_agent(self, *, is_released: bool = False) -> None:
        """Replace the agent with that of this checkout, or of the latest release."""
        self.stop_agent()
        command = [sys.executable, "-Pm", "heroctl_cli", "agent", "--machine=m1"]
        command += [f"--driver={self.engine}", f"--data-dir={self.directory}/agent"]
        command += ["--driver=process", f"--ports={min(self.ports)}-{max(self.ports)}"]
        command.append("--job-user=root")  # No other user can enter the test's directory.
        env = os.environ | self.agent_env
        if is_released:
            env["PYTHONPATH"] = os.environ["TEST_RELEASE"]
        with self.log.open("ab") as log:
            self.agent = subprocess.Popen(command, env=env, stdout=log, stderr=log)
        self.is_released = is_released

    def stop_agent(self) -> None:
        """Stop the agent, if it runs."""
        if self.agent is not None:
            self.agent.terminate()
            self.agent.wait()

    def put(self, job: str, version: str, **keys: Any) -> None:
        """Put a web service that answers with `version`. A key that is None is left out."""
        spec = {
            "run_by": "heroctl",
            "machines": ["m1"],
            "image": "localhost/app:1",
            "command": ["sh", "-c", SERVE_VERSION],
            "env": {"VERSION": version},
            "ports": {"http": 8080},
            "health": {"port": "http", "path": "/"},
            "update": {"min_healthy_s": 0, "drain_s": 1, "stop_s": 0},
        }
        self.client.jobs.put(job, {k: v for k, v in (spec | keys).items() if v is not None})

    def deploy(self, job: str, version: str, state: str = "stable", **keys: Any) -> JobStatus:
        """Put a job, and wait until it has `state`."""

        def check() -> JobStatus | None:
            status = derive_status(self.client.jobs.get(job), 0)
            return status if status.state == state else None

        self.put(job, version, **keys)
        return wait(check, 90, every_s=0.2)

    def delete(self, job: str) -> None:
        """Delete a job, and wait until the agent has removed it."""
        self.client.jobs.delete(job)
        wait(lambda: job not in self._read_reported_jobs(), 60, every_s=0.2)

    def identify(self, job: str) -> set[tuple[str, str]]:
        """Return the id and start time of each of the job's containers."""
        identities = set()
        for name in self.run("ps", "-aq", f"--filter=name=heroctl-m1-{job}-").split():
            try:
                identities.add((name, self.run("inspect", "--format={{.State.StartedAt}}", name)))
            except subprocess.CalledProcessError:
                continue  # It was removed in the meantime.
        return identities

    def _read_reported_jobs(self) -> Any:
        status = self.client.nodes.get("m1").status
        assert status is not None
        return status["jobs"]

    def find_port(self, job: str) -> int | None:
        """Return the port that the agent reports for the job."""
        endpoints = self._read_reported_jobs()[job]["endpoints"]
        return endpoints[0][1] if endpoints else None

    def fetch(self, job: str) -> str | None:
        """Return the job's page, or None if it is not ready."""
        if (port := self.find_port(job)) is None:
            return None
        with closing(http.client.HTTPConnection("127.0.0.1", port, 30)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().read().decode()


@contextmanager
def run_engine_site(engine: str, directory: Path) -> Iterator[EngineSite]:
    """Start everything but the agent in `directory`, and stop it when the block ends."""
    with ExitStack() as stack:
        script = stack.enter_context(run_engine(engine, directory))
        cluster = stack.enter_context(ForkedCluster(directory / "cluster", size=1))
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        address = cluster.nodes["node-1"].api
        token_file = cluster.make_token()
        client = stack.enter_context(Client(address, token_file=token_file))
        proxy = stack.enter_context(RealProxy("nginx", directory / "proxy"))
        proxy.start_writer(address, token_file.read_text().strip(), "--name=edge")
        env = {
            "PATH": f"{script.parent}:{os.environ['PATH']}",
            "HEROCTL_ADDR": address,
            "HEROCTL_TOKEN": enroll_machine(client, "m1", address="127.0.0.1"),
        }
        site = EngineSite(engine, directory, client, proxy, env, find_free_ports(20))
        stack.callback(site.stop_agent)
        yield site


@contextmanager
def run_engine(engine: str, directory: Path) -> Iterator[Path]:
    """Run a private engine that has the test images, and yield its command."""
    start_engine = _run_docker if engine == "docker" else _run_podman
    with start_engine(directory / "engine") as words:
        (script := directory / "bin" / engine).parent.mkdir()
        command = shlex.join(words)
        script.write_text(ENGINE_COMMAND.format(outage=directory / "outage", command=command))
        script.chmod(0o755)
        _import_images(script, directory / "image.tar")
        yield script


def _import_images(engine: Path, archive: Path) -> None:
    """Create the images `app`, `data` and `nested` from BusyBox. The last two declare a volume."""
    with tarfile.open(archive, "w") as tar:
        tar.add("/usr/bin/busybox", "bin/busybox")
        for tool in ("sh", "httpd", "cat"):
            link = tarfile.TarInfo(f"bin/{tool}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            tar.addfile(link)
    for name, volume in {"app": None, "data": "/data", "nested": "/db/data/"}.items():
        options = [f"--change=VOLUME {volume}"] if volume else []
        subprocess.run([engine, "import", *options, archive, f"localhost/{name}:1"], check=True)


@contextmanager
def _run_podman(directory: Path) -> Iterator[list[str]]:
    """Yield the command of a private Podman."""
    settings = '[containers]\ncgroups = "disabled"\nnetns = "slirp4netns"\n'
    with containers(directory, settings) as engine:
        variables = [f"{name}={value}" for name, value in engine.env.items()]
        yield [*engine.command_prefix, "env", *variables, str(shutil.which("podman"))]


@contextmanager
def _run_docker(directory: Path) -> Iterator[list[str]]:
    """Run a Docker daemon with its files in the private /run, and yield its client's command."""
    directory.mkdir()
    (directory / "daemon.json").write_text('{"deprecated-key-path": "/run/docker-key.json"}')
    host = "--host=unix:///run/docker-test.sock"
    cgroup = Path(f"heroctl-test-{os.urandom(4).hex()}")
    client = [f"{DOCKER}/usr/bin/docker", f"--config={directory}", host]
    command = [f"{DOCKER}/usr/sbin/dockerd", host, f"--config-file={directory}/daemon.json"]
    command += ["--data-root=/run/docker-data", "--storage-driver=vfs", "--iptables=false"]
    command += [f"--cgroup-parent=/{cgroup}"]
    # The daemon's containerd would create /opt/containerd.
    command = [
        "unshare",
        "--mount",
        "sh",
        "-ec",
        'mount -t tmpfs none /opt; exec "$@"',
        "sh",
        *command,
    ]
    env = {"PATH": f"{DOCKER}/usr/sbin:{DOCKER}/usr/bin:{os.environ['PATH']}"}
    with (directory / "log").open("ab") as log:
        daemon = subprocess.Popen(command, env=env, stdout=log, stderr=log)
    try:
        info = [*client, "info"]
        wait(lambda: subprocess.run(info, capture_output=True).returncode == 0, 60, every_s=0.5)
        yield client
    finally:
        ids = subprocess.run([*client, "ps", "-aq"], capture_output=True, text=True).stdout.split()
        subprocess.run([*client, "rm", "--force", *ids], capture_output=True)
        daemon.terminate()
        daemon.wait()
        if (path := "/sys/fs/cgroup" / cgroup).exists():
            path.rmdir()
