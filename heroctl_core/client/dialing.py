"""Node addresses and TLS settings, for unix sockets, loopback TCP and HTTPS.

Every connection failure is converted to an error with a hint. This module uses only the standard
library.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ..base.addresses import (
    API_PORT,
    ApiUrl,
    check_loopback,
    parse_api_url,
    split_address,
    suggest_api_url,
)
from ..base.deferred import dataclass
from ..base.formatting import describe_error
from ..crypto.pem import EXPIRED, NOT_YET_VALID, add_clock_hint, strip_clock_advice
from ..errors import CommandRejected, ConfigError, HeroctlError, Unreachable, UsageError

if TYPE_CHECKING:
    import ssl

SocketAddresses = Sequence[tuple[int, int, int, str, Any]]  # The result of `getaddrinfo`.

_TLS_SCHEME: Final = "https://"
_UNIX_SCHEME: Final = "unix:"

# The hint for each of OpenSSL's certificate verification errors.
_VERIFY_HINTS: Final = {
    EXPIRED: "in the CA's directory: heroctl tls issue --node NAME --address HOST --out DIR",
    NOT_YET_VALID: "check the node's clock",
    "unable to get local issuer certificate": "set {} to the cluster's ca.crt",
    "self-signed certificate in certificate chain": "set {} to the cluster's ca.crt",
    "certificate signature failure": "set {} to this cluster's ca.crt",
}
_OTHER_KEY_HINT: Final = (
    "the CA in {} is for another cluster key or cluster; to get the current one, run on a node: "
    "heroctl tls ca"
)
_PLAINTEXT_REASONS: Final = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST")
_HOST_MISMATCH_HINT: Final = (
    "with tls.auto, add that name or IP to the node's tls.names and reload it; with certificate "
    "files, run heroctl tls issue --node NAME --address HOST --out DIR"
)


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The PEM files for TLS connections.

    `ca_file` is the CA of the nodes' certificates, or None for the system's trust store.
    `cert_file` and `key_file` are for a proxy that requires a client certificate. `named_in` is the
    setting for `ca_file` that error messages refer to.
    """

    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None
    named_in: str = "HEROCTL_CACERT"

    def build_context(self) -> ssl.SSLContext:
        """Build the SSL context, or raise ConfigError if a file cannot be used."""
        import ssl  # The import takes 15 ms, and unix socket clients do not need it.

        try:
            context = ssl.create_default_context(cafile=self.ca_file and os.fspath(self.ca_file))
            context.minimum_version = ssl.TLSVersion.TLSv1_2  # For proxies; nodes use TLS 1.3.
            if self.cert_file is not None:
                context.load_cert_chain(
                    self.cert_file, self.key_file, password=_supply_empty_password
                )
        except ssl.SSLError as error:
            from ..crypto import pem

            files = ", ".join(str(f) for f in (self.ca_file, self.cert_file, self.key_file) if f)
            expected = [("", f, pem.CERTIFICATE) for f in (self.ca_file, self.cert_file) if f]
            expected += [("", self.key_file, pem.PRIVATE_KEY)] if self.key_file else []
            cause = pem.diagnose_pem_files(expected)
            raise ConfigError(
                cause or f"not a PEM certificate with a matching key: {files}"
            ) from error
        except OSError as error:
            files = " or ".join(str(f) for f in (self.ca_file, self.cert_file, self.key_file) if f)
            source = f"{self.named_in} {files}" if self.cert_file is None else files
            raise ConfigError(f"{source}: {describe_error(error)}") from error
        return context


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """The address of a node.

    The forms are `https://HOST[:PORT][/PATH]`, `unix:PATH` and, for loopback only,
    `HOST:PORT[/PATH]` and `http://HOST[:PORT][/PATH]`. Any other form, or a remote address without
    TLS, raises UsageError.
    """

    text: str
    url: ApiUrl = field(default=ApiUrl("localhost", "", ""), init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        if self.is_local:
            return
        try:
            object.__setattr__(self, "url", parse_api_url(self.text))
            # Every connection encodes the host in this way.
            split_address(self.address)[0].encode("idna")
        except UnicodeError as error:
            message = f"address {self.address!r}: each part of a host name needs 1 to 63 characters"
            raise UsageError(message) from error
        except ValueError as error:
            url = suggest_api_url(self.text)
            raise UsageError(f"address {error}, or unix:PATH", hint=url and f"use {url}") from error
        try:
            if not self.has_tls:
                check_loopback(self.address)
        except ValueError as error:
            hint = f"{self.with_scheme(_TLS_SCHEME)}, with the cluster's ca.crt in HEROCTL_CACERT"
            raise UsageError(f"address {error}", hint=hint) from error

    def __hash__(self) -> int:
        return hash(self.text)  # Every request needs it, and the generated one builds a tuple.

    @property
    def is_local(self) -> bool:
        return self.text.startswith(_UNIX_SCHEME)

    @property
    def has_tls(self) -> bool:
        return self.text.startswith(_TLS_SCHEME)

    @property
    def address(self) -> str:
        """The network address as `HOST:PORT`."""
        return self.url.address

    def with_scheme(self, scheme: str) -> str:
        """Return the same location under another scheme, such as `https://`."""
        return f"{scheme}{self.url.authority}{self.url.base_path}"

    @property
    def socket_path(self) -> str:
        return self.text.removeprefix(_UNIX_SCHEME)

    @property
    def host_and_port(self) -> tuple[str, int]:
        return split_address(self.address)


class LookupPending(OSError):
    """The lookup of a host name is still running, which says nothing about the node."""


def is_permanent_failure(error: OSError) -> bool:
    """Return whether a retry would fail too, because of a bad certificate or a non-TLS peer."""
    return getattr(error, "reason", None) in ("CERTIFICATE_VERIFY_FAILED", *_PLAINTEXT_REASONS)


def _has_derived_ca(tls: ClientTls) -> bool:
    from ..crypto.pem import list_derived_key_ids

    try:
        return tls.ca_file is not None and bool(list_derived_key_ids(tls.build_context()))
    except ConfigError:
        return False


def convert_connect_error(error: OSError, target: NodeAddress, tls: ClientTls) -> HeroctlError:
    """Convert a connection failure to Unreachable, or to CommandRejected for a denied socket."""
    import ssl  # The import takes 15 ms, and unix socket clients do not need it.

    if isinstance(error, PermissionError):
        return CommandRejected(
            "denied",
            f"{target.text} belongs to another user",
            hint="run as root or as the server's user, or use --addr and a token",
        )
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = _VERIFY_HINTS.get(strip_clock_advice(error.verify_message), _HOST_MISMATCH_HINT)
        if "{}" in advice and _has_derived_ca(tls):  # These hints name the CA file's setting.
            advice = _OTHER_KEY_HINT
        return Unreachable(
            f"the certificate at {target.text} was rejected: {error.verify_message}",
            hint=add_clock_hint(error.verify_message, advice.format(tls.named_in)),
        )
    if isinstance(error, ssl.SSLError):
        hint = (
            f"to connect without TLS, use {target.with_scheme('http://')}"
            if error.reason in _PLAINTEXT_REASONS
            else None
        )
        reason = error.reason or "the connection was closed"
        return Unreachable(f"{target.text} failed the TLS handshake: {reason}", hint=hint)
    hint = _build_missing_socket_hint(Path(target.socket_path)) if target.is_local else None
    if not target.is_local and target.address != target.url.authority:
        hint = f"without a port this is {target.address}; a node itself listens on {API_PORT}"
    if target.has_tls and (os.environ.get("HTTPS_PROXY") or os.environ.get("https_proxy")):
        hint = "; ".join(filter(None, (hint, "HTTPS_PROXY is not used: clients connect directly")))
    return Unreachable(f"no node answers at {target.text}: {describe_error(error)}", hint=hint)


def _build_missing_socket_hint(path: Path) -> str | None:
    """Return a hint if a process runs the node in this directory, but has no socket open."""
    from ..base.files.directory_locks import describe_lock_holder

    if path.exists() or (process := describe_lock_holder(path.parent)) is None:
        return None
    return (
        f"{process} runs the node without a socket; if it is starting or stopping, try again. "
        "An embedded node needs ControlPlane.open(..., socket=True)"
    )


def _supply_empty_password() -> str:
    return ""  # Without this callback, OpenSSL would prompt on the terminal.
