"""Read the names in certificates, and explain why OpenSSL refuses a certificate or a key file."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ..base.clock import SystemClock, rfc3339

if TYPE_CHECKING:
    from ssl import SSLContext

CERTIFICATE: Final = "CERTIFICATE"
PRIVATE_KEY: Final = "PRIVATE KEY"
_NOUNS: Final = {CERTIFICATE: "certificate", PRIVATE_KEY: "private key"}
_BEGIN: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----")
CERTIFICATE_SCHEME: Final = "heroctl://"
# The name of a derived CA is this prefix and the key id. No cluster name contains a space, so it
# differs from the name of every CA that `heroctl tls init` creates.
DERIVED_CA_PREFIX: Final = "HeroCtl key "
# Clients list the derived CAs in their CA file as CLUSTER/KEY_ID, separated by commas.
TRUSTED_KEYS_HEADER: Final = "X-Heroctl-Trusted-Keys"
# Certificates are backdated by this much, so that a clock that is slightly behind accepts them.
CERTIFICATE_SLACK_S: Final = 300
# OpenSSL's messages for a certificate outside its validity period.
EXPIRED: Final = "certificate has expired"
NOT_YET_VALID: Final = "certificate is not yet valid"


def find_derived_key_id(name: Any) -> str | None:
    """Return the key id in a subject or issuer, as ssl decodes it, if that is a derived CA."""
    values = (value for part in name for _, value in part if value.startswith(DERIVED_CA_PREFIX))
    return next((value.removeprefix(DERIVED_CA_PREFIX) for value in values), None)


def list_derived_key_ids(context: SSLContext) -> list[str]:
    return list(filter(None, (find_derived_key_id(ca["subject"]) for ca in context.get_ca_certs())))


def list_derived_cas(context: SSLContext) -> list[str]:
    """Return the derived CAs that `context` trusts, as CLUSTER/KEY_ID.

    The key id alone is not enough, because one key gives each cluster name a different CA.
    """
    cas: list[Any] = context.get_ca_certs()
    return [
        f"{uri.removeprefix(CERTIFICATE_SCHEME)}/{key_id}"
        for ca in cas
        if (key_id := find_derived_key_id(ca["subject"]))
        for kind, uri in ca.get("subjectAltName", ())
        if kind == "URI"
    ]


def diagnose_pem_files(files: Iterable[tuple[str, Path, str]]) -> str | None:
    """Describe the first recognizable problem in a list of PEM files, or return None.

    Each item of `files` is a configuration key, a path and the expected PEM label.
    """
    for key, path, expected_label in files:
        try:
            problem = diagnose_pem(path.read_bytes(), expected_label)
        except OSError:
            continue
        if problem is not None:
            return f"{key} {path} {problem}".strip()
    return None


def diagnose_pem(data: bytes, expected_label: str) -> str | None:
    """Explain why `data` is not a PEM CERTIFICATE or PRIVATE_KEY; return None if unknown.

    The result never quotes key material.
    """
    if not data.strip():
        return "is empty"
    kinds = [label.decode() for label in _BEGIN.findall(data)]
    noun = _NOUNS[expected_label]
    if not kinds:
        command = f"openssl {_OPENSSL_COMMANDS[expected_label]} -inform der -in FILE"
        return f"is not a PEM {noun}: save it as UTF-8, or if it is DER, convert it with {command}"
    if expected_label == PRIVATE_KEY and b"ENCRYPTED" in data:
        return "has a passphrase, which is not supported: remove it with openssl pkey -in FILE"
    if not any(kind.endswith(expected_label) for kind in kinds):
        return f"contains a {kinds[0].lower()} instead of a {noun}"
    return None


_OPENSSL_COMMANDS: Final = {CERTIFICATE: "x509", PRIVATE_KEY: "pkey"}


def is_certificate_date_error(verify_message: str) -> bool:
    """Check whether an OpenSSL message reports an expired or not yet valid certificate.

    A wrong system clock causes the same messages.
    """
    return strip_clock_advice(verify_message) in (EXPIRED, NOT_YET_VALID)


def strip_clock_advice(verify_message: str) -> str:
    """Remove the advice about the system clock that OpenSSL 3.6 appends to its messages.

    `add_clock_hint` gives more specific advice.
    """
    return verify_message.removesuffix(" or the system clock is incorrect")


def add_clock_hint(verify_message: str, hint: str) -> str:
    """Prefix `hint` with advice to check the clock if a certificate's dates were rejected."""
    if not is_certificate_date_error(verify_message):
        return hint
    now = rfc3339(SystemClock().time_ms())
    return f"this machine's clock shows {now}: correct it if it is wrong; otherwise {hint}"


def certificate_uri(cluster: str, node: str | None = None) -> str:
    """Return the URI that identifies a node in its certificate, or the CA if `node` is None."""
    return CERTIFICATE_SCHEME + (cluster if node is None else f"{cluster}/{node}")
