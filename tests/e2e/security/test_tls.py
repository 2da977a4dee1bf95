"""Three real servers that talk over TLS, with certificates of `heroctl tls`."""

from __future__ import annotations

import os
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.crypto.pki import issue_certificate
from heroctl_core.errors import HeroctlError
from tests.harness.forked import ForkedCluster
from tests.harness.forked import run_command as heroctl
from tests.harness.fuzzers.fuzz import fuzz_raft_port

NODES = ("node-1", "node-2", "node-3")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run three ready nodes with TLS."""
    with ForkedCluster(tmp_path / "cluster", name="prod", tls=True) as three:
        three.start()
        three.wait_ready()
        yield three


def renew(cluster: LocalCluster, folder: Path, name: str, ca: Path) -> None:
    """Replace a node's certificate by renaming a new one over it."""
    issued = heroctl("tls", "issue", "--node", name, "--ca", ca, "--out", folder / name)
    assert issued.returncode == 0, issued.stderr
    for suffix in ("key", "crt"):
        (folder / name / f"{name}.{suffix}").replace(cluster.tls_dir / f"{name}.{suffix}")


def read_certificate_expiry(cluster: LocalCluster, name: str) -> str:
    """Return the expiry time of the certificate that a node presents."""
    shown: str = cluster.status(name)["tls"]["certificate_expires"]
    return shown


class Writer:
    """A thread that writes continuously through all nodes, and records failures."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.written = 0
        self.failed: list[HeroctlError] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        clients = [node.client() for node in self._cluster.nodes.values()]
        while not self._stop.is_set():
            job = {"spec": {"image": "shop/web:1", "replicas": self.written % 9 + 1}}
            try:
                clients[self.written % 3].request("PUT", "/v1/jobs/web", body=job)
                self.written += 1
            except HeroctlError as error:
                self.failed.append(error)


def test_certificates_and_ca_are_replaced_without_restart(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    with Writer(cluster) as writer:
        before = {name: read_certificate_expiry(cluster, name) for name in NODES}
        cluster.wait(lambda: writer.written > 20, "writes")
        new = tmp_path / "new-authority"
        assert heroctl("tls", "init", "--cluster", "prod", "--out", new).returncode == 0
        both = (cluster.tls_dir / "ca.crt").read_bytes() + (new / "ca.crt").read_bytes()
        (tmp_path / "both.crt").write_bytes(both)
        (tmp_path / "both.crt").replace(cluster.tls_dir / "ca.crt")
        for name in NODES:
            renew(cluster, tmp_path / "issued", name, new)
        cluster.wait(
            lambda: all(read_certificate_expiry(cluster, name) != before[name] for name in NODES),
            "new files",
        )
        at = writer.written
        cluster.wait(lambda: writer.written > at + 20, "more writes")
    assert writer.failed == []
    shutil.copy(new / "ca.crt", tmp_path / "only.crt")
    (tmp_path / "only.crt").replace(cluster.tls_dir / "ca.crt")
    cluster.stop("node-3")
    cluster.start("node-3")
    cluster.wait_ready("node-3")
    cluster.wait(lambda: cluster.status("node-1")["mode"] == "NORMAL", "all are connected")


def test_invalid_new_certificate_is_ignored_with_warning(cluster: LocalCluster) -> None:
    before = read_certificate_expiry(cluster, "node-2")
    (cluster.tls_dir / "broken").write_text("no certificate\n")
    (cluster.tls_dir / "broken").replace(cluster.tls_dir / "node-2.crt")

    def warned() -> bool:
        warnings: list[str] = cluster.status("node-2")["warnings"]
        return any("the new TLS files are not used" in warning for warning in warnings)

    cluster.wait(warned, "a warning")
    assert read_certificate_expiry(cluster, "node-2") == before
    assert cluster.status("node-2")["mode"] == "NORMAL"


def test_node_with_another_ca_is_refused(cluster: LocalCluster, tmp_path: Path) -> None:
    cluster.stop("node-3")
    foreign = tmp_path / "foreign"
    for arguments in (
        ["init", "--cluster", "prod"],
        ["issue", "--node", "node-3", "--ca", foreign],
    ):
        assert heroctl("tls", *arguments, "--out", foreign).returncode == 0
    config = cluster.nodes["node-3"].read_config()
    config["tls"] = {
        "ca_file": str(foreign / "ca.crt"),
        "cert_file": str(foreign / "node-3.crt"),
        "key_file": str(foreign / "node-3.key"),
    }
    cluster.nodes["node-3"].write_config(config)
    cluster.start("node-3")

    def warnings(name: str) -> str:
        return "\n".join(cluster.status(name)["warnings"])

    cluster.wait(lambda: "certificate" in warnings("node-3"), "a warning of the stranger")
    cluster.wait(lambda: "certificate" in warnings("node-1"), "a warning of the others")
    assert cluster.status("node-3")["mode"] in ("STARTING", "READ_ONLY")
    with cluster.nodes["node-1"].client() as client:
        client.request("PUT", "/v1/jobs/web", body={"spec": {"image": "shop/web:1"}})


def test_revoked_node_needs_new_certificate(cluster: LocalCluster, tmp_path: Path) -> None:
    gone = cluster.nodes["node-3"]
    member = cluster.nodes["node-1"]
    done = heroctl(
        "cluster", "remove", "node-3", "--revoke", "--yes", "--addr", f"unix:{member.socket}"
    )
    assert done.returncode == 0, done.stderr
    output = heroctl("audit", "tail", "--addr", f"unix:{member.socket}").stdout
    assert "remove member node-3 and revoke its certificates" in output
    assert gone.process is not None and gone.process.wait(60) == 9
    gone.process = None
    cluster.destroy("node-3")
    cluster.start("node-3")

    def refusals(name: str) -> str:
        found = [w for w in cluster.status(name)["warnings"] if "tls issue --node node-3" in w]
        return "".join(found)

    cluster.wait(lambda: refusals("node-3") and refusals("node-1"), "both say why")
    assert [m["name"] for m in cluster.status("node-1")["members"]] == ["node-1", "node-2"]
    soon = datetime.now(UTC) + timedelta(seconds=2)  # Issue it after the second of the revocation.
    issue_certificate(cluster.tls_dir, "node-3", out=tmp_path, now=soon)
    for suffix in ("key", "crt"):
        (tmp_path / f"node-3.{suffix}").replace(cluster.tls_dir / f"node-3.{suffix}")
    cluster.wait_for_all_voters()


WRONG: dict[str, tuple[str, str]] = {
    "missing": ("cert_file", "no such file"),
    "another key": ("key_file", "is not the key of"),
    "another node": ("both", "is for node node-2"),
    "readable by others": ("mode", "can be read"),
}


@pytest.mark.parametrize("wrong", WRONG)
def test_unusable_tls_files_fail_at_startup(tmp_path: Path, wrong: str) -> None:
    what, result = WRONG[wrong]
    three = LocalCluster(tmp_path / "cluster", name="prod", tls=True)
    node = three.nodes["node-1"]
    config: dict[str, Any] = node.read_config()
    files = config["tls"]
    if what == "cert_file":
        files["cert_file"] = str(tmp_path / "nothing.crt")
    if what in ("key_file", "both"):
        files["key_file"] = str(three.tls_dir / "node-2.key")
    if what == "both":
        files["cert_file"] = str(three.tls_dir / "node-2.crt")
    if what == "mode":
        os.chmod(files["key_file"], 0o644)
    node.write_config(config)
    ended = heroctl("server", "--config", node.config_file)
    assert ended.returncode == 2, ended.stderr
    assert result in ended.stderr


def test_garbage_on_raft_port_does_not_affect_cluster(cluster: LocalCluster) -> None:
    """The node leaks neither memory nor descriptors. scripts/fuzz is the long version."""
    # The node counts only garbage that it reads before the connection ends, which depends on
    # scheduling. The count is cumulative.
    for seed in range(5):
        report = fuzz_raft_port(cluster, "node-2", 300, seed)
        assert report["writes_meanwhile"] > 0, (seed, report)
        if report["cut_off"] > 50:
            break
    assert report["cut_off"] > 50, (seed, report)


def test_raft_port_requires_tls_1_3_and_client_certificate(cluster: LocalCluster) -> None:
    host, _, port = cluster.nodes["node-1"].raft.rpartition(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection((host, int(port)), timeout=10) as plain,
        context.wrap_socket(plain) as tls,
        pytest.raises(OSError, match="certificate required"),
    ):
        assert tls.version() == "TLSv1.3"
        tls.recv(1)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with (
        socket.create_connection((host, int(port)), timeout=10) as plain,
        pytest.raises(ssl.SSLError, match=r"(?i)protocol.version"),
    ):
        context.wrap_socket(plain)
