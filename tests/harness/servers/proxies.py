"""A real nginx or Caddy with its ingress writer, and a flow of requests through it."""

from __future__ import annotations

import http.client
import os
import shlex
import shutil
import ssl
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.pki import create_ca, issue_certificate
from tests.harness.polling import wait

LOOPBACK = "127.0.0.1"
# scripts/test --system installs Debian's nginx and Caddy, and the newer Caddy of conda-forge.
PROGRAMS = {
    "nginx": shutil.which("nginx") or "/usr/sbin/nginx",
    "caddy": "/usr/bin/caddy",
    "conda-caddy": str(Path(__file__).resolve().parents[3] / ".run/caddy/bin/caddy"),
}
# All that the writer of the proxy `edge` needs.
WRITER_RULES = [
    {"resource": "ingress", "name": "*", "actions": ["list"]},
    {"resource": "ingress", "name": "edge", "actions": ["status"]},
    {"resource": "node", "name": "*", "actions": ["list"]},
    {"resource": "setting", "name": "heroctl/allocations/*", "actions": ["read"]},
]
_PAUSE_S = 0.005  # between the requests of a flow


class RealProxy(ExitStack):
    """One of PROGRAMS, which runs until the `with` block ends. It starts without routes."""

    def __init__(self, program: str, directory: Path, *, has_certificate: bool = True) -> None:
        super().__init__()
        directory.mkdir(exist_ok=True)
        self.kind = program.removeprefix("conda-")
        self.directory = directory
        self.file = directory / "routes"
        self.writer_log = directory / "writer.log"
        self.http_port, self.https_port = find_free_ports(2)
        self._env = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        self.file.write_text("" if self.kind == "nginx" else "(no_routes) {\n}\n")
        self._check, self._run, self.reload = (
            _configure_nginx(directory, has_certificate=has_certificate)
            if self.kind == "nginx"
            else _configure_caddy(PROGRAMS[program], directory)
        )

    def __enter__(self) -> RealProxy:
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def restart(self) -> None:
        """Stop the proxy, and start it from its files."""
        self._process.terminate()
        self._process.wait()
        self._start()

    def check_files(self) -> None:
        """Require that the proxy could start from its files."""
        subprocess.run(self._check, env=self._env, check=True, capture_output=True)

    def start_writer(
        self, addresses: str, token: str, *options: str, **env: str
    ) -> subprocess.Popen[bytes]:
        """Start `heroctl ingress write`. Pass `--name=edge` to register the proxy."""
        command = [sys.executable, "-m", "heroctl_cli", "ingress", "write", self.kind]
        command += [str(self.file), f"--bind={LOOPBACK}", f"--reload={shlex.join(self.reload)}"]
        command += [f"--http-port={self.http_port}", f"--https-port={self.https_port}", *options]
        env |= {"HEROCTL_ADDR": addresses, "HEROCTL_TOKEN": token}
        return self._spawn(command, self.writer_log, **env)

    def get(self, host: str, path: str = "/", *, tls: bool = False) -> str | int:
        """Return the page, an error status, or a text that starts with `failed`."""
        port = self.https_port if tls else self.http_port
        try:
            with closing(http.client.HTTPConnection(LOOPBACK, port, 30)) as connection:
                connection.connect()
                if tls:
                    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                    context.check_hostname = False
                    context.verify_mode = ssl.CERT_NONE
                    connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
                connection.request("GET", path, headers={"Host": host})
                response = connection.getresponse()
                return response.read().decode() if response.status == 200 else response.status
        except (OSError, http.client.HTTPException) as error:
            return f"failed: {error!r}"

    def expect(self, result: str | int, host: str, path: str = "/", *, tls: bool = False) -> None:
        """Wait until `get` returns `result`."""
        wait(lambda: self.get(host, path, tls=tls) == result, 60)

    @contextmanager
    def send_requests(self, host: str, path: str = "/") -> Iterator[Counter[str | int]]:
        """Send requests during the block, count the answers, and require that none has failed."""
        answers: Counter[str | int] = Counter()
        is_over = threading.Event()

        def request() -> str | int:
            answer = self.get(host, path)
            # Caddy drops about one new connection in ten reloads, whatever the file contains.
            # Such a request is sent once more. An error status is never retried.
            is_dropped = str(answer).startswith(("failed: ConnectionReset", "failed: RemoteDisc"))
            return self.get(host, path) if is_dropped and self.kind == "caddy" else answer

        def send() -> None:
            while not is_over.wait(_PAUSE_S):
                answers[request()] += 1

        if self.kind == "nginx":
            wait_for_nginx_reload(self._process.pid)
        answers[request()] += 1
        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield answers
        finally:
            is_over.set()
            thread.join()
        failed = [a for a in answers if isinstance(a, int) or not a or a.startswith("failed")]
        assert not failed, answers

    def _start(self) -> None:
        self._process = self._spawn(self._run, self.directory / "proxy.log")
        wait(self._try_reload, 60, every_s=0.1)

    def _try_reload(self) -> bool:
        return subprocess.run(self.reload, env=self._env, capture_output=True).returncode == 0

    def _spawn(self, command: list[str], log: Path, **env: str) -> subprocess.Popen[bytes]:
        with log.open("ab") as output:
            process = subprocess.Popen(command, env=self._env | env, stdout=output, stderr=output)
        self.enter_context(process)
        self.callback(process.terminate)
        return process


def wait_for_nginx_reload(pid: int) -> None:
    """Wait until the nginx master `pid` has retired the worker that serves its previous routes.

    After a reload, both workers accept connections for at least 100 ms, so no number of correct
    answers shows that the next one will be correct.
    """

    def has_one_accepting_worker() -> bool:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        try:
            titles = [Path(f"/proc/{child}/cmdline").read_text() for child in children]
        except (FileNotFoundError, ProcessLookupError):
            return False
        return sum("is shutting down" not in title for title in titles) == 1

    wait(has_one_accepting_worker)


_Commands = tuple[list[str], list[str], list[str]]  # They check, run and reload a proxy.


def _configure_nginx(directory: Path, *, has_certificate: bool) -> _Commands:
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    settings = "".join(f"{kind}_temp_path {directory}/{kind};\n" for kind in kinds)
    if has_certificate:
        create_ca(directory, "test")
        issue_certificate(directory, "proxy")
        settings += f"ssl_certificate {directory}/proxy.crt;\n"
        settings += f"ssl_certificate_key {directory}/proxy.key;\n"
    (directory / "main").write_text(
        f"daemon off; pid {directory}/pid; error_log stderr; events {{}}\n"
        f"http {{ access_log off; {settings} include {directory}/routes; }}\n"
    )
    nginx = [PROGRAMS["nginx"], "-e", "stderr", "-c", f"{directory}/main"]
    return [*nginx, "-t"], nginx, [*nginx, "-s", "reload"]


def _configure_caddy(program: str, directory: Path) -> _Commands:
    """Configure a Caddy that issues its own certificates and contacts no other server."""
    [admin_port] = find_free_ports(1)
    (directory / "main").write_text(
        f"{{\nadmin {LOOPBACK}:{admin_port}\nlocal_certs\nskip_install_trust\n"
        f"auto_https disable_redirects\n}}\nimport {directory}/routes\n"
    )
    options = ["--config", f"{directory}/main", "--adapter", "caddyfile"]
    check, run, reload = ([program, verb, *options] for verb in ("validate", "run", "reload"))
    return check, run, reload
