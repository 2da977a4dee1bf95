"""The API over TLS: a real server with several addresses, and common misconfigurations."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from heroctl_core import Client
from heroctl_core.client.dialing import ClientTls
from heroctl_core.crypto import pki
from heroctl_core.errors import ConfigError, OutcomeUnknown, Unreachable, UsageError
from tests.harness.forked import ForkedCluster

NAME = "node-1"
LONG_S = 30.0
JOB = {"spec": {"image": "shop/web:2"}}


class Lone:
    """One node that listens on every address; its certificate is for 127.0.0.1 and 127.0.0.2."""

    def __init__(self, folder: Path) -> None:
        self.cluster = ForkedCluster(folder, size=1, name="prod", tls=True)
        node = self.cluster.nodes[NAME]
        self.port = node.api.rpartition(":")[2]
        config = node.read_config()
        config["api"]["listen"] = f"0.0.0.0:{self.port}"
        node.write_config(config)
        self.renew(folder)
        self.trusted = ClientTls(self.cluster.tls_dir / "ca.crt")

    def renew(self, folder: Path, now: datetime | None = None) -> None:
        """Replace the node's certificate by renaming a new one over it."""
        to = ["127.0.0.1", "127.0.0.2"]
        made = pki.issue_certificate(
            self.cluster.tls_dir, NAME, addresses=to, out=folder / f"new-{now}", now=now
        )
        made.key_file.replace(self.cluster.tls_dir / made.key_file.name)
        made.cert_file.replace(self.cluster.tls_dir / made.cert_file.name)

    def client(self, host: str = "127.0.0.2", tls: ClientTls | None = None) -> Client:
        """Return a client with the operator's token."""
        token = self.cluster.make_token().read_text().strip()
        return Client(
            f"https://{host}:{self.port}",
            token=token,
            ca_file=(tls or self.trusted).ca_file,
            ca_setting="HEROCTL_CACERT",
            fail_fast=True,
        )


@pytest.fixture(scope="module")
def lone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lone]:
    """Run one ready node with TLS."""
    lone = Lone(tmp_path_factory.mktemp("api-tls"))
    with lone.cluster:
        lone.cluster.start(bootstrap=True)
        lone.cluster.wait_ready()
        yield lone


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"])
def test_node_is_reachable_at_each_certified_address(lone: Lone, host: str) -> None:
    with lone.client(host) as client:
        assert client.request("PUT", "/v1/jobs/web", body=JOB).revision
        assert client.get("/v1/jobs/web").body["spec"] == JOB["spec"]
        assert next(client.stream_events("/v1/watch")).name == "bookmark"


def test_address_missing_from_certificate_is_refused(lone: Lone) -> None:
    with pytest.raises(Unreachable, match=r"not valid for '127\.0\.0\.3'") as caught:
        lone.client("127.0.0.3").get("/v1/jobs")
    assert "--address" in str(caught.value.hint)


@pytest.mark.parametrize("is_greeted", [False, True])
def test_oldest_idle_unauthenticated_connection_is_dropped(lone: Lone, *, is_greeted: bool) -> None:
    """Authenticated connections stay. Ten thousand idle ones once used 3 GB in 9 seconds."""
    with lone.client() as client:
        stream = client.stream_events("/v1/watch", {"prefix": "jobs/"})
        assert next(stream).name == "bookmark"
        address = ("127.0.0.1", int(lone.port))
        oldest = socket.create_connection(address, LONG_S)
        if is_greeted:
            trusted = ssl.create_default_context(cafile=lone.cluster.tls_dir / "ca.crt")
            oldest = trusted.wrap_socket(oldest, server_hostname="127.0.0.1")
        others = [socket.create_connection(address, LONG_S) for _ in range(1000)]
        assert oldest.recv(1) == b""
        with lone.client() as other:
            other.request("PUT", "/v1/jobs/web", body=JOB)
            other.request("DELETE", "/v1/jobs/web")
        assert next(event for event in stream if event.name == "delete").body["name"] == "web"
    for connection in (oldest, *others):
        connection.close()


def test_untrusted_ca_is_refused(lone: Lone, tmp_path: Path) -> None:
    other = ClientTls(pki.create_ca(tmp_path, "other").cert_file)
    for tls in (ClientTls(), other):
        with pytest.raises(Unreachable, match="certificate") as caught:
            lone.client(tls=tls).get("/v1/jobs")
        assert "HEROCTL_CACERT" in str(caught.value.hint)


def test_plain_http_to_tls_port_hints_at_https(lone: Lone) -> None:
    with pytest.raises(Unreachable) as read:
        Client(f"127.0.0.1:{lone.port}", fail_fast=True).get("/v1/jobs")
    with pytest.raises(OutcomeUnknown) as written:
        Client(f"127.0.0.1:{lone.port}", fail_fast=True).request("PUT", "/v1/jobs/web", body=JOB)
    for caught in (read, written):
        assert f"https://127.0.0.1:{lone.port}" in str(caught.value.hint)
    with pytest.raises(UsageError, match="needs TLS") as refused:
        Client("192.0.2.1:7100", fail_fast=True)
    assert "https://192.0.2.1:7100" in str(refused.value.hint)


def test_raft_port_is_recognized_over_tls(lone: Lone) -> None:
    """The Raft port completes the handshake, then drops clients without a node certificate."""
    with pytest.raises(Unreachable) as caught:
        Client(
            f"https://{lone.cluster.nodes[NAME].raft}", ca_file=lone.trusted.ca_file, fail_fast=True
        ).get("/v1/jobs")
    assert "is this the Raft port?" in str(caught.value.hint)


def test_tls_to_plain_port_hints_at_http() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def response() -> None:
            connection, _ = listener.accept()
            with connection:
                connection.recv(4096)
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

        thread = threading.Thread(target=response)
        thread.start()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(Unreachable, match="failed the TLS handshake") as caught:
            Client(f"https://{address}", fail_fast=True).get("/v1/jobs")
        thread.join()
    assert caught.value.hint == f"to connect without TLS, use http://{address}"


def test_renewed_certificate_is_served_without_restart(lone: Lone, tmp_path: Path) -> None:

    def read_serial_number() -> str:
        context = ssl.create_default_context(cafile=str(lone.trusted.ca_file))
        with (
            socket.create_connection(("127.0.0.1", int(lone.port)), timeout=10) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as tls,
        ):
            return str((tls.getpeercert() or {})["serialNumber"])

    before = read_serial_number()
    old = lone.client()
    old.get("/v1/jobs")
    lone.renew(tmp_path)
    lone.cluster.wait(lambda: read_serial_number() != before, "the new certificate is shown")
    assert old.get("/v1/jobs").revision


def test_expired_certificate_is_refused_with_hint(tmp_path: Path) -> None:
    authority = pki.create_ca(tmp_path, "prod").cert_file
    long_ago = datetime.now(UTC) - timedelta(days=pki.NODE_DAYS + 1)
    made = pki.issue_certificate(tmp_path, NAME, addresses=["127.0.0.1"], now=long_ago)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.cert_file, made.key_file)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def accept_handshake() -> None:
            connection, _ = listener.accept()
            with connection, pytest.raises(OSError):
                context.wrap_socket(connection, server_side=True)

        thread = threading.Thread(target=accept_handshake)
        thread.start()
        address = f"https://127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(Unreachable, match="expired") as caught:
            Client(address, ca_file=authority, fail_fast=True).get("/v1/jobs")
        thread.join()
    assert "heroctl tls issue" in str(caught.value.hint)
    assert "this machine's clock shows 20" in str(caught.value.hint)


def test_client_certificate_is_sent_to_proxy(tmp_path: Path) -> None:
    authority = pki.create_ca(tmp_path, "prod").cert_file
    made = pki.issue_certificate(tmp_path, "proxy", addresses=["127.0.0.1"])
    mine = pki.issue_certificate(tmp_path, "me")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.cert_file, made.key_file)
    context.load_verify_locations(authority)
    context.verify_mode = ssl.CERT_REQUIRED
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def response() -> None:
            connection, _ = listener.accept()
            with context.wrap_socket(connection, server_side=True) as tls:
                tls.recv(4096)
                tls.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

        thread = threading.Thread(target=response)
        thread.start()
        address = f"https://127.0.0.1:{listener.getsockname()[1]}"
        client = Client(
            address, ca_file=authority, cert_file=mine.cert_file, key_file=mine.key_file
        )
        assert client.get("/metrics").body == "ok"
        thread.join()


def test_invalid_ca_file_is_named_in_error(tmp_path: Path) -> None:
    (tmp_path / "ca.crt").write_text("nonsense")
    for name, result in (("nothing.crt", "no such file"), ("ca.crt", "not a PEM certificate")):
        with pytest.raises(ConfigError, match=result) as caught:
            Client("https://127.0.0.1:7100", ca_file=tmp_path / name, fail_fast=True).get(
                "/v1/jobs"
            )
        assert name in str(caught.value)
