"""Create a cluster's certificate authority (CA) and issue node certificates.

A certificate identifies its owner with a URI: heroctl://CLUSTER/NODE for a node, and
heroctl://CLUSTER for the CA (docs/how-to/tls.md). This module only creates certificates. They
are verified by the TLS layer, in raft/network/credentials.py.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from .. import limits
from ..base.addresses import is_host
from ..base.files.atomic import create_directory, write_atomic
from ..base.files.os_errors import wrap_os_errors
from ..base.files.private_files import read_private_file
from ..base.portable import IS_WINDOWS
from ..base.text import check_name
from ..errors import ConfigError, FileFault, UsageError
from .pem import CERTIFICATE_SLACK_S, certificate_uri
from .renewal import plan_ca_replacement

CA_CERTIFICATE: Final = "ca.crt"
CA_KEY: Final = "ca.key"
CA_DAYS: Final = 3650
NODE_DAYS: Final = 365

Validity = tuple[datetime, datetime]  # The first and last moment at which a certificate is valid.


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """The paths of a newly issued certificate and its key, and its expiry time."""

    cert_file: Path
    key_file: Path
    not_after: datetime
    warning: str | None = None  # Set if the CA's expiry shortens the validity.
    has_existing_key: bool = False  # The key file was there already, without a certificate.


@dataclass(frozen=True, slots=True)
class _PreparedFiles:
    """The paths of a certificate that is about to be issued and of its key, and that key."""

    cert_file: Path
    key_file: Path
    key: ec.EllipticCurvePrivateKey
    has_existing_key: bool


def create_ca(directory: Path, cluster: str, *, now: datetime | None = None) -> IssuedCertificate:
    """Create a CA for `cluster` in `directory`, as ca.crt and ca.key (mode 0600).

    Raises:
        UsageError: The certificate exists, or a key file that cannot be used.
    """
    _check_subject_name_is_valid(cluster)
    files = _prepare_files(directory / CA_CERTIFICATE, directory / CA_KEY)
    key = files.key
    name = f"HeroCtl {cluster[:40]}"
    validity = _compute_validity(CA_DAYS, now)
    serial = x509.random_serial_number()
    builder = build_ca_certificate(name, key.public_key(), cluster, serial, validity)
    return _write_files(files, builder.sign(key, hashes.SHA256()))


def issue_certificate(
    ca_dir: Path,
    node: str,
    *,
    addresses: Sequence[str] = (),
    out: Path | None = None,
    cluster: str | None = None,
    now: datetime | None = None,
) -> IssuedCertificate:
    """Issue a certificate for `node`, as NODE.crt and NODE.key in `out` (default: `ca_dir`).

    `addresses` are the host names and IP addresses at which clients reach the node. `cluster`
    defaults to the cluster of the CA.

    Raises:
        UsageError: The certificate exists, or a key file that cannot be used.
        ConfigError: The CA is unusable or has expired.
    """
    now = now or datetime.now(UTC)
    _check_subject_name_is_valid(node)
    ca = _read_certificate(ca_dir / CA_CERTIFICATE)
    ca_key = _read_private_key(ca_dir / CA_KEY)
    if ca_key.public_key() != ca.public_key():
        raise ConfigError(f"{ca_dir / CA_KEY} is not the key of {ca_dir / CA_CERTIFICATE}")
    cluster = cluster or _read_cluster_name(ca, ca_dir)
    validity = _compute_validity(NODE_DAYS, now)
    ca_end = ca.not_valid_after_utc
    hint = plan_ca_replacement(cluster, node, addresses, ca_end.timestamp()).hint
    if ca_end <= now:
        raise ConfigError(
            f"the CA {ca_dir / CA_CERTIFICATE} expired on {ca_end:%Y-%m-%d} (this machine's clock "
            f"shows {now:%Y-%m-%d})",
            hint=hint,
        )
    target = ca_dir if out is None else out
    files = _prepare_files(target / f"{node}.crt", target / f"{node}.key")
    public_key = files.key.public_key()
    if public_key == ca.public_key():  # The operator would copy the CA's key to the node.
        raise _build_exists_error(files.key_file)
    builder = build_node_certificate(ca, public_key, cluster, node, addresses, validity)
    issued = _write_files(files, builder.sign(ca_key, hashes.SHA256()))
    if ca_end >= validity[1]:
        return issued
    warning = f"this certificate expires with its CA on {ca_end:%Y-%m-%d}; before then, {hint}"
    return replace(issued, warning=warning)


def _check_subject_name_is_valid(name: str) -> None:
    try:
        check_name(name)
    except ValueError as error:
        raise UsageError(str(error)) from error


def _compute_validity(days: int, now: datetime | None) -> Validity:
    now = now or datetime.now(UTC)
    return now - timedelta(seconds=CERTIFICATE_SLACK_S), now + timedelta(days=days)


def build_ca_certificate(
    name: str, key: ec.EllipticCurvePublicKey, cluster: str, serial: int, validity: Validity
) -> x509.CertificateBuilder:
    """Return the unsigned certificate of a CA. Any change also changes every derived CA."""
    return (
        _create_certificate_builder(name, key, serial, validity)
        .issuer_name(_build_name(name))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_build_key_usage(key_cert_sign=True, crl_sign=True), critical=True)
        .add_extension(_build_alternative_names(certificate_uri(cluster)), critical=False)
    )


def build_node_certificate(
    ca: x509.Certificate,
    key: ec.EllipticCurvePublicKey,
    cluster: str,
    node: str,
    hosts: Sequence[str],
    validity: Validity,
) -> x509.CertificateBuilder:
    """Return the unsigned certificate of a node. It never outlives its CA."""
    validity = validity[0], min(validity[1], ca.not_valid_after_utc)
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    ca_key = ca.public_key()
    assert isinstance(ca_key, ec.EllipticCurvePublicKey)
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key)
    names = _build_alternative_names(certificate_uri(cluster, node), hosts)
    return (
        _create_certificate_builder(node, key, x509.random_serial_number(), validity)
        .issuer_name(ca.subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_build_key_usage(digital_signature=True), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(names, critical=False)
        .add_extension(signer, critical=False)
    )


def encode_private_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a private key in PEM format, without a passphrase."""
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def _create_certificate_builder(
    name: str, key: ec.EllipticCurvePublicKey, serial: int, validity: Validity
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(_build_name(name))
        .public_key(key)
        .serial_number(serial)
        .not_valid_before(validity[0])
        .not_valid_after(validity[1])
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _build_name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _build_key_usage(
    *, digital_signature: bool = False, key_cert_sign: bool = False, crl_sign: bool = False
) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=digital_signature,
        key_cert_sign=key_cert_sign,
        crl_sign=crl_sign,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _build_alternative_names(
    uri: str, addresses: Sequence[str] = ()
) -> x509.SubjectAlternativeName:
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri)]
    return x509.SubjectAlternativeName([*names, *map(_parse_host_or_ip, addresses)])


def _parse_host_or_ip(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        if not is_host(text):
            raise UsageError(f"{text!r} is neither a host name nor an IP address") from None
        return x509.DNSName(text)


def _read_certificate(path: Path) -> x509.Certificate:
    hint = "pass the directory of the cluster's CA with --ca, or create a CA with heroctl tls init"
    try:
        return x509.load_pem_x509_certificate(path.read_bytes())
    except OSError as error:
        raise ConfigError(f"{path}: {(error.strerror or str(error)).lower()}", hint=hint) from error
    except ValueError as error:
        raise ConfigError(f"{path} is not a PEM certificate", hint=hint) from error


def _read_private_key(path: Path) -> ec.EllipticCurvePrivateKey:
    text = read_private_file(path, max_bytes=limits.KEY_FILE_BYTES)
    try:
        key = serialization.load_pem_private_key(text, None)
    except (ValueError, TypeError) as error:  # The underlying message could quote the file.
        raise ConfigError(f"{path} is not a PEM private key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ConfigError(f"{path} is not a CA key created by heroctl tls init")
    return key


def _read_cluster_name(ca: x509.Certificate, ca_dir: Path) -> str:
    prefix = certificate_uri("")
    try:
        names = ca.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
        return check_name(next(u for u in uris if u.startswith(prefix)).removeprefix(prefix))
    except (x509.ExtensionNotFound, StopIteration, ValueError) as error:
        raise ConfigError(
            f"{ca_dir / CA_CERTIFICATE} does not name a cluster",
            hint="it was not created by heroctl tls init",
        ) from error


def _prepare_files(cert_file: Path, key_file: Path) -> _PreparedFiles:
    """Choose a new key, or the one that an interrupted command has left without a certificate."""
    with wrap_os_errors(cert_file.parent):
        if cert_file.exists():
            raise _build_exists_error(cert_file)
        if not key_file.exists():
            key = ec.generate_private_key(ec.SECP256R1())
            return _PreparedFiles(cert_file, key_file, key, has_existing_key=False)
        # In a shared directory, another user may have planted a key.
        if not IS_WINDOWS and key_file.lstat().st_uid != os.geteuid():
            raise _build_exists_error(key_file)
    try:
        key = _read_private_key(key_file)
    except (ConfigError, FileFault) as error:
        raise _build_exists_error(key_file) from error
    return _PreparedFiles(cert_file, key_file, key, has_existing_key=True)


def _build_exists_error(path: Path) -> UsageError:
    hint = "existing files are never overwritten: choose another directory, or move the file"
    return UsageError(f"{path} already exists", hint=hint)


def _write_files(files: _PreparedFiles, certificate: x509.Certificate) -> IssuedCertificate:
    """Write the key and then the certificate, so that a certificate always has its key."""
    create_directory(files.cert_file.parent)
    if not files.has_existing_key:
        write_atomic(files.key_file, encode_private_key(files.key), mode=0o600, overwrite=False)
    pem = certificate.public_bytes(serialization.Encoding.PEM)
    write_atomic(files.cert_file, pem, mode=0o644, overwrite=False)
    return IssuedCertificate(
        files.cert_file,
        files.key_file,
        certificate.not_valid_after_utc,
        has_existing_key=files.has_existing_key,
    )
