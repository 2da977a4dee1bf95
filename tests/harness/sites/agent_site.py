"""A site for the agent's system tests: three nodes, two machines, a registry, and nginx.

Machine m1 uses Podman. Machine m2 uses the Docker driver, with a `docker` command that records its
arguments and environment and then runs Podman's compatible command line.
"""

from __future__ import annotations

import fcntl
import hashlib
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from heroctl_cli.local.agents import LocalAgent
from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.report import MachineReport
from heroctl_core.values.jobs.status import JobStatus, derive_status
from tests.harness.forked import ForkedCluster
from tests.harness.machines.containers import Containers, containers
from tests.harness.polling import wait
from tests.harness.workloads import Journal

NGINX = shutil.which("nginx") or "/usr/sbin/nginx"
PORTS_PER_MACHINE = 20
# The version `crash-on-MACHINE` never listens there, and exits once the file `crash` exists.
# A request takes long enough to be in flight during a rollout, and fails if its container stops.
APP = """
record() { echo "$1 $HEROCTL_JOB $HEROCTL_MACHINE $VERSION 0" >> /journal/journal; }
trap "record stop; exit 0" TERM
record start
echo "version $VERSION"; echo "on $HEROCTL_MACHINE" >&2
if [ "$VERSION" = "crash-on-$HEROCTL_MACHINE" ]; then
  until [ -e /journal/crash ]; do sleep 0.2; done
  record stop; exit 1
fi
httpd -f -p "$PORT_HTTP" -h /www & wait
"""
PAGE = '#!/bin/sh\nsleep 0.5\nprintf "Content-Type: text/plain\\r\\n\\r\\n$VERSION"\n'
# After it has removed a container, `docker rm` returns only once nobody locks the file of calls.
DOCKER = """#!/bin/sh
{{ echo "$@"; env; }} >> {calls}
[ "$1" = rm ] || exec podman "$@"
podman "$@" && exec flock {calls} true
"""
ENGINE_SETTINGS = """[containers]
cgroups = "disabled"
netns = "slirp4netns"
volumes = ["{journal}:/journal"]
"""
# The second entry makes the local registry stand in for the one that Compose assumes.
REGISTRIES = """[[registry]]
location = "{registry}"
insecure = true
[[registry]]
prefix = "docker.io/library"
location = "{registry}"
insecure = true
"""
NGINX_CONFIG = """daemon off; pid {directory}/pid; error_log stderr; user root;
events {{}}
http {{ access_log off; {temp_paths} include {directory}/active.conf; }}
"""
# Retries by the proxy would hide the failures that the tests look for.
RELOAD = """sed 's/proxy_next_upstream .*/proxy_next_upstream off;/' routes.conf > next.conf
mv next.conf active.conf
kill -HUP {pid}
"""


@dataclass(slots=True)
class AgentSite:
    """The running site."""

    cluster: LocalCluster
    client: Client
    engine: Containers
    agents: dict[str, LocalAgent]
    journal: Journal
    registry: str
    proxy_port: int
    docker_calls: Path
    image: Path

    def push(self, tag: str, release: str) -> None:
        """Move a tag to a variant of the web service that has the variable RELEASE."""
        manifest = json.loads((self.image / "manifest.json").read_bytes())
        config = json.loads((self.image / manifest["config"]["digest"][7:]).read_bytes())
        config["config"]["Env"].append(f"RELEASE={release}")
        manifest["config"] |= self._store_blob(config)
        (self.image / tag).write_text(json.dumps(manifest))
        self._store_blob(manifest)

    def _store_blob(self, document: object) -> dict[str, object]:
        data = json.dumps(document).encode()
        (self.image / (digest := hashlib.sha256(data).hexdigest())).write_bytes(data)
        return {"digest": f"sha256:{digest}", "size": len(data)}

    def put(self, job: str, version: str, *machines: str, **keys: Any) -> None:
        """Put a job that runs the web service."""
        spec = {
            "run_by": "heroctl",
            "machines": list(machines),
            "image": f"{self.registry}/app:1",
            "env": {"VERSION": version},
            "ports": {"http": 8080},
            "health": {"port": "http", "path": "/healthz"},
            "update": {"min_healthy_s": 0, "drain_s": 0, "stop_s": 10},
        }
        self.client.jobs.put(job, spec | keys)

    def wait_for(self, job: str, *instances: str, state: str = "stable") -> JobStatus:
        """Wait until the job has `state`, and exactly `instances` say that they run."""

        def check() -> JobStatus | None:
            if self.journal.list_running(job) != list(instances):
                return None
            status = derive_status(self.client.jobs.get(job), self.client.restored_revision())
            is_settled = status.state == state and status.running == len(instances)
            return status if is_settled else None

        return wait(check, every_s=0.2)

    def wait_for_reports(self) -> None:
        """Wait until every agent has reported since the last restore."""

        def has_reported(machine: str) -> bool:
            node = self.client.nodes.get(machine)
            is_recent = (node.status_revision or 0) > self.client.restored_revision()
            return is_recent and MachineReport.from_json(node.status) is not None

        wait(lambda: all(map(has_reported, self.agents)), every_s=0.2)

    def inspect(self, name: str = "heroctl-") -> dict[str, Any]:
        """Return the engine's description of the running containers whose names have `name`."""
        ids = self.engine.must("podman", "ps", "-q", f"--filter=name={name}").split()
        return {
            item["Name"]: item for item in json.loads(self.engine.must("podman", "inspect", *ids))
        }

    def read_identities(self) -> set[tuple[str, int, str]]:
        """Return the id, process id and start time of every running container."""
        items = self.inspect().values()
        return {(item["Id"], item["State"]["Pid"], item["State"]["StartedAt"]) for item in items}

    def count_steps(self) -> int:
        """Return how many creations, starts, stops and removals the agents have begun."""
        logs = "".join(agent.log_file.read_text() for agent in self.agents.values())
        return len(re.findall(r": (create|start|stop|remove) job ", logs))

    @contextmanager
    def delay_removals(self) -> Iterator[None]:
        """Keep the agent on m2 from learning that its engine has removed a container."""
        with self.docker_calls.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield

    def request(self, host: str) -> str:
        """Return the version that answers through nginx, or a text that starts with `failed`."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.proxy_port, 30)) as connection:
            try:
                connection.request("GET", "/cgi-bin/page", headers={"Host": host})
                response = connection.getresponse()
                body = response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                return f"failed: {error!r}"
        return body if response.status == 200 and body else f"failed: {response.status}"

    @contextmanager
    def send_requests(self, host: str) -> Iterator[Counter[str]]:
        """Send requests without pause during the block, and then count the answers."""
        answers: list[str] = []
        counts: Counter[str] = Counter()
        is_over = threading.Event()

        def send() -> None:
            while not is_over.is_set():
                answers.append(self.request(host))

        threads = [threading.Thread(target=send) for _ in range(3)]
        for thread in threads:
            thread.start()
        try:
            yield counts
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        counts.update(answers)


@contextmanager
def run_site(directory: Path) -> Iterator[AgentSite]:
    """Start everything in `directory`, and stop it when the block ends."""
    journal = Journal(directory / "journal")
    settings = ENGINE_SETTINGS.format(journal=journal.path.parent)
    with ExitStack() as stack:
        cluster = stack.enter_context(ForkedCluster(directory / "cluster"))
        cluster.start()
        engine = stack.enter_context(containers(directory / "engine", settings))
        image = _build_image(engine, directory)
        registry = stack.enter_context(_serve_registry(image))
        (directory / "registries.conf").write_text(REGISTRIES.format(registry=registry))
        (directory / "bin").mkdir()
        (directory / "bin" / "docker").write_text(DOCKER.format(calls=directory / "docker-calls"))
        (directory / "bin" / "docker").chmod(0o755)
        env = engine.env | {
            "CONTAINERS_REGISTRIES_CONF": str(directory / "registries.conf"),
            "PATH": f"{directory / 'bin'}:{os.environ['PATH']}",
            "no_proxy": "127.0.0.1",
        }
        cluster.wait_for_all_voters()
        addresses = [node.api for node in cluster.nodes.values()]
        client = stack.enter_context(Client(addresses, token_file=cluster.make_token()))
        agents = {}
        for name, driver in (("m1", "podman"), ("m2", "docker")):
            ports = _reserve_ports()
            agent = agents[name] = LocalAgent(
                cluster, name, ports, driver, env, engine.command_prefix
            )
            agent.enroll(client)
            stack.callback(agent.close)
            agent.start()
        port = stack.enter_context(_run_proxy(cluster, directory / "proxy"))
        calls = directory / "docker-calls"
        yield AgentSite(cluster, client, engine, agents, journal, registry, port, calls, image)


def _reserve_ports() -> range:
    while (ports := find_free_ports(PORTS_PER_MACHINE)) != sorted(ports):
        pass  # The process's block of ports wrapped around.
    return range(ports[0], ports[-1] + 1)


def _build_image(engine: Containers, directory: Path) -> Path:
    """Build the web service from BusyBox, and move the image out of the engine into a directory."""
    root = directory / "context" / "root"
    (root / "www" / "cgi-bin").mkdir(parents=True)
    (root / "bin").mkdir()
    shutil.copy("/usr/bin/busybox", root / "bin")
    for tool in ("sh", "httpd", "sleep"):
        (root / "bin" / tool).symlink_to("busybox")
    (root / "app").write_text(APP)
    (root / "www" / "healthz").write_text("ok")
    (root / "www" / "cgi-bin" / "page").write_text(PAGE)
    (root / "www" / "cgi-bin" / "page").chmod(0o755)
    (root.parent / "Containerfile").write_text('FROM scratch\nCOPY root /\nCMD ["sh", "/app"]\n')
    image = engine.build(root.parent)
    engine.must("podman", "push", "--compress", image, f"dir:{directory / 'image'}")
    engine.must("podman", "rmi", image)
    return directory / "image"


@contextmanager
def _serve_registry(image: Path) -> Iterator[str]:
    """Serve the image under every other tag of `app` than the pushed ones, and yield the address.

    Every request fails while the image's directory has the file `outage`.
    """

    class Registry(BaseHTTPRequestHandler):
        def handle(self) -> None:
            # Podman tries TLS first, and plain HTTP once that connection has been closed.
            if self.rfile.peek(1).startswith(b"G"):  # type: ignore[attr-defined]
                super().handle()

        def do_GET(self) -> None:
            status = 200
            body = b"{}"
            if (image / "outage").exists():
                status = 403  # Podman would retry a server error for several seconds.
            elif self.path.startswith("/v2/app/manifests/"):
                pushed = image / re.split("[/:]", self.path)[-1]
                body = (pushed if pushed.exists() else image / "manifest.json").read_bytes()
            elif self.path.startswith("/v2/app/blobs/sha256:"):
                body = (image / self.path.rpartition(":")[2]).read_bytes()
            elif self.path != "/v2/":
                status = 404
                body = b'{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]}'
            self.send_response(status)
            self.send_header("Content-Type", "application/vnd.docker.distribution.manifest.v2+json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def _run_proxy(cluster: LocalCluster, directory: Path) -> Iterator[int]:
    """Run nginx and `heroctl ingress write`, and yield the proxy's port."""
    directory.mkdir()
    (port,) = find_free_ports(1)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temp_paths = " ".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    config = NGINX_CONFIG.format(directory=directory, temp_paths=temp_paths)
    (directory / "nginx.conf").write_text(config)
    (directory / "active.conf").touch()
    with ExitStack() as stack:
        nginx = subprocess.Popen([NGINX, "-e", "stderr", "-c", directory / "nginx.conf"])
        stack.enter_context(nginx)
        stack.callback(nginx.terminate)
        wait((directory / "pid").exists)
        (directory / "reload").write_text(RELOAD.format(pid=nginx.pid))
        addresses = ",".join(node.api for node in cluster.nodes.values())
        command = [sys.executable, "-m", "heroctl_cli", "ingress", "write", "nginx", "routes.conf"]
        writer = subprocess.Popen(
            [*command, "--bind=127.0.0.1", f"--http-port={port}", "--reload=sh reload"],
            cwd=directory,
            env=os.environ
            | {"HEROCTL_ADDR": addresses, "HEROCTL_TOKEN_FILE": str(cluster.token_file)},
        )
        stack.enter_context(writer)
        stack.callback(writer.kill)
        yield port
