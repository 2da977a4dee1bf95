"""Redirects, IPv6, `Host` and reloads in the file that the ingress writer loads into nginx."""

from __future__ import annotations

import http.client
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core import HeroctlError
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.ingress.formats import Listeners, Site
from heroctl_core.orchestration.ingress.probe import accepts_connection, can_bind
from heroctl_core.orchestration.ingress.proxy import LocalProxy
from tests.harness.polling import wait
from tests.harness.servers.proxies import LOOPBACK, RealProxy, wait_for_nginx_reload

CHALLENGE = "/.well-known/acme-challenge/a-B_1"

pytestmark = [pytest.mark.system, pytest.mark.timeout(180)]
needs_ipv6 = pytest.mark.skipif(not can_bind("::1", 0), reason="this machine has no IPv6")


class Nginx(RealProxy):
    """An nginx with a backend of its own, which responds with the `Host` that it receives."""

    def __init__(self, directory: Path) -> None:
        super().__init__("nginx", directory)
        self.http_port, self.https_port, self.backend_port = find_free_ports(3)
        self.configure(
            f"server {{ listen {LOOPBACK}:{self.backend_port}; return 200 $http_host; }}"
        )

    def configure(self, text: str) -> None:
        """Append to the `http` block."""
        main = self.directory / "main"
        write_atomic(main, f"{main.read_text().rstrip().removesuffix('}')} {text} }}".encode())

    def start_own_site(self, listen: str) -> None:
        """Serve a catch-all site that returns the path. It comes after the writer's file."""
        self.configure(f"server {{ listen {listen}; server_name _; return 200 $uri; }}")
        subprocess.run(self.reload, check=True)
        self.expect("/own", "unknown", "/own")
        wait_for_nginx_reload(self._process.pid)

    def build_site(self, host: str, *, tls: bool = False) -> Site:
        return Site(host, tls, [("", [f"{LOOPBACK}:{self.backend_port}"])])

    def open_writer(
        self, bind: str | None = None, *, is_registered: bool = False, reloads: bool = True
    ) -> LocalProxy:
        listeners = Listeners(bind, self.http_port, self.https_port)
        reload = self.reload if reloads else ()
        return LocalProxy("nginx", self.file, listeners, reload, is_registered=is_registered)

    def visit(
        self, host: str, path: str = "/", address: str = LOOPBACK, proto: str = "http"
    ) -> str | int:
        """Return the page, the target of a redirect, or another status from the HTTP port."""
        wait_for_nginx_reload(self._process.pid)
        with closing(http.client.HTTPConnection(address, self.http_port, 30)) as link:
            link.request("GET", path, headers={"Host": host, "X-Forwarded-Proto": proto})
            response = link.getresponse()
            results = {200: response.read().decode(), 308: response.headers["Location"]}
            return results.get(response.status, response.status)


def extend_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("proxy._CONFIRM_TIMEOUT_S", "probe._RETIRE_TIMEOUT_S", "probe._TIMEOUT_S"):
        monkeypatch.setattr(f"heroctl_core.orchestration.ingress.{name}", 60)


@pytest.fixture
def nginx(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nginx]:
    extend_timeouts(monkeypatch)
    with (proxy := Nginx(tmp_path)):
        yield proxy


def test_only_hosts_without_a_plain_route_are_redirected(nginx: Nginx) -> None:
    sites = [nginx.build_site(host, tls=True) for host in ("both.test", "a.plain.test", "*.test")]
    sites += [nginx.build_site(host) for host in ("both.test", "*.plain.test")]
    nginx.open_writer(LOOPBACK).load(sites)
    target = f"https://shop.test:{nginx.https_port}/a%0Ab?c=d"
    assert nginx.visit("shop.test:8080", "/a%0Ab?c=d") == target
    assert nginx.visit("shop.test", proto="https") == nginx.visit("unknown") == 404
    for host in ("both.test", "a.plain.test"):
        assert nginx.visit(host) == host
    assert "[::]" not in nginx.file.read_text()


@pytest.mark.parametrize("host", ["shop.test", "*"])
def test_acme_challenge_reaches_the_default_server(nginx: Nginx, host: str) -> None:
    nginx.start_own_site(f"{LOOPBACK}:{nginx.http_port} default_server")
    nginx.open_writer(LOOPBACK).load([nginx.build_site(host, tls=True)])
    assert nginx.visit("shop.test") == f"https://shop.test:{nginx.https_port}/"
    assert nginx.visit("shop.test", CHALLENGE) == CHALLENGE


def test_job_receives_the_routed_host_with_a_numeric_port(nginx: Nginx) -> None:
    nginx.open_writer(LOOPBACK).load([nginx.build_site("shop.test")])
    assert nginx.visit("Shop.test:8080") == "shop.test:8080"
    assert nginx.visit("shop.test:80@other.test") in ("shop.test", 400)
    assert nginx.visit("other.test", "http://shop.test/") == "shop.test"


@needs_ipv6
@pytest.mark.parametrize("is_registered", [True, False])
def test_ipv6_port_is_shared_with_the_stock_site(nginx: Nginx, is_registered: bool) -> None:
    nginx.configure(f"server {{ listen [::]:{nginx.http_port} default_server; return 200 hi; }}")
    sites = [nginx.build_site("shop.test"), nginx.build_site("secure.test", tls=True)]
    nginx.open_writer(is_registered=is_registered).load(sites)
    assert nginx.visit("shop.test", address="::1") == "shop.test"
    assert nginx.visit("secure.test", address="::1") == f"https://secure.test:{nginx.https_port}/"
    assert nginx.visit("unknown", address="::1") == "hi"
    assert accepts_connection("::1", nginx.https_port)
    written_ns = nginx.file.stat().st_mtime_ns
    nginx.open_writer(is_registered=is_registered).load(sites)
    assert nginx.file.stat().st_mtime_ns == written_ns  # A restart closes no port.


@needs_ipv6
def test_ipv6_port_is_given_up_while_another_program_has_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    nginx = Nginx(tmp_path)
    writer = nginx.open_writer(is_registered=True)
    sites = [nginx.build_site("shop.test")]
    nginx.open_writer(reloads=False).load(sites)
    assert "[::]" in nginx.file.read_text()
    with socket.create_server(("::1", nginx.http_port), family=socket.AF_INET6) as other:
        with pytest.raises(HeroctlError, match="cannot reload"):
            writer.load(sites)
        with nginx:
            for _ in range(2):
                writer.load(sites)
            assert caplog.text.count("for IPv6") == 1 and "[::]" not in nginx.file.read_text()
            assert nginx.visit("shop.test") == "shop.test"
            other.close()
            extend_timeouts(monkeypatch)  # Until now, some of them had to expire.
            nginx.open_writer(is_registered=True).load(sites)
            assert nginx.visit("shop.test", address="::1") == "shop.test"


@needs_ipv6
def test_writer_without_a_reload_adds_only_a_free_port_and_keeps_it(nginx: Nginx) -> None:
    def writes_ipv6() -> bool:
        nginx.open_writer(reloads=False).load([nginx.build_site("shop.test")])
        return "[::]" in nginx.file.read_text()

    with socket.create_server(("::1", nginx.http_port), family=socket.AF_INET6):
        assert not writes_ipv6()
    assert writes_ipv6()
    subprocess.run(nginx.reload, check=True)
    wait(lambda: accepts_connection("::1", nginx.http_port))
    assert writes_ipv6()


@pytest.mark.parametrize("reloads", [True, False])
def test_free_http_port_is_not_opened_for_redirects(nginx: Nginx, reloads: bool) -> None:
    """`certbot --standalone` needs it for each renewal."""
    nginx.open_writer(reloads=reloads).load([nginx.build_site("shop.test", tls=True)])
    assert f"{nginx.http_port};" not in nginx.file.read_text()


def test_catch_all_site_keeps_unknown_hosts(nginx: Nginx, caplog: pytest.LogCaptureFixture) -> None:
    nginx.start_own_site(f"{LOOPBACK}:{nginx.http_port}")
    writer = nginx.open_writer(LOOPBACK)
    for _ in range(2):
        writer.load([nginx.build_site("shop.test", tls=True)])
    assert nginx.visit("unknown") == "/"
    assert caplog.text.count("default_server") == 1


@needs_ipv6
@pytest.mark.parametrize("is_ipv4_default", [True, False])
def test_unknown_hosts_get_the_same_site_over_ipv6(nginx: Nginx, is_ipv4_default: bool) -> None:
    option = "default_server" if is_ipv4_default else ""
    nginx.start_own_site(f"[::]:{nginx.http_port}; listen {nginx.http_port} {option}")
    nginx.open_writer().load([nginx.build_site("shop.test")])
    expected = "/" if is_ipv4_default else 404
    assert nginx.visit("unknown") == nginx.visit("unknown", address="::1") == expected


def test_only_a_site_with_the_same_port_and_host_shadows_a_route(nginx: Nginx) -> None:
    for port, names in (
        (nginx.http_port, "secure.test one.wild.test *.taken.test"),
        (f"{nginx.https_port} ssl", "taken.test"),
    ):
        nginx.configure(f"server {{ listen {LOOPBACK}:{port}; server_name {names}; return 444; }}")
    shadowed = [nginx.build_site("taken.test", tls=True), nginx.build_site("*.taken.test")]
    sites = [*shadowed, nginx.build_site("secure.test", tls=True)]
    sites += [nginx.build_site(host) for host in ("taken.test", "*.wild.test", "*")]
    (writer := nginx.open_writer(LOOPBACK)).load(sites)
    assert writer.list_shadowed(sites) == shadowed


def test_access_restrictions_are_not_mistaken_for_another_site(nginx: Nginx) -> None:
    ca_file = nginx.directory / "ca.crt"
    nginx.configure(f"deny all; ssl_verify_client on; ssl_client_certificate {ca_file};")
    sites = [nginx.build_site("shop.test", tls=tls) for tls in (False, True)]
    (writer := nginx.open_writer(LOOPBACK, is_registered=True)).load(sites)
    assert nginx.get("shop.test", tls=True) == 400 and writer.list_shadowed(sites) == []


@pytest.mark.parametrize("is_first", [True, False])
def test_load_returns_after_the_old_worker_has_retired(
    nginx: Nginx, monkeypatch: pytest.MonkeyPatch, is_first: bool
) -> None:
    writer = nginx.open_writer(LOOPBACK, is_registered=True)
    if is_first:  # No marker exists yet.
        nginx.configure(f"server {{ listen {LOOPBACK}:{nginx.http_port}; return 404; }}")
        subprocess.run(nginx.reload, check=True)
    else:
        writer.load([])
    nginx.expect(404, "shop.test")
    # The new worker can happen to accept all of the confirming requests.
    monkeypatch.setattr(LocalProxy, "_confirm", lambda *_, **__: None)
    writer.load([nginx.build_site("shop.test")])
    assert {nginx.get("shop.test") for _ in range(20)} == {"shop.test"}
