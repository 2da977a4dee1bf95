"""Parse and validate HOST:PORT addresses and API URLs."""

from __future__ import annotations

import ipaddress
import re
import socket
from typing import Final, NamedTuple

from .redaction import redact

API_PORT: Final = 7100
# With this Connection header, a client accepts `102 Processing`. A proxy, which may not understand
# that response, does not pass the header on.
PROGRESS_OPTION: Final = "heroctl-progress"
WILDCARD_HOSTS: Final = ("0.0.0.0", "::")  # noqa: S104
ADDRESS_RULE: Final = "HOST:PORT, as in 127.0.0.1:7101 or [::1]:7101"
_API_URL_RULE: Final = f"https://HOST:PORT, as in https://10.0.0.1:{API_PORT}"
_SCHEME_PORTS: Final = {"https://": 443, "http://": 80}
_HOST_NAME: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?")
_URL_PATH: Final = re.compile(r"(/[\w.~!$&'()*+;=:%-]+)*", re.ASCII)


class ApiUrl(NamedTuple):
    """The location of a node's API, which may be behind a reverse proxy."""

    authority: str  # as written, for the Host header
    address: str  # HOST:PORT
    base_path: str  # "" or "/sub/path"


def split_address(address: str) -> tuple[str, int]:
    """Split `HOST:PORT` into its host and port, or raise ValueError.

    An IPv6 host must be enclosed in brackets.
    """
    if "@" in address:
        raise ValueError(f"must not contain a user name or password; allowed: {ADDRESS_RULE}")
    host, colon, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""
    if not (colon and host and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise ValueError(f"{redact(address)!r} is not a valid address; allowed: {ADDRESS_RULE}")
    return host, int(port)


def parse_api_url(text: str) -> ApiUrl:
    """Parse `HOST:PORT[/PATH]` or `http[s]://HOST[:PORT][/PATH]`.

    Raises:
        ValueError: The text has another form. The message never contains a password or a query.
    """
    if "?" in text or "#" in text:
        raise ValueError("has a query or a fragment; allowed: https://HOST:PORT")
    scheme = next((scheme for scheme in _SCHEME_PORTS if text.startswith(scheme)), "")
    authority, slash, path = text.removeprefix(scheme).rstrip("/").partition("/")
    if "@" in text:
        raise ValueError(
            "has a user name, but nodes accept only tokens; allowed: https://HOST:PORT"
        )
    if not authority.isprintable() or " " in authority or not _URL_PATH.fullmatch(slash + path):
        raise ValueError(f"{text!r} is not a valid address; allowed: {_API_URL_RULE}")
    has_port = ":" in authority.rpartition("]")[2]
    address = f"{authority}:{_SCHEME_PORTS[scheme]}" if scheme and not has_port else authority
    try:
        split_address(address)
    except ValueError:
        message = f"{redact(address)!r} is not a valid address; allowed: {_API_URL_RULE}"
        raise ValueError(message) from None
    return ApiUrl(authority, address, slash + path)


def suggest_api_url(text: str) -> str | None:
    """Return the usual API URL if `text` is only a host, and cannot be a misplaced secret."""
    host = text.strip("[]")
    if not is_host(host) or host.isdigit() or redact(text) != text:
        return None
    return f"https://[{host}]:{API_PORT}" if ":" in host else f"https://{host}:{API_PORT}"


def is_host(text: str) -> bool:
    """Return whether `text` is a host name or IP address that a certificate can name."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return _HOST_NAME.fullmatch(text) is not None
    return True


def is_loopback(address: str) -> bool:
    """Return whether only this machine can reach `HOST:PORT`."""
    host, _ = split_address(address)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def describe_loopback_alias(address: str) -> str | None:
    """Return a warning if the host of `HOST:PORT` is a machine's name that resolves to loopback.

    Debian maps a machine's own name to 127.0.1.1, so a listener on that name is unreachable,
    although other machines resolve it correctly. The lookup may block.
    """
    host = address.rpartition(":")[0].strip("[]")
    if host.lower().removesuffix(".").rpartition(".")[2] == "localhost":
        return None
    try:
        resolved = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except (OSError, UnicodeError):  # Whatever uses the name reports that it does not resolve.
        return None
    if resolved == host or not ipaddress.ip_address(resolved).is_loopback:
        return None
    return (
        f"{host} resolves to {resolved} on this machine, so other machines cannot reach "
        f"{address}: map the name to this machine's network address in /etc/hosts, or use that "
        "address"
    )


def check_loopback(address: str) -> str:
    """Return `address` if it is a loopback address, or raise ValueError.

    Without TLS, a listener that other machines can reach would expose the whole state.
    """
    if not is_loopback(address):
        raise ValueError(
            f"{address!r} can be reached from other machines, which needs TLS;"
            f" allowed: a loopback address, as in 127.0.0.1:{split_address(address)[1]}"
        )
    return address
