"""Render a routing table as configuration for nginx or Caddy.

Anyone who may write one route must not be able to break the file or add a directive to it. Names of
routes and jobs are therefore never written, and hosts and paths are checked and escaped.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from ..errors import Invalid
from .addresses import is_ip_address
from .ingress_table import RoutingTable

_HEADER: Final = "# Written by heroctl ingress write. Changes to this file are overwritten."
_HOST: Final = re.compile(r"\*|(\*\.)?[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*")


@dataclass(frozen=True, slots=True)
class Listeners:
    """Where the proxy listens. Without an IP `address`, it uses its default addresses."""

    address: str | None = None
    http_port: int = 80
    https_port: int = 443

    def __post_init__(self) -> None:
        if self.address is not None and not is_ip_address(self.address):
            raise Invalid(f"{self.address!r} is not an IP address")


@dataclass(frozen=True, slots=True)
class Site:
    """One host on HTTP or HTTPS, with the upstreams of each decoded path, longest path first."""

    host: str
    tls: bool
    paths: Sequence[tuple[str, Sequence[str]]]  # The root path is "".


def build_sites(table: RoutingTable) -> tuple[list[Site], list[str]]:
    """Group the routes into sites, with exact hosts before wildcards.

    Also return a warning for each route that is left out.
    """
    sites: dict[tuple[str, bool], dict[str, list[str]]] = {}
    warnings = []
    for name, route in table.routes.items():
        # Both proxies match the decoded path. Bytes that are not UTF-8 become unprintable here.
        host, path = route.host.lower(), unquote(route.path, errors="surrogateescape").rstrip("/")
        if not (_HOST.fullmatch(host) and path.isprintable() and route.path.startswith("/")):
            warnings.append(f"route {name} is left out: a proxy cannot match its host or path")
        elif path in (paths := sites.setdefault((host, route.tls), {})):
            warnings.append(f"route {name} is left out: another route has its host and path")
        else:
            paths[path] = [_join(*upstream) for upstream in table.find_upstreams(route)]
    ordered = sorted(sites, key=lambda key: (key[0] == "*", key[0].startswith("*"), key))
    return [Site(*key, sorted(sites[key].items(), reverse=True)) for key in ordered], warnings


def render_nginx(sites: Sequence[Site], listeners: Listeners) -> str:
    """Return a file for an `include` in nginx's `http` block."""
    lines = [_HEADER]
    pools = sorted({tuple(upstreams) for site in sites for _, upstreams in site.paths if upstreams})
    names = {pool: f"heroctl_{number}" for number, pool in enumerate(pools, 1)}
    for pool, name in names.items():
        lines += _block(f"upstream {name}", [f"server {upstream};" for upstream in pool])
    for tls in sorted({site.tls for site in sites}):
        # nginx sends requests for unknown hosts to the first server of a port.
        lines += _block("server", [_format_nginx_listen(listeners, tls=tls), "return 404;"])
    for site in sites:
        # Plain names longer than server_names_hash_bucket_size would make nginx reject the file.
        pattern = ".+" if site.host == "*" else site.host.replace(".", r"\.").replace("*", "[^.]+")
        body = [
            _format_nginx_listen(listeners, tls=site.tls),
            f"server_name ~^{pattern}$;",
            "proxy_http_version 1.1;",
            "proxy_connect_timeout 2s;",
            "proxy_next_upstream error timeout;",
            "proxy_set_header Host $host;",
            "proxy_set_header X-Forwarded-For $remote_addr;",
            "proxy_set_header X-Forwarded-Proto $scheme;",
        ]
        actions = {"": "return 404"} | {
            path: f"proxy_pass http://{names[tuple(upstreams)]}" if upstreams else "return 503"
            for path, upstreams in site.paths
        }
        for path, action in actions.items():
            escaped = path.replace("\\", "\\\\").replace('"', '\\"')
            body.append(f'location "{escaped}/" {{ {action}; }}')
            if path:
                body.append(f'location = "{escaped}" {{ {action}; }}')
        lines += _block("server", body)
    return "\n".join([*lines, ""])


def render_caddy(sites: Sequence[Site], listeners: Listeners) -> str:
    """Return a file for an `import` at the top level of a Caddyfile."""
    # Caddy refuses to import a file that has only comments.
    lines = [_HEADER, *([] if sites else _block("(heroctl_no_routes)", []))]
    for site in sites:
        body = [f"bind {listeners.address}"] if listeners.address else []
        handlers: list[str] = []
        for number, (path, upstreams) in enumerate(site.paths, 1):
            # Unlike `path`, a regular expression is case-sensitive and can match a literal `*`.
            body.append(f"@path{number} path_regexp ^{_escape_for_caddy(path)}(/|$)")
            if upstreams:
                options = ["lb_policy round_robin", "lb_try_duration 5s"]
                handlers += _block(f"reverse_proxy @path{number} {' '.join(upstreams)}", options)
            else:
                handlers.append(f"respond @path{number} 503")
        body += _block("route", [*handlers, "respond 404"])
        scheme, port = (
            ("https", listeners.https_port) if site.tls else ("http", listeners.http_port)
        )
        lines += _block(f"{scheme}://{'' if site.host == '*' else site.host}:{port}", body)
    return "\n".join([*lines, ""])


def _escape_for_caddy(path: str) -> str:
    """Escape every ASCII character that a Caddyfile or a regular expression could interpret."""
    return re.sub(r"[^\w/\-\x80-\U0010ffff]", lambda match: f"\\x{ord(match[0]):02x}", path)


def _format_nginx_listen(listeners: Listeners, *, tls: bool) -> str:
    port = listeners.https_port if tls else listeners.http_port
    endpoint = _join(listeners.address, port) if listeners.address else port
    return f"listen {endpoint}{' ssl' if tls else ''};"


def _join(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _block(head: str, body: Sequence[str]) -> Iterator[str]:
    yield f"{head} {{"
    yield from (f"    {line}" for line in body)
    yield "}"


FORMATS: Final[dict[str, Callable[[Sequence[Site], Listeners], str]]] = {
    "nginx": render_nginx,
    "caddy": render_caddy,
}
