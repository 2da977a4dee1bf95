"""Debian's nginx in front of a real node, with its defaults and as the manual configures it."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import AsyncClient, Client, CommandRejected, Invalid, OutcomeUnknown, Unreachable
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.pki import create_ca, issue_certificate
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.paths import ROOT
from tests.harness.polling import wait

EXAMPLE = ROOT / "examples" / "deploy" / "nginx.conf"
NGINX = shutil.which("nginx") or "/usr/sbin/nginx"
NODE_HOST = "node-1.example.org"  # as in the example; it is only compared, never resolved

pytestmark = [pytest.mark.system, pytest.mark.timeout(180)]


@contextmanager
def run_nginx(directory: Path, port: int, http_block: str) -> Iterator[None]:
    """Run nginx with all of its files in `directory` until the block ends."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {directory}/{kind};\n" for kind in kinds)
    config = directory / "nginx.conf"
    config.write_text(
        f"daemon off; master_process off; pid {directory}/pid; error_log stderr;\n"
        f"events {{}}\nhttp {{\naccess_log {directory}/access.log;\n{paths}{http_block}\n}}\n"
    )

    def is_listening() -> bool:
        assert process.poll() is None, "nginx refused its configuration"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([NGINX, "-e", "stderr", "-c", config]) as process:
        try:
            wait(is_listening)
            yield
        finally:
            process.kill()


@dataclass(frozen=True, slots=True)
class PlainProxy:
    """An nginx with default settings in front of a node without TLS."""

    address: str
    token: str
    access_log: Path


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """Serve one node without TLS."""
    with serve(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture(scope="module")
def plain(served: ServedNode, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PlainProxy]:
    """Run the default proxy, with further paths that fail as proxies do."""
    directory = tmp_path_factory.mktemp("plain")
    port, closed_port = find_free_ports(2)
    block = f"""
        limit_req_zone $server_port zone=slow:1m rate=2r/s;
        server {{
            listen 127.0.0.1:{port};
            location / {{ proxy_pass http://{served.address}; }}
            location /down/ {{ proxy_pass http://127.0.0.1:{closed_port}/; }}
            location /sign-in/ {{ default_type text/html; return 200 "<p>Sign in</p>"; }}
            location /limited/ {{
                limit_req zone=slow;
                limit_req_status 429;
                proxy_pass http://{served.address}/;
            }}
        }}"""
    with run_nginx(directory, port, block):
        yield PlainProxy(f"127.0.0.1:{port}", served.token(), directory / "access.log")


def check_streams(client: Client, name: str) -> None:
    """Assert that a write arrives both at a watch and at a local copy."""
    with client.watch("jobs/") as watch, client.jobs.follow() as jobs:
        revision = client.jobs.put(name, {"replicas": 2}).revision
        assert next(iter(watch)).name == name
        jobs.wait(revision)
        assert jobs[name].spec == {"replicas": 2}


def test_streams_pass_through_default_nginx(plain: PlainProxy) -> None:
    with Client(plain.address, token=plain.token) as client:
        check_streams(client, "web")


def test_default_body_limit_is_reported_as_too_large(plain: PlainProxy) -> None:
    with (
        Client(plain.address, token=plain.token) as client,
        pytest.raises(CommandRejected, match="a proxy"),
    ):
        client.request("PUT", "/v1/jobs/large", body="x" * 2_000_000)


def test_bad_gateway_leaves_a_write_unknown(plain: PlainProxy) -> None:
    with Client(f"{plain.address}/down") as client, pytest.raises(OutcomeUnknown, match="502"):
        client.request("PUT", "/v1/acl/tokens/ci")


def test_page_of_the_proxy_is_unreachable(plain: PlainProxy) -> None:
    with (
        Client(f"{plain.address}/sign-in") as client,
        pytest.raises(Unreachable, match="text/html"),
    ):
        client.status()


def test_rate_limit_of_the_proxy_is_waited_out(plain: PlainProxy) -> None:
    with Client(f"{plain.address}/limited", token=plain.token) as client:

        def write_until_limited() -> bool:
            client.settings.put("limited", 1)
            return " 429 " in plain.access_log.read_text()

        wait(write_until_limited)
        client.settings.put("limited", 2)
        assert client.settings.get("limited").value == 2


@dataclass(frozen=True, slots=True)
class DocumentedProxy:
    """The manual's nginx in front of a node process with TLS."""

    url: str
    ca_file: Path
    cluster: LocalCluster

    def client(self) -> Client:
        """Return a client that knows only the proxy."""
        return Client(self.url, token_file=self.cluster.token_file, ca_file=self.ca_file)

    def heroctl(self, *words: object) -> str:
        """Run a command through the proxy and return its output."""
        env = {
            **os.environ,
            "HEROCTL_ADDR": self.url,
            "HEROCTL_CACERT": str(self.ca_file),
            "HEROCTL_TOKEN_FILE": str(self.cluster.token_file),
        }
        command = [sys.executable, "-m", "heroctl_cli", *map(str, words)]
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture(scope="module")
def documented(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocumentedProxy]:
    """Run the example, in which only addresses and the directory of certificates are replaced."""
    directory = tmp_path_factory.mktemp("documented")
    create_ca(directory, "proxy")
    issue_certificate(directory, "control", addresses=["127.0.0.1"])
    with LocalCluster(directory / "cluster", size=1, tls=True) as cluster:
        for suffix in ("crt", "key"):
            (cluster.tls_dir / f"node-1.{suffix}").unlink()
        issue_certificate(cluster.tls_dir, "node-1", addresses=[NODE_HOST])
        shutil.copy(cluster.tls_dir / "ca.crt", directory / "heroctl-ca.crt")
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        cluster.make_token()
        (port,) = find_free_ports(1)
        block = EXAMPLE.read_text(encoding="utf-8")
        for shown, local in {
            "server 10.0.0.1:7100;": f"server {cluster.nodes['node-1'].api};",
            "listen 443 ": f"listen 127.0.0.1:{port} ",
            "/etc/nginx/": f"{directory}/",
        }.items():
            assert shown in block
            block = block.replace(shown, local)
        with run_nginx(directory, port, block):
            url = f"https://127.0.0.1:{port}/heroctl"
            yield DocumentedProxy(url, directory / "ca.crt", cluster)


def test_streams_pass_through_the_documented_proxy(documented: DocumentedProxy) -> None:
    with documented.client() as client:
        check_streams(client, "web")


def test_names_survive_the_rewritten_path(documented: DocumentedProxy) -> None:
    async def write_and_list() -> list[str]:
        async with AsyncClient(
            documented.url, token_file=documented.cluster.token_file, ca_file=documented.ca_file
        ) as client:
            for name in names:
                await client.settings.put(name, 1)
            async with await client.settings.follow() as settings:
                return sorted(name for name in settings if name.startswith("shop"))

    names = sorted(f"shop{end}" for end in ("/limits", "%2Flimits", "?a=b#c", " +;ü"))
    assert asyncio.run(write_and_list()) == names


@pytest.mark.parametrize("name", ["kept//limit", "kept/../../secrets/db", "kept%2F..%2Fkept/limit"])
def test_proxy_does_not_resolve_a_name_to_another_object(
    documented: DocumentedProxy, name: str
) -> None:
    """The raw path is what curl or a client of an earlier release sends."""
    with documented.client() as client:
        client.settings.put("kept/limit", 1)
        client.secrets.put("db", "password")
        with pytest.raises(Invalid):
            client.request("DELETE", f"/v1/settings/{name}")
        assert client.settings.get("kept/limit").value == 1
        assert client.secrets.get("db").value == b"password"


def test_large_snapshot_is_saved_and_restored(documented: DocumentedProxy, tmp_path: Path) -> None:
    archive = tmp_path / "snapshot.tar.gz"
    with documented.client() as client:
        for number in range(20):
            client.jobs.put(f"large-{number}", {"noise": os.urandom(75_000).hex()})
        documented.heroctl("snapshot", "save", archive)
        assert archive.stat().st_size > 1024 * 1024
        client.jobs.delete("large-7")
        confirm = ("--yes", "--confirm-cluster", documented.cluster.name)
        documented.heroctl("snapshot", "restore", archive, "--online", *confirm)
    assert "large-7" in documented.heroctl("job", "list")
