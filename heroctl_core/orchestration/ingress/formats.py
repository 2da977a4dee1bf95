"""Render a routing table as configuration for nginx or Caddy.

Anyone who may write one route must not be able to break the file or add a directive to it. Names of
routes and jobs are therefore never written, and hosts and paths are checked and escaped.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import unquote

from ...errors import Invalid
from ..addresses import is_ip_address
from .table import LoadedRoutes, RoutingTable, join_address

MARKER_HOST: Final = "heroctl.invalid"
DIGEST_PATTERN: Final = "[0-9a-f]{16}"
PROBE_PATH: Final = "/heroctl-probe/"  # With a digest appended, no route can have this path.
ANY_IPV6: Final = "::"
UNROUTED_HOST: Final = f"default.{MARKER_HOST}"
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
# $http_host is unchecked and may name another host than the one that chose the route.
_NGINX_HOST: Final = (
    'set $heroctl_port "";',
    'if ($http_host ~ "(:[0-9]{1,5})$") { set $heroctl_port $1; }',
    "proxy_set_header Host $host$heroctl_port;",
)


@dataclass(frozen=True, slots=True)
class ListenSocket:
    """One address and port of a proxy. The address None stands for all IPv4 addresses."""

    address: str | None
    port: int
    tls: bool

    @property
    def local_address(self) -> str:
        """The address at which a program on the proxy's machine reaches this socket."""
        return "::1" if self.address == ANY_IPV6 else self.address or "127.0.0.1"

    def __str__(self) -> str:
        return join_address(self.address, self.port) if self.address else str(self.port)


@dataclass(frozen=True, slots=True)
class Listeners:
    """Where the proxy listens. Without an IP `address`, it uses its default addresses."""

    address: str | None = None
    http_port: int = 80
    https_port: int = 443

    def __post_init__(self) -> None:
        if self.address is not None and not is_ip_address(self.address):
            raise Invalid(f"{self.address!r} is not an IP address")

    def _get_socket(self, *, tls: bool) -> ListenSocket:
        return ListenSocket(self.address, self.https_port if tls else self.http_port, tls)


@dataclass(frozen=True, slots=True)
class Site:
    """One host on HTTP or HTTPS, with the upstreams of each decoded path, longest path first."""

    host: str
    tls: bool
    paths: Sequence[tuple[str, Sequence[str]]]  # The root path is "".


class Marker(NamedTuple):
    """A host that answers with a digest of the file."""

    host: str
    digest: str


def build_sites(table: RoutingTable | LoadedRoutes) -> tuple[list[Site], dict[str, str]]:
    """Group the routes into sites, with exact hosts before wildcards.

    Also return the reason for each route that is left out, by name.
    """
    sites: dict[tuple[str, bool], dict[str, list[str]]] = {}
    reasons = {}
    for name, route in table.routes.items():
        # Both proxies match the decoded path. Bytes that are not UTF-8 become unprintable here.
        host = route.host.lower()
        path = unquote(route.path, errors="surrogateescape").rstrip("/")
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


def render_nginx(
    sites: Sequence[Site],
    listeners: Listeners,
    marker: Marker | None,
    sockets: Sequence[ListenSocket],
) -> str:
    """Return a file for an `include` in nginx's `http` block."""
    lines = [_HEADER]
    pools = sorted({tuple(upstreams) for site in sites for _, upstreams in site.paths if upstreams})
    names = {pool: f"heroctl_{number}" for number, pool in enumerate(pools, 1)}
    for pool, name in names.items():
        # By default, one request that fails on every replica disables them all for 10 seconds.
        lines += _block(f"upstream {name}", [f"server {server} max_fails=0;" for server in pool])
    listen: dict[bool, list[str]] = {}  # by whether the sockets use TLS
    for socket in sockets:
        listen.setdefault(socket.tls, []).append(format_nginx_listen(socket))
    respond = ["access_log off;", f'return 200 "{marker.digest}";'] if marker else []
    probe = [*_block(f'location ~ "^{PROBE_PATH}{DIGEST_PATTERN}$"', respond)] if marker else []
    for directives in listen.values():
        # nginx sends requests for unknown hosts to the first server of a port.
        lines += _block("server", [*directives, "location / { return 404; }", *probe])
    if marker:
        body = [*map(format_nginx_listen, sockets), _format_nginx_name(marker.host)]
        # The writer keeps an idle connection to learn when a worker retires.
        lines += _block("server", [*body, "keepalive_timeout 75s;", *respond])
    for site in sites:
        lines += _block("server", [*listen[site.tls], *_render_nginx_site(site, names), *probe])
    tls_hosts = [site.host for site in sites if site.tls]
    if tls_hosts and False in listen:
        # The first matching name wins, so any plain route for a host prevents its redirect.
        lines += _block("server", [*listen[False], *_render_nginx_redirect(tls_hosts, listeners)])
    return "\n".join([*lines, ""])


def _render_nginx_site(site: Site, pool_names: Mapping[tuple[str, ...], str]) -> list[str]:
    body = [
        _format_nginx_name(site.host),
        *_NGINX_WEBSOCKETS,
        *_NGINX_HOST,
        "proxy_http_version 1.1;",
        "proxy_connect_timeout 2s;",
        "proxy_next_upstream error timeout;",
        "proxy_set_header X-Forwarded-For $remote_addr;",
        "proxy_set_header X-Forwarded-Proto $scheme;",
    ]
    actions = {"": "return 404"} | {
        path: f"proxy_pass http://{pool_names[tuple(upstreams)]}" if upstreams else "return 503"
        for path, upstreams in site.paths
    }
    for path, action in actions.items():
        escaped = path.replace("\\", "\\\\").replace('"', '\\"')
        body.append(f'location "{escaped}/" {{ {action}; }}')
        if path:
            body.append(f'location = "{escaped}" {{ {action}; }}')
    return body


def _render_nginx_redirect(hosts: Sequence[str], listeners: Listeners) -> list[str]:
    port = "" if listeners.https_port == Listeners().https_port else f":{listeners.https_port}"
    redirect = [
        # Behind a load balancer that ends TLS, a redirect would loop. Any client can send this
        # header, so it does not open the route either.
        "if ($http_x_forwarded_proto ~* https) { return 404; }",
        f"return 308 https://$host{port}$request_uri;",
    ]
    # Certificates are often renewed through the web root of the port's default server.
    plain = listeners._get_socket(tls=False)
    challenge = [
        f"proxy_set_header Host {UNROUTED_HOST};",
        f"proxy_pass http://{join_address(plain.local_address, plain.port)};",
    ]
    return [
        *map(_format_nginx_name, hosts),
        *_block("location /", redirect),
        *_block(r"location ~ ^/\.well-known/acme-challenge/[\w-]+$", challenge),
    ]


def render_caddy(sites: Sequence[Site], listeners: Listeners, marker: Marker | None) -> str:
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


def format_nginx_listen(socket: ListenSocket) -> str:
    """Return the directive that makes nginx listen on a socket."""
    return f"listen {socket}{' ssl' if socket.tls else ''};"


def _format_nginx_name(host: str) -> str:
    # Plain names longer than server_names_hash_bucket_size would make nginx reject the file.
    pattern = host.replace(".", r"\.").replace("*", "[^.]+")
    if host == "*":
        pattern = f"(?!{re.escape(UNROUTED_HOST)}$).+"
    return f"server_name ~^{pattern}$;"


def _block(head: str, body: Sequence[str]) -> Iterator[str]:
    yield f"{head} {{"
    yield from (f"    {line}" for line in body)
    yield "}"
