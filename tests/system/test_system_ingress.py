"""`heroctl ingress write` in front of Debian's nginx and Caddy."""

from __future__ import annotations

import http.client
import os
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.crypto.pki import create_ca, issue_certificate
from tests.harness.ingress_rows import put_report, put_route
from tests.harness.polling import wait

NGINX = shutil.which("nginx") or "/usr/sbin/nginx"
LOOPBACK = "127.0.0.1"
# Each is a valid route path. Most would end a string, a directive or a block if left unescaped.
ODD_PATHS = [
    *("/a;return%20500;", "/b%22%20%7B%20%7D%20%23", "/c%5C", "/d%5Cn", "/$uri", "/e*", "/f(.+"),
    *("/%7B$HOME%7D", "/%7Benv.HOME%7D", "/g'%60", "/%C3%A4", "/h%2Fi", "/" + "%22" * 340),
]

pytestmark = [pytest.mark.system, pytest.mark.timeout(180)]


@contextmanager
def run_backend(name: str) -> Iterator[int]:
    """Serve `name` on a free port, and yield the port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(name.encode())

        def log_message(self, *_: object) -> None:
            """Log nothing."""

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server.server_port
        server.shutdown()


@contextmanager
def run_process(command: list[str], env: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, env=env) as process:
        try:
            yield process
        finally:
            process.terminate()


def configure_nginx(directory: Path) -> tuple[list[str], list[str], list[str]]:
    """Return the commands that check, run and reload an nginx that includes the routes."""
    create_ca(directory, "test")
    issue_certificate(directory, "proxy")
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {directory}/{kind};\n" for kind in kinds)
    (directory / "main").write_text(
        f"daemon off; pid {directory}/pid; error_log stderr; events {{}}\n"
        f"http {{ access_log off; {paths} include {directory}/routes;\n"
        f"ssl_certificate {directory}/proxy.crt; ssl_certificate_key {directory}/proxy.key; }}\n"
    )
    nginx = [NGINX, "-e", "stderr", "-c", f"{directory}/main"]
    return [*nginx, "-t"], nginx, [*nginx, "-s", "reload"]


def configure_caddy(directory: Path) -> tuple[list[str], list[str], list[str]]:
    """Return the same commands for Caddy, which issues its own certificates and contacts nobody."""
    [admin_port] = find_free_ports(1)
    (directory / "main").write_text(
        f"{{\nadmin {LOOPBACK}:{admin_port}\nlocal_certs\nskip_install_trust\n"
        f"auto_https disable_redirects\n}}\nimport {directory}/routes\n"
    )
    options = ["--config", f"{directory}/main", "--adapter", "caddyfile"]
    check, run, reload = (["caddy", verb, *options] for verb in ("validate", "run", "reload"))
    return check, run, reload


@dataclass(frozen=True, slots=True)
class Proxy:
    """A proxy, the node whose routes it serves, and the ports of two backends."""

    cp: ControlPlane
    directory: Path
    http_port: int
    https_port: int
    backends: dict[str, int]

    def get(self, host: str, path: str = "/", *, tls: bool = False) -> str | int | None:
        """Return the backend's name, an error status, or None if the connection failed."""
        connection = http.client.HTTPConnection(
            LOOPBACK, self.https_port if tls else self.http_port
        )
        try:
            with closing(connection):
                connection.connect()
                if tls:
                    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                    connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
                connection.request("GET", path, headers={"Host": host})
                response = connection.getresponse()
                return response.read().decode() if response.status == 200 else response.status
        except OSError:  # Caddy drops connections while it reloads.
            return None

    def expect(self, result: str | int, host: str, path: str = "/", *, tls: bool = False) -> None:
        wait(lambda: self.get(host, path, tls=tls) == result, 30)


@pytest.fixture(scope="module", params=["nginx", "caddy"])
def proxy(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Proxy]:
    """Start a proxy from a file without routes, and a writer with the least permissions."""
    directory = tmp_path_factory.mktemp(request.param)
    http_port, https_port, api_port, raft_port = find_free_ports(4)
    configure = configure_nginx if request.param == "nginx" else configure_caddy
    check, run, reload = configure(directory)
    generate_key_file(directory / "key")
    (directory / "node.yaml").write_text(
        f"node: {{data_dir: {directory}/data}}\nraft: {{listen: '{LOOPBACK}:{raft_port}'}}\n"
        f"api: {{listen: '{LOOPBACK}:{api_port}'}}\n"
        f"backup: {{encryption_key_file: {directory}/key}}\n"
    )
    with ExitStack() as stack:
        cp = stack.enter_context(ControlPlane.open(directory / "node.yaml", bootstrap=True))
        backends = {name: stack.enter_context(run_backend(name)) for name in ("web", "api")}
        put_report(cp, "n1", LOOPBACK, **backends)
        rules = [{"resource": r, "name": "*", "actions": ["list"]} for r in ("ingress", "node")]
        rules.append({"resource": "setting", "name": "heroctl/allocations/*", "actions": ["read"]})
        cp.acl.policies.put("proxy", rules)
        env = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        env["HEROCTL_TOKEN"] = cp.acl.tokens.put("proxy", ["proxy"]).text or ""
        write = [sys.executable, "-m", "heroctl_cli", "ingress", "write", request.param]
        write += [f"{directory}/routes", f"--addr={LOOPBACK}:{api_port}", f"--bind={LOOPBACK}"]
        write += [f"--http-port={http_port}", f"--https-port={https_port}"]
        subprocess.run([*write, "--once"], env=env, check=True)
        subprocess.run(check, env=env, check=True)
        stack.enter_context(run_process(run, env))
        wait(lambda: subprocess.run(reload, env=env, capture_output=True).returncode == 0, 30)
        writer = stack.enter_context(run_process([*write, "--reload", shlex.join(reload)], env))
        yield Proxy(cp, directory, http_port, https_port, backends)
        subprocess.run(check, env=env, check=True)
        writer.terminate()
        assert writer.wait() == 0


def test_requests_follow_hosts_and_path_segments(proxy: Proxy) -> None:
    long_host = ".".join(["a" * 60] * 4)
    put_route(proxy.cp, "shop", "web", "shop.example.test")
    put_route(proxy.cp, "api", "api", "shop.example.test", "/api")
    put_route(proxy.cp, "stopped", "stopped", "shop.example.test", "/api/stopped")
    put_route(proxy.cp, "wildcard", "api", "*.example.test", "/wild")
    put_route(proxy.cp, "long", "api", long_host)
    put_route(proxy.cp, "any", "web", "*", "/any")
    put_route(proxy.cp, "secure", "api", "secure.test", tls=True)
    proxy.expect("api", "secure.test", tls=True)
    for result, host, path in [
        ("web", "shop.example.test", "/apiary"),
        ("web", "shop.example.test", "/API"),
        ("web", "shop.example.test", "/wild"),
        ("api", "shop.example.test", "/api"),
        ("api", "shop.example.test", "/api/orders?page=2"),
        (503, "shop.example.test", "/api/stopped"),
        ("api", "blog.example.test", "/wild"),
        (404, "blog.example.test", "/"),
        (404, "a.b.example.test", "/wild"),
        ("api", long_host, "/"),
        ("web", "unknown.test", "/any"),
        (404, "secure.test", "/"),
    ]:
        proxy.expect(result, host, path)


def test_odd_route_fields_match_literally_and_break_nothing(proxy: Proxy) -> None:
    put_route(proxy.cp, 'odd"; }', "web", "odd.test")
    for number, path in enumerate([*ODD_PATHS, "/h/i", "/j%0A%7D", "/k%00", "/l%FF"]):
        put_route(proxy.cp, f"odd-{number}", "api", "odd.test", path)
    for number, host in enumerate(["*", "*.test", "1", "127.0.0.1", "import", "xn--a"]):
        put_route(proxy.cp, f"odd-host-{number}", "api", host, tls=True)
    put_report(proxy.cp, "odd", "127.0.0.1; }", api=1)
    put_route(proxy.cp, "odd-last", "api", "odd.test", "/last")
    for path in ["/last", *ODD_PATHS]:
        proxy.expect("api", "odd.test", path)
    for path in ["/a", "/extra", "/f", "/j"]:
        proxy.expect("web", "odd.test", path)


def test_refused_connection_is_retried_on_another_replica(proxy: Proxy) -> None:
    with socket.socket() as closed:  # It is bound but does not listen, so it refuses connections.
        closed.bind((LOOPBACK, 0))
        put_report(proxy.cp, "n2", LOOPBACK, pair=closed.getsockname()[1])
        put_report(proxy.cp, "n3", LOOPBACK, pair=proxy.backends["web"])
        put_route(proxy.cp, "pair", "pair", "pair.test")
        proxy.expect("web", "pair.test")
        assert not {502, 503} & {proxy.get("pair.test") for _ in range(6)}


def test_route_newer_than_the_backup_still_serves(proxy: Proxy) -> None:
    cp = proxy.cp
    cp.snapshot.save(proxy.directory / "snapshot")
    put_report(cp, "n4", LOOPBACK, new=proxy.backends["api"])
    put_route(cp, "new", "new", "new.test")
    proxy.expect("api", "new.test")
    cp.snapshot.restore(proxy.directory / "snapshot", confirm_cluster=cp.config.cluster.name)
    put_route(cp, "after", "web", "after.test")
    proxy.expect("web", "after.test")
    proxy.expect("api", "new.test")
