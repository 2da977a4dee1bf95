"""Render a routing table as configuration for nginx or Caddy.

Anyone who may write one route must not be able to break the file or add a directive to it. Names of
routes and jobs are therefore never written, and hosts and paths are checked and escaped.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import unquote

from ..errors import Invalid
from .addresses import is_ip_address
from .ingress_table import LoadedRoutes, RoutingTable, join_address

MARKER_HOST: Final = "heroctl.invalid"
_HEADER: Final = "# Written by heroctl ingress write. Changes to this file are overwritten."
_HOST: Final = re.compile(r"\*|(\*\.)?[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*")
# Other upgrades are not passed on, because a client could then reach paths that have no route.
_NGINX_WEBSOCKETS: Final = (
    'set $heroctl_upgrade "";',
    "set $heroctl_connect close;",
    "if ($http_upgrade ~* ^websocket$) {",
    "    set $heroctl_upgrade websocket;",
    "    set $heroctl_connect upgrade;",
    "}",
    "proxy_set_header Upgrade $heroctl_upgrade;",
    "proxy_set_header Connection $heroctl_connect;",
)


@dataclass(frozen=True, slots=True)
class Listeners:
    """Where the proxy listens. Without an IP `address`, it uses its default addresses."""

    address: str | None = None
    http_port: int = 80
    https_port: int = 443

    def __post_init__(self) -> None:
        if self.address is not None and not is_ip_address(self.address):
            raise Invalid(f"{self.address!r} is not an IP address")

    def _get_port(self, *, tls: bool) -> int:
        return self.https_port if tls else self.http_port


@dataclass(frozen=True, slots=True)
class Site:
    """One host on HTTP or HTTPS, with the upstreams of each decoded path, longest path first."""

    host: str
    tls: bool
    paths: Sequence[tuple[str, Sequence[str]]]  # The root path is "".


class Marker(NamedTuple):
    """A host that answers with a digest of the file, without TLS, with it (nginx only), or both."""

    host: str
    digest: str
    tls_modes: Sequence[bool]


def build_sites(table: RoutingTable | LoadedRoutes) -> tuple[list[Site], dict[str, str]]:
    """Group the routes into sites, with exact hosts before wildcards.

    Also return the reason for each route that is left out, by name.
    """
    sites: dict[tuple[str, bool], dict[str, list[str]]] = {}
    reasons = {}
    for name, route in table.routes.items():
        # Both proxies match the decoded path. Bytes that are not UTF-8 become unprintable here.
        host, path = route.host.lower(), unquote(route.path, errors="surrogateescape").rstrip("/")
        if not (_HOST.fullmatch(host) and path.isprintable() and route.path.startswith("/")):
            reasons[name] = "it is left out, because a proxy cannot match its host or path"
        elif f".{host}".endswith(f".{MARKER_HOST}"):
            reasons[name] = "it is left out, because its host is reserved"
        elif path in (paths := sites.setdefault((host, route.tls), {})):
            reasons[name] = "it is left out, because another route has its host and path"
        else:
            paths[path] = list(dict.fromkeys(map(str, table.find_upstreams(route))))
    ordered = sorted(sites, key=lambda key: (key[0] == "*", key[0].startswith("*"), key))
    return [Site(*key, sorted(sites[key].items(), reverse=True)) for key in ordered], reasons


def render_nginx(sites: Sequence[Site], listeners: Listeners, marker: Marker | None = None) -> str:
    """Return a file for an `include` in nginx's `http` block."""
    lines = [_HEADER]
    pools = sorted({tuple(upstreams) for site in sites for _, upstreams in site.paths if upstreams})
    names = {pool: f"heroctl_{number}" for number, pool in enumerate(pools, 1)}
    for pool, name in names.items():
        # By default, one request that fails on every replica disables them all for 10 seconds.
        lines += _block(f"upstream {name}", [f"server {server} max_fails=0;" for server in pool])
    for tls in sorted({site.tls for site in sites} | set(marker.tls_modes if marker else ())):
        # nginx sends requests for unknown hosts to the first server of a port.
        lines += _block("server", [_format_nginx_listen(listeners, tls=tls), "return 404;"])
    if marker:
        body = [_format_nginx_listen(listeners, tls=tls) for tls in marker.tls_modes]
        body += [_format_nginx_name(marker.host), f'return 200 "{marker.digest}";']
        lines += _block("server", body)
    for site in sites:
        body = [
            _format_nginx_listen(listeners, tls=site.tls),
            _format_nginx_name(site.host),
            *_NGINX_WEBSOCKETS,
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


def render_caddy(sites: Sequence[Site], listeners: Listeners, marker: Marker | None = None) -> str:
    """Return a file for an `import` at the top level of a Caddyfile."""
    # Caddy refuses to import a file that has only comments.
    lines = [_HEADER, *([] if sites else _block("(heroctl_no_routes)", []))]
    bind = [f"bind {listeners.address}"] if listeners.address else []
    if marker:
        head = f"http://{marker.host}:{listeners.http_port}"
        lines += _block(head, [*bind, f'respond "{marker.digest}" 200'])
    for site in sites:
        body = [*bind]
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
    port = listeners._get_port(tls=tls)
    endpoint = join_address(listeners.address, port) if listeners.address else port
    return f"listen {endpoint}{' ssl' if tls else ''};"


def _format_nginx_name(host: str) -> str:
    # Plain names longer than server_names_hash_bucket_size would make nginx reject the file.
    pattern = ".+" if host == "*" else host.replace(".", r"\.").replace("*", "[^.]+")
    return f"server_name ~^{pattern}$;"


def _block(head: str, body: Sequence[str]) -> Iterator[str]:
    yield f"{head} {{"
    yield from (f"    {line}" for line in body)
    yield "}"


FORMATS: Final[dict[str, Callable[[Sequence[Site], Listeners, Marker | None], str]]] = {
    "nginx": render_nginx,
    "caddy": render_caddy,
}
