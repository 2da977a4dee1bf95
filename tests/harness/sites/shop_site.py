"""The shop's cluster, machines and proxies, and the terminal of its operator."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from heroctl_cli.local.agents import LocalAgent
from heroctl_core import Client
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.operators.hints import PrintedCommand, parse_steps
from tests.harness.paths import PROGRAMS, ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.servers.proxies import LOOPBACK, WRITER_RULES, RealProxy
from tests.harness.sites.shop_traffic import HOST, ShopTraffic

REDIS_MACHINE = "m1"
WORKER_COUNT = 2
WORKER_CONCURRENCY = 2

_REDIS_PROGRAM = ROOT / ".run/redis/bin/redis-server"
_REDIS = (
    f'exec "{_REDIS_PROGRAM}" --bind "$BIND_ADDRESS" --port "$PORT_REDIS" --dir "$VOLUME_DATA" '
    '--requirepass "$REDIS_PASSWORD" --appendonly yes --appendfsync always'
)
_GUNICORN = (
    f'exec "{sys.executable}" -m gunicorn shop_app:web --bind "$BIND_ADDRESS:$PORT_HTTP" '
    "--preload --workers 2 --no-control-socket"
)
_CELERY = [
    *(sys.executable, "-m", "celery", "--app=shop_app:queue", "worker"),
    *(f"--concurrency={WORKER_CONCURRENCY}", "--without-mingle", "--without-gossip"),
]
# A machine has its own boot id and process ids. The shell stays as its init process.
_BOOT = [
    *("setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--kill-child", "--mount-proc"),
    *("sh", "-c", 'mount --bind boot_id /proc/sys/kernel/random/boot_id && "$@"; exit', "init"),
]


class ShopSite:
    """Three nodes, and the machines and proxies that are added to them until `stack` closes."""

    def __init__(self, cluster: ForkedCluster, directory: Path, stack: ExitStack) -> None:
        self.cluster = cluster
        self.directory = directory
        self._stack = stack
        self.traffic = ShopTraffic(directory / "tasks.log")
        self.machines: dict[str, LocalAgent] = {}
        self.proxies: dict[str, RealProxy] = {}
        self._addresses = [node.api for node in cluster.nodes.values()]
        self._token_file = cluster.make_token()
        [self._redis_port] = find_free_ports(1)

    def run(self, *words: object, exit_code: int = 0) -> str:
        """Run a `heroctl` command, check its exit code, and return all of its output."""
        result = self._run(*words)
        output = result.stdout + result.stderr
        print(time.strftime("%X"), "$ heroctl", *words, f"\n{output}")
        assert result.returncode == exit_code, output
        return output

    def wait_for_output(self, command: str, *texts: str) -> str:
        """Repeat a `heroctl` command until its output contains all `texts`, and return it."""
        output = ""

        def has_texts() -> bool:
            nonlocal output
            result = self._run(*command.split())
            output = result.stdout + result.stderr
            return all(text in output for text in texts)

        try:
            wait(has_texts, every_s=1)
        finally:
            print(time.strftime("%X"), f"$ heroctl {command}\n{output}")
        return output

    def write_release(self, version: str) -> Path:
        """Write the shop's jobs and route to a file for `heroctl apply`."""
        # The alert for a stalled job takes the sum of the last three.
        update = {"min_healthy_s": 2, "deadline_s": 45, "drain_s": 1, "stop_s": 15}
        common = {"run_by": "heroctl", "secrets": {"REDIS_PASSWORD": "redis"}, "update": update}
        env = {
            "VERSION": version,
            "PYTHONPATH": str(PROGRAMS),
            "REDIS_PORT": str(self._redis_port),
            "TASK_LOG": str(self.traffic.task_log),
        }
        specs: dict[str, dict[str, Any]] = {
            "redis": {
                "command": ["sh", "-c", _REDIS],
                "machines": [REDIS_MACHINE],
                "ports": {"redis": 6379},
                "host_ports": {"redis": self._redis_port},
                "health": {"port": "redis"},
                "volumes": [{"name": "data", "path": "/data"}],
            },
            "web": {
                "command": ["sh", "-c", _GUNICORN],
                "env": env,
                "replicas": 3,
                "ports": {"http": 8000},
                "health": {"port": "http", "path": "/healthz"},
            },
            "worker": {"command": _CELERY, "env": env, "replicas": WORKER_COUNT},
        }
        if version == "broken":
            # Without a health check, a worker that is slow to crash would count as ready.
            specs["worker"]["update"] = update | {"min_healthy_s": 40}
        jobs = [{"kind": "job", "name": name, "spec": common | specs[name]} for name in specs]
        route = {"host": HOST, "job": "web", "port": 8000, "tls": False}
        file = self.directory / f"{version}.json"
        file.write_text(json.dumps([*jobs, {"kind": "ingress", "name": "shop", **route}]))
        return file

    def is_redis_password(self, password: str) -> bool:
        """Return whether Redis accepts `password`. Raise an OSError if Redis is down."""
        with socket.create_connection((LOOPBACK, self._redis_port), DEADLINE_S) as connection:
            connection.sendall(f"AUTH {password}\r\n".encode())
            return connection.recv(1) == b"+"

    def add_machine(self, name: str) -> None:
        """Enroll a new machine, and boot it."""
        while (ports := find_free_ports(6)) != sorted(ports):
            pass  # The process's block of ports wrapped around.
        agent = LocalAgent(self.cluster, name, range(ports[0], ports[-1] + 1), command_prefix=_BOOT)
        agent.directory.mkdir(mode=0o700)
        self.machines[name] = agent
        self.enroll(name)
        self._stack.callback(self.cut_power, name)
        self.boot(name)

    def enroll(self, name: str) -> None:
        """Register a machine, and give it its token."""
        result = self._run("agent", "token", name, "--address", LOOPBACK)
        assert result.returncode == 0, result.stderr
        write_atomic(self.machines[name].token_file, result.stdout.encode())

    def boot(self, name: str) -> None:
        """Start a machine with a new boot id."""
        (self.machines[name].directory / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self.machines[name].start()

    def cut_power(self, name: str) -> None:
        """Kill a machine's init process, and with it the agent and all jobs."""
        agent = self.machines[name]
        if (process := agent.process) is not None:
            children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
            for pid in children.read_text().split():
                os.kill(int(pid), signal.SIGKILL)
                process.wait(DEADLINE_S)
            agent.stop(kill=True)

    def list_live_machines(self) -> set[str]:
        """Return the machines that have power."""
        return {name for name, agent in self.machines.items() if agent.process is not None}

    def count_job_starts(self) -> int:
        """Return how often the agents have started a replica."""
        logs = [agent.log_file.read_text() for agent in self.machines.values()]
        return sum(log.count(": start job ") for log in logs)

    def add_proxy(self, name: str) -> None:
        """Start nginx with a registered writer, which is killed when the proxy is closed."""
        rules = [rule | {"name": name} if rule["name"] == "edge" else rule for rule in WRITER_RULES]
        with Client(self._addresses, token_file=self._token_file) as client:
            client.acl.policies.put(name, rules)
            token = client.acl.tokens.put(name, [name]).text or ""
        proxy = self._stack.enter_context(RealProxy("nginx", self.directory / name))
        writer = proxy.start_writer(",".join(self._addresses), token, f"--name={name}")
        proxy.callback(writer.kill)
        self.proxies[name] = proxy

    def _run(self, *words: object) -> subprocess.CompletedProcess[str]:
        env = {
            "HOME": str(self.directory),
            "HEROCTL_ADDR": ",".join(self._addresses),
            "HEROCTL_TOKEN_FILE": str(self._token_file),
        }
        return run_command(*words, env=env, cwd=self.directory, timeout_s=3 * DEADLINE_S)


def find_printed_command(output: str, start: str) -> tuple[str, ...]:
    """Return the arguments of the first `heroctl` command in `output` that begins with `start`."""
    for line in output.splitlines():
        for step in parse_steps(line, ()):
            if isinstance(step, PrintedCommand) and " ".join(step.words).startswith(start):
                return step.words
    raise AssertionError(f"heroctl {start} is not in the output:\n{output}")


@contextmanager
def run_site(directory: Path) -> Iterator[ShopSite]:
    """Run three nodes, three machines and two proxies, without any jobs."""
    blocks = {"limits": {"node_silence_s": 30}}
    with ForkedCluster(directory / "cluster", blocks=blocks) as cluster, ExitStack() as stack:
        cluster.start()
        cluster.wait_ready()
        site = ShopSite(cluster, directory, stack)
        for name in ("m1", "m2", "m3"):
            site.add_machine(name)
        for name in ("edge-1", "edge-2"):
            site.add_proxy(name)
        yield site
