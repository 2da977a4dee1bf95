"""Derive a cluster's certificate authority (CA) from its secrets key, for `tls.auto`.

Every holder of the key computes the same CA and signs its own certificate with it. Validity dates
would therefore protect nothing and only lock out a node with a wrong clock, so the certificates
never expire.

The CA certificate must stay the same byte for byte, because clients keep a copy of it.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from .keys import BackupKey
from .pem import CERTIFICATE_SCHEME, DERIVED_CA_PREFIX
from .pki import build_ca_certificate, build_node_certificate, encode_private_key

_P256_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
# RFC 5280, section 4.1.2.5, defines the second date as "no expiration".
VALIDITY: Final = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


def export_ca_certificate(key: BackupKey, cluster: str) -> bytes:
    """Return the certificate of the derived CA in PEM format."""
    return _derive_ca(key, cluster)[1].public_bytes(serialization.Encoding.PEM)


def issue_derived_certificate(
    key: BackupKey, cluster: str, node: str, hosts: Sequence[str]
) -> bytes:
    """Return a new private key for `node`, followed by its certificate, in PEM format."""
    ca_key, ca = _derive_ca(key, cluster)
    node_key = ec.generate_private_key(ec.SECP256R1())
    builder = build_node_certificate(ca, node_key.public_key(), cluster, node, hosts, VALIDITY)
    certificate = builder.sign(ca_key, hashes.SHA256())
    return encode_private_key(node_key) + certificate.public_bytes(serialization.Encoding.PEM)


def parse_derived_certificate(der: bytes) -> tuple[str, str, str] | None:
    """Return the cluster, node and key id that a certificate claims, without verifying it.

    Returns None for anything but a derived node certificate.
    """
    try:
        certificate = x509.load_der_x509_certificate(der)
        [issuer] = certificate.issuer.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        [uri] = names.get_values_for_type(x509.UniformResourceIdentifier)
        cluster, node = uri.removeprefix(CERTIFICATE_SCHEME).split("/")
    except (
        ValueError,
        x509.DuplicateExtension,
        x509.ExtensionNotFound,
        x509.InvalidVersion,
        x509.UnsupportedGeneralNameType,
    ):
        return None
    prefix, found, key_id = str(issuer.value).partition(DERIVED_CA_PREFIX)
    return (cluster, node, key_id) if found and not prefix else None


def _derive_ca(key: BackupKey, cluster: str) -> tuple[ec.EllipticCurvePrivateKey, x509.Certificate]:
    # Reducing 512 bits instead of 256 avoids a bias (FIPS 186-5, appendix A.2.1).
    seed = b"".join(key.derive(f"heroctl ca key v1 {part} {cluster}") for part in (1, 2))
    ca_key = ec.derive_private_key(int.from_bytes(seed) % (_P256_ORDER - 1) + 1, ec.SECP256R1())
    serial = int.from_bytes(key.derive(f"heroctl ca serial v1 {cluster}")[:16]) + 1
    name = DERIVED_CA_PREFIX + key.key_id
    builder = build_ca_certificate(name, ca_key.public_key(), cluster, serial, VALIDITY)
    return ca_key, builder.sign(ca_key, hashes.SHA256(), ecdsa_deterministic=True)
