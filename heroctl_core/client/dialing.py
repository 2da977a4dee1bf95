"""Where a node is, and what a client shows there: a unix socket, TCP on this machine, or TLS.

Every way in which a connection fails becomes an error that says what to do. Standard library only.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ..base.addresses import API_PORT, ApiUrl, check_loopback, parse_api_url, split_address
from ..base.clock import EXPIRED, NOT_YET_VALID, clock_first, plain_refusal
from ..crypto import pem
from ..errors import CommandRejected, ConfigError, HeroctlError, Unreachable, UsageError

if TYPE_CHECKING:
    import ssl

_TLS: Final = "https://"
_UNIX: Final = "unix:"

# What OpenSSL says of a certificate that it refuses, and what to do about it.
_REFUSED: Final = {
    EXPIRED: "on the node: heroctl tls issue",
    NOT_YET_VALID: "look at the clock of the node",
    "unable to get local issuer certificate": "name the cluster's ca.crt in {}",
    "self-signed certificate in certificate chain": "name the cluster's ca.crt in {}",
    "certificate signature failure": "name this cluster's ca.crt in {}",
}
_NO_TLS: Final = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST")
_OTHER_NAME: Final = "heroctl tls issue --address HOST makes a certificate for that name or address"


@dataclass(frozen=True, slots=True)
class ClientTls:
    """Files in PEM for connections over TLS. `ca_file`: who may have signed the node's certificate;
    None: whom this system trusts. The other two are for a proxy that asks who comes. `named_in`:
    where people name `ca_file`."""

    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None
    named_in: str = "HEROCTL_CACERT"

    def context(self) -> ssl.SSLContext:
        """What a connection is made with; ConfigError for a file that cannot be used."""
        import ssl  # takes 15 ms, and a client of a unix socket needs none

        try:
            context = ssl.create_default_context(cafile=self.ca_file and os.fspath(self.ca_file))
            context.minimum_version = ssl.TLSVersion.TLSv1_2  # of a proxy; nodes have 1.3
            if self.cert_file is not None:
                context.load_cert_chain(self.cert_file, self.key_file, password=_no_password)
        except ssl.SSLError as error:
            files = ", ".join(str(f) for f in (self.ca_file, self.cert_file, self.key_file) if f)
            given = [("", f, pem.CERTIFICATE) for f in (self.ca_file, self.cert_file) if f]
            given += [("", self.key_file, pem.PRIVATE_KEY)] if self.key_file else []
            cause = pem.cause_in(given)
            raise ConfigError(cause or f"no certificate in PEM, or not its key: {files}") from error
        except OSError as error:
            files = " or ".join(str(f) for f in (self.ca_file, self.cert_file, self.key_file) if f)
            place = f"{self.named_in} {files}" if self.cert_file is None else files
            raise ConfigError(f"{place}: {words(error)}") from error
        return context


@dataclass(frozen=True, slots=True)
class Target:
    """Where a node is: `https://HOST[:PORT][/PATH]`, `unix:PATH`, or on this machine also
    `HOST:PORT[/PATH]` and `http://HOST[:PORT][/PATH]`. UsageError for anything else, and for what
    only TLS could make safe."""

    text: str
    url: ApiUrl = field(default=ApiUrl("localhost", "", ""), init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        if self.is_local:
            return
        try:
            object.__setattr__(self, "url", parse_api_url(self.text))
            split_address(self.address)[0].encode("idna")  # as the system does for each connection
        except UnicodeError as error:
            told = f"address {self.address!r}: a host has 1 to 63 characters between two dots"
            raise UsageError(told) from error
        except ValueError as error:
            raise UsageError(f"address {error}, https://HOST:PORT, unix:PATH") from error
        try:
            if not self.has_tls:
                check_loopback(self.address)
        except ValueError as error:
            hint = f"{self.with_scheme(_TLS)}, with the cluster's ca.crt in HEROCTL_CACERT"
            raise UsageError(f"address {error}", hint=hint) from error

    @property
    def is_local(self) -> bool:
        """True for a unix socket."""
        return self.text.startswith(_UNIX)

    @property
    def has_tls(self) -> bool:
        """True for https."""
        return self.text.startswith(_TLS)

    @property
    def address(self) -> str:
        """HOST:PORT."""
        return self.url.address

    def with_scheme(self, scheme: str) -> str:
        """Return the same location under another scheme, such as `https://`."""
        return f"{scheme}{self.url.authority}{self.url.base_path}"

    @property
    def socket_path(self) -> str:
        """Of a unix socket."""
        return self.text.removeprefix(_UNIX)

    @property
    def host_and_port(self) -> tuple[str, int]:
        """Over the network."""
        return split_address(self.address)


def is_lasting(error: OSError) -> bool:
    """Whether the same will come of another try: somebody else is there, or a wrong file here."""
    wrong = "certificate verify failed" in str(error)
    return wrong or getattr(error, "reason", None) in _NO_TLS


def fault_of(error: OSError, target: Target, tls: ClientTls) -> HeroctlError:
    """Why there is no connection: Unreachable, or CommandRejected denied for a socket of another
    user."""
    import ssl  # takes 15 ms, and a client of a unix socket needs none

    if isinstance(error, PermissionError):
        return CommandRejected(
            "denied",
            f"{target.text} belongs to another user",
            hint="run as root or as the server's user, or use --addr and a token",
        )
    if isinstance(error, ssl.SSLCertVerificationError):
        what = _REFUSED.get(plain_refusal(error.verify_message), _OTHER_NAME)
        return Unreachable(
            f"the certificate at {target.text} is refused: {error.verify_message}",
            hint=clock_first(error.verify_message, what.format(tls.named_in)),
        )
    if isinstance(error, ssl.SSLError):
        hint = f"without TLS: {target.with_scheme('http://')}" if error.reason in _NO_TLS else None
        return Unreachable(f"{target.text} speaks no TLS with us: {error.reason}", hint=hint)
    hint = _without_socket(Path(target.socket_path)) if target.is_local else None
    if not target.is_local and target.address != target.url.authority:
        hint = f"without a port this is {target.address}; a node itself listens on {API_PORT}"
    return Unreachable(f"no node answers at {target.text}: {words(error)}", hint=hint)


def _without_socket(path: Path) -> str | None:
    """What to do when a service carries the node of this folder and opened no socket."""
    from ..base.files import process_in

    if path.exists() or (process := process_in(path.parent)) is None:
        return None
    return f"{process} has the node and no socket: ControlPlane.open(..., socket=True) opens it"


def words(error: BaseException) -> str:
    """A short, lower-case reason."""
    bare = "timed out" if isinstance(error, TimeoutError) else type(error).__name__
    text = getattr(error, "strerror", None) or str(error) or bare
    text = re.sub(r"^_ssl\.c:\d+: ", "", text)  # where in Python's source a handshake timed out
    return text if text[:2].isupper() else text[:1].lower() + text[1:]  # EOF stays


def _no_password() -> str:
    return ""  # without it OpenSSL would ask at the terminal
