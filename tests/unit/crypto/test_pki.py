"""The cluster's CA, node certificates, and reloading of TLS files."""

from __future__ import annotations

import os
import resource
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.crypto import pki
from heroctl_core.errors import ConfigError, FileFault, HeroctlError, UsageError
from heroctl_core.raft.network import credentials as credentials_module
from heroctl_core.raft.network.authentication import Certificate
from heroctl_core.raft.network.credentials import TlsContexts, TlsCredentials, TlsFiles
from tests.harness.clock import ManualClock

pytestmark = pytest.mark.real_clock

NOW = datetime.now(UTC)


@pytest.fixture
def ca_dir(tmp_path: Path) -> Path:
    pki.create_ca(tmp_path, "prod")
    return tmp_path


def tls_files_in(directory: Path, node: str = "node-1", ca: Path | None = None) -> TlsFiles:
    return TlsFiles(
        (ca or directory) / "ca.crt",
        directory / f"{node}.crt",
        directory / f"{node}.key",
        Certificate("prod", node),
    )


def load_credentials(tls_files: TlsFiles, clock: Clock | None = None) -> TlsCredentials:
    return TlsCredentials(tls_files, clock or SystemClock())


def test_issued_certificate_lasts_a_year_and_keys_are_private(ca_dir: Path) -> None:
    created = pki.issue_certificate(ca_dir, "node-1", addresses=["10.0.0.1", "n1.example.org"])
    loaded = load_credentials(tls_files_in(ca_dir))
    now = datetime.now(UTC)
    assert abs(loaded.contexts.node_expires_s - (now + timedelta(days=365)).timestamp()) < 60
    assert abs(loaded.contexts.ca_expires_s - (now + timedelta(days=3650)).timestamp()) < 60
    assert loaded.warnings == []
    for key in (created.key_file, ca_dir / "ca.key"):
        assert key.stat().st_mode & 0o777 == 0o600


def test_existing_ca_and_certificate_files_are_not_overwritten(ca_dir: Path) -> None:
    before = {path: path.read_bytes() for path in ca_dir.iterdir()}
    with pytest.raises(UsageError, match=r"ca\.crt already exists"):
        pki.create_ca(ca_dir, "prod")
    pki.issue_certificate(ca_dir, "node-1")
    with pytest.raises(UsageError, match=r"node-1\.crt already exists"):
        pki.issue_certificate(ca_dir, "node-1")
    assert {path: path.read_bytes() for path in before} == before


def test_key_that_an_interruption_left_gets_its_certificate(ca_dir: Path) -> None:
    (ca_dir / "ca.crt").unlink()
    ca_key = (ca_dir / "ca.key").read_bytes()
    assert pki.create_ca(ca_dir, "prod").has_existing_key
    assert not pki.issue_certificate(ca_dir, "node-1").has_existing_key
    (ca_dir / "node-1.crt").unlink()
    node_key = (ca_dir / "node-1.key").read_bytes()
    assert pki.issue_certificate(ca_dir, "node-1").has_existing_key
    assert (ca_dir / "ca.key").read_bytes() == ca_key
    assert (ca_dir / "node-1.key").read_bytes() == node_key
    assert not load_credentials(tls_files_in(ca_dir)).warnings


@pytest.mark.parametrize("problem", ["junk", "public", "another user's", "the CA's"])
def test_unsuitable_key_is_neither_used_nor_overwritten(
    ca_dir: Path, monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    issued = pki.issue_certificate(ca_dir, "node-1")
    issued.cert_file.unlink()
    if problem == "junk":
        issued.key_file.write_text("mine")
    elif problem == "public":
        issued.key_file.chmod(0o644)
    elif problem == "another user's":
        monkeypatch.setattr(os, "geteuid", lambda: issued.key_file.stat().st_uid + 1)
    else:
        issued.key_file.write_bytes((ca_dir / "ca.key").read_bytes())
    before = issued.key_file.read_bytes()
    with pytest.raises(UsageError, match=r"node-1\.key already exists"):
        pki.issue_certificate(ca_dir, "node-1")
    assert issued.key_file.read_bytes() == before
    assert not issued.cert_file.exists()


def test_failed_certificate_write_can_be_repeated(tmp_path: Path) -> None:
    """The same command must work once there is space again."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (300, before[1]))  # A key has 241 bytes.
    try:
        with pytest.raises(FileFault, match=r"ca\.crt: file too large"):
            pki.create_ca(tmp_path, "prod")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    pki.create_ca(tmp_path, "prod")


def test_certificate_does_not_outlive_its_ca(tmp_path: Path) -> None:
    old = NOW - timedelta(days=pki.CA_DAYS - 20)
    created = pki.create_ca(tmp_path, "prod", now=old)
    assert pki.issue_certificate(tmp_path, "node-1").not_after == created.not_after
    warnings = load_credentials(tls_files_in(tmp_path)).warnings
    assert len(warnings) == 2 and all("expires in 19 days" in text for text in warnings)


def test_issuing_warns_only_if_the_ca_shortens_the_validity(ca_dir: Path) -> None:
    assert pki.issue_certificate(ca_dir, "node-1").warning is None
    late = pki.issue_certificate(ca_dir, "node-2", now=NOW + timedelta(days=pki.CA_DAYS - 20))
    assert "expires with its CA" in str(late.warning)


def test_certificate_can_name_a_different_cluster_than_its_ca(ca_dir: Path) -> None:
    pki.issue_certificate(ca_dir, "node-1", cluster="staging")
    tls_files = replace(tls_files_in(ca_dir), owner=Certificate("staging", "node-1"))
    assert load_credentials(tls_files).warnings == []


def test_short_lived_certificate_is_reported_only_in_its_last_quarter(
    ca_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pki, "NODE_DAYS", 4)
    issued = pki.issue_certificate(ca_dir, "node-1")
    clock = ManualClock(time_ms=int(issued.not_after.timestamp() - 25 * 3600) * 1000)
    loaded = load_credentials(tls_files_in(ca_dir), clock)
    assert not loaded.warnings and str(issued.cert_file) not in loaded.reported_expiries_s
    clock.advance(2 * 3600)
    assert loaded.warnings and str(issued.cert_file) in loaded.reported_expiries_s


def test_expiry_warning_starts_30_days_ahead(ca_dir: Path) -> None:
    pki.issue_certificate(ca_dir, "node-1")
    clock = ManualClock(time_ms=int(NOW.timestamp() * 1000))
    loaded = load_credentials(tls_files_in(ca_dir), clock)
    clock.advance(334 * 86_400)
    assert loaded.warnings == []
    clock.advance(2.5 * 86_400)  # Use a fraction, because expiry is rounded to seconds.
    (warning,) = loaded.warnings
    assert "node-1.crt expires in 28 days" in warning
    assert "check the other nodes too" in warning
    clock.advance(29 * 86_400)
    (warning,) = loaded.warnings
    assert "has expired" in warning


@pytest.mark.parametrize(
    ("node", "addresses", "message"),
    [
        ("a b", [], "is not a valid name"),
        ("../node", [], "is not a valid name"),
        ("", [], "is not a valid name"),
        ("node-1", ["not a host"], "neither a host name nor an IP"),
        ("node-1", [""], "neither a host name nor an IP"),
    ],
)
def test_invalid_node_name_or_address_is_rejected(
    ca_dir: Path, node: str, addresses: list[str], message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        pki.issue_certificate(ca_dir, node, addresses=addresses)
    assert {path.name for path in ca_dir.iterdir()} == {"ca.crt", "ca.key"}


def test_invalid_cluster_name_creates_no_ca(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="is not a valid name"):
        pki.create_ca(tmp_path, "prod/eu")
    assert list(tmp_path.iterdir()) == []


def test_missing_ca_hint_points_to_the_ca_option(tmp_path: Path) -> None:
    """Nodes would reject certificates from a newly created CA."""
    with pytest.raises(ConfigError) as caught:
        pki.issue_certificate(tmp_path, "n1")
    assert str(caught.value.hint).startswith("pass the directory of the cluster's CA with --ca")


def test_unusable_ca_is_reported(ca_dir: Path) -> None:
    with pytest.raises(ConfigError, match="no such file"):
        pki.issue_certificate(ca_dir / "nothing", "node-1")
    other = ca_dir / "other"
    pki.create_ca(other, "prod")
    os.replace(other / "ca.key", ca_dir / "ca.key")
    with pytest.raises(ConfigError, match=r"is not the key of .*ca\.crt"):
        pki.issue_certificate(ca_dir, "node-1")
    (ca_dir / "ca.key").chmod(0o640)
    with pytest.raises(FileFault, match="can be read"):
        pki.issue_certificate(ca_dir, "node-1")


def test_ca_key_of_another_algorithm_is_reported(ca_dir: Path) -> None:
    pem = Ed25519PrivateKey.generate().private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (ca_dir / "ca.key").write_bytes(pem)
    with pytest.raises(ConfigError, match="is not a CA key created by heroctl tls init"):
        pki.issue_certificate(ca_dir, "node-1")


def make_broken_files(ca_dir: Path, defect: str) -> TlsFiles:
    """Return the TLS files of node-1 with the given defect."""
    pki.issue_certificate(ca_dir, "node-1")
    tls_files = tls_files_in(ca_dir)
    other = ca_dir / "other"
    if defect == "expired":
        pki.issue_certificate(ca_dir, "node-1", out=other, now=NOW - timedelta(days=366))
        return tls_files_in(other, ca=ca_dir)
    if defect == "not yet valid":
        pki.issue_certificate(ca_dir, "node-1", out=other, now=NOW + timedelta(days=1))
        return tls_files_in(other, ca=ca_dir)
    if defect == "another authority":
        pki.create_ca(other, "prod")
        return TlsFiles(other / "ca.crt", tls_files.cert_file, tls_files.key_file, tls_files.owner)
    if defect == "another node":
        pki.issue_certificate(ca_dir, "node-2")
        return TlsFiles(
            tls_files.ca_file, ca_dir / "node-2.crt", ca_dir / "node-2.key", tls_files.owner
        )
    if defect == "another cluster":
        return TlsFiles(
            tls_files.ca_file, tls_files.cert_file, tls_files.key_file, Certificate("dev", "node-1")
        )
    if defect == "another key":
        pki.issue_certificate(ca_dir, "node-2")
        os.replace(ca_dir / "node-2.key", tls_files.key_file)
    elif defect == "the authority itself":
        tls_files.key_file.write_bytes((ca_dir / "ca.key").read_bytes())
        tls_files.cert_file.write_bytes((ca_dir / "ca.crt").read_bytes())
    elif defect == "rubbish":
        tls_files.cert_file.write_text("rubbish")
    elif defect == "no authority":
        tls_files.ca_file.write_text("rubbish")
    elif defect == "missing":
        tls_files.cert_file.unlink()
    elif defect == "empty":
        tls_files.key_file.write_bytes(b"")
    elif defect == "UTF-16":
        tls_files.cert_file.write_bytes(tls_files.cert_file.read_text().encode("utf-16"))
    elif defect == "DER":
        tls_files.ca_file.write_bytes(ssl.PEM_cert_to_DER_cert(tls_files.ca_file.read_text()))
    elif defect == "swapped":
        tls_files.cert_file.write_bytes(tls_files.key_file.read_bytes())
    elif defect == "passphrase":
        key = serialization.load_pem_private_key(tls_files.key_file.read_bytes(), None)
        form = serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"x")
        tls_files.key_file.write_bytes(key.private_bytes(serialization.Encoding.PEM, *form))
    else:
        tls_files.key_file.chmod(0o644)
    return tls_files


DEFECT_MESSAGES = {
    "expired": "it has expired",
    "not yet valid": "not valid yet; compare the clocks",
    "another authority": "no CA in that file signed it",
    "another node": "is for node node-2 of cluster prod, but this is node-1 of prod",
    "another cluster": "is for node node-1 of cluster prod, but this is node-1 of dev",
    "another key": r"tls\.key_file .* is not the key of tls\.cert_file",
    "the authority itself": "cannot be verified|has no name",
    "rubbish": "is not a PEM",
    "no authority": r"tls\.ca_file .* is not a PEM",
    "missing": r"tls\.cert_file .*no such file",
    "empty": r"^tls\.key_file \S+ is empty",
    "UTF-16": r"^tls\.cert_file \S+ is not a PEM certificate: save it as UTF-8",
    "DER": r"^tls\.ca_file \S+ is not a PEM .* if it is DER, convert it with openssl x509",
    "swapped": r"^tls\.cert_file \S+ contains a private key instead of a certificate",
    "passphrase": r"^tls\.key_file \S+ has a passphrase",
    "readable": r"tls\.key_file .*can be read or written by others",
}


@pytest.mark.parametrize("defect", DEFECT_MESSAGES)
def test_unusable_tls_file_is_reported_with_a_hint(ca_dir: Path, defect: str) -> None:
    """For date errors, the hint shows the local clock."""
    with pytest.raises(ConfigError, match=DEFECT_MESSAGES[defect]) as caught:
        load_credentials(make_broken_files(ca_dir, defect))
    assert caught.value.hint
    is_by_date = defect in ("expired", "not yet valid")
    assert ("this machine's clock shows 20" in caught.value.hint) is is_by_date
    if defect in ("another node", "another cluster"):  # A new certificate would not help.
        assert str(caught.value.hint).startswith("correct cluster.name or node.name")


def test_refresh_loads_valid_files_and_warns_about_broken_ones(ca_dir: Path) -> None:
    pki.issue_certificate(ca_dir, "node-1", now=NOW - timedelta(days=100))
    loaded = load_credentials(tls_files_in(ca_dir))
    first = loaded.contexts
    loaded.refresh()
    assert loaded.contexts is first
    (ca_dir / "node-1.crt").write_text("half a certif")
    loaded.refresh()
    assert loaded.contexts is first
    assert "the new TLS files are not used" in loaded.warnings[0]
    pki.issue_certificate(ca_dir, "node-1", out=ca_dir / "new")
    for name in ("node-1.key", "node-1.crt"):
        os.replace(ca_dir / "new" / name, ca_dir / name)
    loaded.refresh()
    assert loaded.contexts.node_expires_s > first.node_expires_s
    assert loaded.warnings == []


def test_tls_sessions_cannot_be_resumed(ca_dir: Path) -> None:
    """A resumed session would skip the check of a certificate that has since been replaced."""
    pki.issue_certificate(ca_dir, "node-1")
    contexts = load_credentials(tls_files_in(ca_dir)).contexts
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = contexts.client.wrap_bio(to_client, to_server)
    server = contexts.server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(4):
        for handshaken in (client, server):
            with suppress(ssl.SSLWantReadError):
                handshaken.do_handshake()
    server.write(b"x")
    assert client.read(1) == b"x"
    assert client.session is None or not client.session.has_ticket


def test_earliest_expiring_ca_produces_the_warning(ca_dir: Path) -> None:
    """During a CA rotation, `ca_file` contains both."""
    pki.issue_certificate(ca_dir, "node-1")
    soon = NOW - timedelta(days=pki.CA_DAYS - 20)
    pki.create_ca(ca_dir / "old", "prod", now=soon)
    both = ca_dir / "both.crt"
    both.write_bytes((ca_dir / "ca.crt").read_bytes() + (ca_dir / "old/ca.crt").read_bytes())
    loaded = load_credentials(replace(tls_files_in(ca_dir), ca_file=both))
    (warning,) = loaded.warnings
    assert "both.crt expires in 19 days" in warning


def test_files_changed_during_a_refresh_are_loaded_by_the_next(
    ca_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first read may mix old and new files."""
    pki.issue_certificate(ca_dir, "node-1", now=NOW - timedelta(days=100))
    found = load_credentials(tls_files_in(ca_dir))
    first = found.contexts
    load = credentials_module._load_ssl_contexts

    def load_then_touch(tls_files: TlsFiles) -> TlsContexts:
        loaded = load(tls_files)
        os.utime(tls_files.cert_file, (1, 1))
        return loaded

    pki.issue_certificate(ca_dir, "node-1", out=ca_dir / "new")
    for name in ("node-1.key", "node-1.crt"):
        os.replace(ca_dir / "new" / name, ca_dir / name)
    with monkeypatch.context() as patch:
        patch.setattr(credentials_module, "_load_ssl_contexts", load_then_touch)
        found.refresh()
    assert found.contexts is first
    found.refresh()
    assert found.contexts is not first


def test_missing_files_keep_the_current_contexts(ca_dir: Path) -> None:
    pki.issue_certificate(ca_dir, "node-1")
    loaded = load_credentials(tls_files_in(ca_dir))
    first = loaded.contexts
    (ca_dir / "node-1.key").unlink()
    loaded.refresh()
    assert loaded.contexts is first
    assert "no such file" in loaded.warnings[0]


def test_expired_certificate_hint_gives_the_command(ca_dir: Path) -> None:
    with pytest.raises(HeroctlError) as caught:
        load_credentials(make_broken_files(ca_dir, "expired"))
    assert "heroctl tls issue --node node-1" in str(caught.value.hint)
