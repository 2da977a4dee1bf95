"""Tests for the CA and the certificates that are derived from a key."""

from __future__ import annotations

import hashlib
import socket
import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from heroctl_core.base.clock import SystemClock
from heroctl_core.config.model import Api, Backup, Cluster, Config, Raft, Tls
from heroctl_core.crypto.derived_ca import (
    VALIDITY,
    export_ca_certificate,
    parse_derived_certificate,
)
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.pki import (
    build_ca_certificate,
    build_node_certificate,
    create_ca,
    issue_certificate,
)
from heroctl_core.errors import ConfigError
from heroctl_core.node.keys.loading import read_credentials
from heroctl_core.raft.network.credentials import TlsCredentials
from tests.harness.tls import connect_strictly

KEY = BackupKey(bytes(range(32)))
OTHER_KEY = BackupKey(bytes(32))


def derive_credentials(ca_file: Path | None = None) -> TlsCredentials:
    config = Config(
        cluster=Cluster("prod"),
        raft=Raft("0.0.0.0:7501", advertise="10.0.0.1:7501"),
        api=Api("[fd00::1]:7500"),
        tls=Tls(ca_file, auto=True, names=("heroctl.example.org",)),
        backup=Backup(encryption_key_file=(Path("/not/read"),)),
    )
    credentials = read_credentials(config, SystemClock(), KEY)
    assert credentials is not None
    return credentials


def test_fixed_key_gives_fixed_ca_certificate() -> None:
    digest = hashlib.sha256(export_ca_certificate(KEY, "prod")).hexdigest()
    assert digest == "6d21c803ffec41b1057de92b8a51fba3630a6cc5a5ba030ed91eee524fdaf1ba"


def test_certificate_names_addresses_host_name_loopback_and_configured_names() -> None:
    api = derive_credentials().contexts.api
    ca = export_ca_certificate(KEY, "prod")
    hosts = ["10.0.0.1", "fd00::1", socket.gethostname(), "heroctl.example.org"]
    for host in [*hosts, "localhost", "127.0.0.1", "::1"]:
        certificate = connect_strictly(api, ca, host)
        assert parse_derived_certificate(certificate or b"") == ("prod", "node-1", KEY.key_id)
    for host in ("0.0.0.0", "other.example.org"):
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            connect_strictly(api, ca, host)


@pytest.mark.parametrize(("key", "cluster"), [(OTHER_KEY, "prod"), (KEY, "staging")])
def test_ca_of_another_key_or_cluster_does_not_verify(key: BackupKey, cluster: str) -> None:
    api = derive_credentials().contexts.api
    ca = export_ca_certificate(key, cluster)
    with pytest.raises(ssl.SSLCertVerificationError):
        connect_strictly(api, ca, "localhost")
    assert connect_strictly(api, ca + export_ca_certificate(KEY, "prod"), "localhost")


def test_only_files_have_an_expiry(tmp_path: Path) -> None:
    assert derive_credentials().expiries_s == {}
    ca = create_ca(tmp_path, "prod")
    expiries = derive_credentials(ca.cert_file).expiries_s
    assert expiries == {str(ca.cert_file): ca.not_after.timestamp()}
    with pytest.raises(ConfigError, match=r"tls\.ca_file .* no such file"):
        derive_credentials(tmp_path / "missing.crt")


def test_explicit_certificate_is_not_parsed_as_derived(tmp_path: Path) -> None:
    create_ca(tmp_path, "key")
    text = issue_certificate(tmp_path, "n1").cert_file.read_text()
    assert parse_derived_certificate(ssl.PEM_cert_to_DER_cert(text)) is None
    assert parse_derived_certificate(b"not a certificate") is None


def test_certificate_from_a_ca_with_a_similar_name_is_not_parsed_as_derived() -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    ca_builder = build_ca_certificate("Acme HeroCtl key CA", key.public_key(), "prod", 1, VALIDITY)
    ca = ca_builder.sign(key, hashes.SHA256())
    builder = build_node_certificate(ca, key.public_key(), "prod", "n1", [], VALIDITY)
    certificate = builder.sign(key, hashes.SHA256())
    assert parse_derived_certificate(certificate.public_bytes(serialization.Encoding.DER)) is None
