"""Load and verify this node's TLS certificates, and reload them without a restart.

New files are tested in an in-memory handshake of the node with itself. This checks exactly what
other members will check: that the key matches, that a CA in ca_file signed the certificate, and
that it is currently valid for both client and server use.
"""

from __future__ import annotations

import logging
import os
import ssl
import threading
from collections.abc import Mapping, Sequence
from dataclasses import field
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...base.addresses import is_host
from ...base.clock import Clock, rfc3339
from ...base.deferred import dataclass
from ...base.files import secret_files
from ...base.files.secret_files import resolve_credential_path
from ...base.portable import open_memory_file
from ...crypto import pem
from ...crypto.keys import BackupKey
from ...crypto.pem import (
    CERTIFICATE_SCHEME,
    CERTIFICATE_SLACK_S,
    EXPIRED,
    NOT_YET_VALID,
    add_clock_hint,
    strip_clock_advice,
)
from ...crypto.renewal import (
    REMOVE_OLD_CA,
    Renewal,
    plan_ca_replacement,
    plan_certificate_renewal,
    suggest_new_certificate,
)
from ...errors import ConfigError, FileFault
from .authentication import Certificate

WARN_DAYS: Final = 30
_HAS_NO_NAME: Final = f"has no name {CERTIFICATE_SCHEME}CLUSTER/NODE"
_DAY_S: Final = 86_400
_NOTICE_FRACTION: Final = 0.25

log = logging.getLogger("heroctl.raft")


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The paths of a node's TLS files and the subject that its certificate must have.

    `ca_file` may contain several CAs, which allows rotating the CA.
    """

    ca_file: Path
    cert_file: Path
    key_file: Path
    owner: Certificate


@dataclass(frozen=True, slots=True)
class DerivedTls:
    """The inputs of a certificate that is derived from the secrets key, for `tls.auto`.

    `hosts` are the names and addresses in the certificate. `ca_file` has more CAs to trust.
    During a key change, peers may have the CAs of `also_trusted`, and the API that of `api_key`.
    """

    key: BackupKey
    owner: Certificate
    hosts: tuple[str, ...] = ()
    ca_file: Path | None = None
    also_trusted: tuple[BackupKey, ...] = ()
    api_key: BackupKey | None = None


TlsSource = TlsFiles | DerivedTls


class TlsContexts(NamedTuple):
    """A node's SSL contexts and their expiry in Unix seconds.

    `api` is for API clients, which present a token instead of a certificate.
    """

    server: ssl.SSLContext
    client: ssl.SSLContext
    api: ssl.SSLContext
    node_starts_s: float
    node_expires_s: float
    ca_expires_s: float  # Expiry of the CA that expires first.
    last_ca_expires_s: float
    hosts: tuple[str, ...]  # The names and addresses in the node's certificate.


class TlsCredentials:
    """The TLS certificates currently in use. Thread-safe."""

    def __init__(self, files: TlsSource, clock: Clock) -> None:
        """Load `files`, or raise a ConfigError that names the unusable file."""
        self._files = files
        self._clock = clock
        self._problem: str | None = None
        self._lock = threading.Lock()  # A slow reload must not bring back a retired key.
        self._loaded_signature: tuple[object, ...] | None = _stat_tls_files(files)
        self.contexts = _load_ssl_contexts(files)

    def switch_files(self, files: TlsSource) -> None:
        """Switch to other TLS files.

        Raises:
            ConfigError: The files are unusable. Nothing was changed.
        """
        signature = _stat_tls_files(files)
        contexts = _load_ssl_contexts(files)
        with self._lock:
            self._files = files
            self.contexts = contexts
            self._loaded_signature = signature
            self._problem = None

    def switch_files_eventually(self, files: TlsSource) -> None:
        """Switch to other TLS files now, or with the first `refresh` that finds them usable."""
        with self._lock:
            self._files = files
            self._loaded_signature = None
        self.refresh()

    def refresh(self) -> None:
        """Reload the TLS files if they have changed. Invalid files are reported and ignored."""
        with self._lock:
            self._reload_if_changed()

    def _reload_if_changed(self) -> None:
        signature = _stat_tls_files(self._files)
        if signature == self._loaded_signature:
            return
        try:
            contexts = _load_ssl_contexts(self._files)
        except ConfigError as error:
            if str(error) != self._problem:
                log.error("the new TLS files are not used: %s", error)  # noqa: TRY400 - no traceback
            self._problem = str(error)
            return
        if _stat_tls_files(self._files) != signature:
            return  # The files are being replaced right now.
        self.contexts = contexts
        self._loaded_signature = signature
        self._problem = None
        if self.expiries_s:  # A derived certificate has no file.
            log.info("new TLS files are used for new connections: %s", ", ".join(self.expiries_s))

    @property
    def is_derived(self) -> bool:
        """Whether this node's certificate is derived from the secrets key."""
        return isinstance(self._files, DerivedTls)

    @property
    def trusts_derived_ca(self) -> bool:
        """Whether this node accepts certificates that holders of a key can issue to themselves."""
        return bool(pem.list_derived_key_ids(self.contexts.server))

    @property
    def expiries_s(self) -> dict[str, float]:
        """The expiry of each certificate file in Unix seconds, by path."""
        files = self._files
        contexts = self.contexts
        cert_file = files.cert_file if isinstance(files, TlsFiles) else None
        expiries = (cert_file, contexts.node_expires_s), (files.ca_file, contexts.ca_expires_s)
        return {str(path): end_s for path, end_s in expiries if path is not None}

    @property
    def reported_expiries_s(self) -> dict[str, float]:
        """The expiries, without that of a node certificate whose routine renewal is not yet late.

        A program that renews a short-lived certificate does so before its last quarter.
        """
        files = self._files
        contexts = self.contexts
        expiries_s = self.expiries_s
        end_s = contexts.node_expires_s
        notice_s = (end_s - contexts.node_starts_s) * _NOTICE_FRACTION
        is_early = end_s - self._clock.time_ms() / 1000 > notice_s
        if isinstance(files, TlsFiles) and is_early and end_s < contexts.ca_expires_s:
            expiries_s.pop(str(files.cert_file), None)
        return expiries_s

    @property
    def renewals(self) -> dict[str, Renewal]:
        """The steps that renew each certificate file, by path."""
        files = self._files
        contexts = self.contexts
        if isinstance(files, DerivedTls):
            unset = Renewal("once every node has tls.auto, remove tls.ca_file and reload the node")
            return dict.fromkeys(self.expiries_s, unset)
        owner = files.owner
        hosts = contexts.hosts
        ca_end_s = contexts.last_ca_expires_s
        if ca_end_s - self._clock.time_ms() / 1000 < WARN_DAYS * _DAY_S:
            # A new certificate would expire together with its CA.
            replacement = plan_ca_replacement(owner.cluster, owner.node, hosts, ca_end_s)
            return dict.fromkeys(self.expiries_s, replacement)
        renewal = plan_certificate_renewal(owner.node, hosts, contexts.node_expires_s)
        return {str(files.ca_file): REMOVE_OLD_CA, str(files.cert_file): renewal}

    @property
    def warnings(self) -> list[str]:
        """Warnings about unusable TLS files and expiring certificates."""
        now_s = self._clock.time_ms() / 1000
        warnings = [f"the new TLS files are not used: {self._problem}"] if self._problem else []
        for path, end_s in self.reported_expiries_s.items():
            days = (end_s - now_s) / _DAY_S
            if days < 0:
                warnings.append(
                    f"{path} has expired: new connections are refused (this machine's clock shows "
                    f"{rfc3339(self._clock.time_ms())})"
                )
            elif days < WARN_DAYS and (renewal := self.renewals.get(path)):
                warnings.append(f"{path} expires in {int(days)} days: {renewal.hint}")
        return warnings


@dataclass(frozen=True, slots=True)
class PeerCredentials:
    """The secrets with which members authenticate each other.

    Both ends of a connection prove that they have `key`, which is derived from the key that
    encrypts the cluster's secrets. If `credentials` is None, TLS is off and the node listens only
    on loopback.

    During a key change, peers may prove one of `also_accepted` instead, which are by key id. The
    node also proves that it has the `newer_ids` among them. `alternatives` has the credentials with
    which it dials a node again that claims another key.
    """

    key: bytes = field(repr=False)
    credentials: TlsCredentials | None = None
    also_accepted: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    newer_ids: tuple[str, ...] = ()
    alternatives: Mapping[str, PeerCredentials] = field(default_factory=dict)


def parse_certificate_subject(fields: Mapping[str, Any]) -> Certificate:
    """Extract the cluster and node from the fields of a verified certificate.

    Raises:
        ValueError: The certificate does not name exactly one node.
    """
    names = fields.get("subjectAltName", ())
    subjects = [
        value.removeprefix(CERTIFICATE_SCHEME).split("/")
        for kind, value in names
        if kind == "URI" and value.startswith(CERTIFICATE_SCHEME)
    ]
    if len(subjects) != 1 or len(subjects[0]) != 2 or not all(subjects[0]):
        raise ValueError(f"its certificate {_HAS_NO_NAME}")
    cluster, node = subjects[0]
    not_before_s = ssl.cert_time_to_seconds(fields["notBefore"])
    key_id = pem.find_derived_key_id(fields.get("issuer", ()))
    return Certificate(cluster, node, not_before_s + CERTIFICATE_SLACK_S, key_id)


def _stat_tls_files(files: TlsSource) -> tuple[object, ...]:
    """Return file metadata that changes whenever a TLS file is modified or replaced."""
    metadata: list[object] = []
    paths = [files.ca_file]
    if isinstance(files, TlsFiles):
        paths += [files.cert_file, resolve_credential_path(files.key_file)]
    for path in filter(None, paths):
        try:
            status = path.stat()
        except OSError as error:
            metadata.append(error.errno)
        else:
            metadata.append((status.st_mtime_ns, status.st_ino, status.st_size, status.st_mode))
    return tuple(metadata)


def _load_ssl_contexts(files: TlsSource) -> TlsContexts:
    """Build and verify the SSL contexts, or raise ConfigError."""
    server = _create_ssl_context(ssl.PROTOCOL_TLS_SERVER)
    client = _create_ssl_context(ssl.PROTOCOL_TLS_CLIENT)
    api = _create_ssl_context(ssl.PROTOCOL_TLS_SERVER)
    server.num_tickets = 0  # Disable resumption, so that every connection presents a certificate.
    api.verify_mode = ssl.CERT_NONE
    if isinstance(files, DerivedTls):
        validity_s = 0.0, _load_derived_certificate(files, files.key, (server, client))
        _load_derived_certificate(files, files.api_key or files.key, (api,))
        hosts = files.hosts
    else:
        for context in (server, client, api):
            _load_files(files, context)
        validity_s, hosts = _verify_own_certificate(files, server, client)
    ca_expiries = [ssl.cert_time_to_seconds(ca["notAfter"]) for ca in server.get_ca_certs()]  # type: ignore[arg-type]
    return TlsContexts(server, client, api, *validity_s, min(ca_expiries), max(ca_expiries), hosts)


def _load_derived_certificate(
    source: DerivedTls, key: BackupKey, contexts: Sequence[ssl.SSLContext]
) -> float:
    """Issue a certificate, load it and the trusted CAs into `contexts`, and return its expiry."""
    from ...crypto import derived_ca  # The X.509 code is slow to import.

    owner = source.owner
    trusted = (key, *source.also_trusted)
    ca = "".join(derived_ca.export_ca_certificate(each, owner.cluster).decode() for each in trusted)
    own = derived_ca.issue_derived_certificate(key, owner.cluster, owner.node, source.hosts)
    for context in contexts:
        if source.ca_file is not None:
            _load_ca_file(source.ca_file, context)
        context.load_verify_locations(cadata=ca)
        _load_certificate_from_memory(own, context)
    return derived_ca.VALIDITY[1].timestamp()


def _load_certificate_from_memory(key_and_certificate: bytes, context: ssl.SSLContext) -> None:
    """Load a private key, on Linux from memory. The ssl module accepts only a path."""
    try:
        with open_memory_file(key_and_certificate) as path:
            context.load_cert_chain(path)
    except OSError as error:
        raise ConfigError(f"tls.auto cannot load this node's certificate: {error}") from error


def _verify_own_certificate(
    files: TlsFiles, server: ssl.SSLContext, client: ssl.SSLContext
) -> tuple[tuple[float, float], tuple[str, ...]]:
    """Return the validity period and the hosts of this node's certificate.

    Raises:
        ConfigError: Peers would refuse the certificate.
    """
    own = _verify_with_self_handshake(files, server, client)
    owner = parse_own_certificate_subject(files, own)
    if owner != files.owner:
        raise ConfigError(
            f"tls.cert_file {files.cert_file} is for node {owner.node} of cluster {owner.cluster}, "
            f"but this is {files.owner.node} of {files.owner.cluster}",
            hint="correct cluster.name or node.name in server.yaml, or "
            + suggest_new_certificate(files.owner.node),
        )
    names = (name for kind, name in own["subjectAltName"] if kind in ("DNS", "IP Address"))
    start_s, end_s = (ssl.cert_time_to_seconds(own[key]) for key in ("notBefore", "notAfter"))
    return (start_s, end_s), tuple(filter(is_host, names))


def parse_own_certificate_subject(files: TlsFiles, own: Mapping[str, Any]) -> Certificate:
    """Extract the cluster and node from this node's certificate, or raise ConfigError."""
    try:
        return parse_certificate_subject(own)
    except ValueError as error:
        raise ConfigError(
            f"tls.cert_file {files.cert_file} {_HAS_NO_NAME}",
            hint=suggest_new_certificate(files.owner.node),
        ) from error


def _create_ssl_context(protocol: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # Node names are verified instead of host names.
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def _load_ca_file(path: Path, context: ssl.SSLContext) -> None:
    hint = "use the ca.crt that heroctl tls init created"
    _check_file_readable("ca_file", path, hint)
    try:
        context.load_verify_locations(cafile=os.fspath(path))
    except ssl.SSLError as error:
        cause = pem.diagnose_pem_files([("tls.ca_file", path, pem.CERTIFICATE)])
        raise ConfigError(
            cause or f"tls.ca_file {path} contains no PEM certificate", hint=hint
        ) from error


def _load_files(files: TlsFiles, context: ssl.SSLContext) -> None:
    _load_ca_file(files.ca_file, context)
    _check_file_readable("cert_file", files.cert_file, suggest_new_certificate(files.owner.node))
    try:
        secret_files.read_bytes(files.key_file)
    except FileFault as error:
        raise ConfigError(f"tls.key_file {error.message}", hint=error.hint) from error
    try:
        key_file = resolve_credential_path(files.key_file)
        context.load_cert_chain(files.cert_file, key_file, password=_return_empty_password)
    except ssl.SSLError as error:
        raise ConfigError(
            _describe_key_pair_error(files, error), hint=suggest_new_certificate(files.owner.node)
        ) from error


def _return_empty_password() -> str:
    return ""  # Without this callback, OpenSSL would prompt on the terminal.


def _check_file_readable(key: str, path: Path, hint: str) -> None:
    try:
        path.open("rb").close()
    except OSError as error:
        text = (error.strerror or str(error)).lower()
        raise ConfigError(f"tls.{key} {path}: {text}", hint=hint) from error


def _describe_key_pair_error(files: TlsFiles, error: ssl.SSLError) -> str:
    if error.reason == "KEY_VALUES_MISMATCH":
        return f"tls.key_file {files.key_file} is not the key of tls.cert_file {files.cert_file}"
    key_file = resolve_credential_path(files.key_file)
    cause = pem.diagnose_pem_files(
        [
            ("tls.cert_file", files.cert_file, pem.CERTIFICATE),
            ("tls.key_file", key_file, pem.PRIVATE_KEY),
        ]
    )
    return (
        cause
        or f"tls.cert_file {files.cert_file} or tls.key_file {files.key_file} is not valid PEM"
    )


def _verify_with_self_handshake(
    files: TlsFiles, server: ssl.SSLContext, client: ssl.SSLContext
) -> dict[str, Any]:
    """Run an in-memory TLS handshake and return this node's certificate as peers see it.

    Raises:
        ConfigError: Peers would reject the certificate.
    """
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_end = client.wrap_bio(to_client, to_server)
    server_end = server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for _ in range(4):  # A handshake needs fewer rounds than this.
            for end in (client_end, server_end):
                try:
                    end.do_handshake()
                except ssl.SSLWantReadError:
                    pass
        return dict(server_end.getpeercert() or {})
    except (ssl.SSLError, ValueError) as error:
        reason = getattr(error, "verify_message", "") or str(error)
        raise ConfigError(
            f"tls.cert_file {files.cert_file} cannot be verified with tls.ca_file {files.ca_file}: "
            f"{_VERIFY_ERROR_TEXTS.get(strip_clock_advice(reason), reason)}",
            hint=add_clock_hint(reason, suggest_new_certificate(files.owner.node)),
        ) from error


_VERIFY_ERROR_TEXTS: Final = {
    EXPIRED: "it has expired",
    NOT_YET_VALID: "it is not valid yet; compare the clocks",
    "unable to get local issuer certificate": "no CA in that file signed it",
    "self-signed certificate": "no CA in that file signed it",
    "certificate signature failure": "no CA in that file signed it",
}
