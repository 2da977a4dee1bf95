"""Apply commands to ingress routes, which map a unique host and path to a port of a job.

Hosts and paths must be in normal form, or two routes could claim the same location. Other forms are
rejected, not normalized: `heroctl apply` compares the declared route with the stored one and would
always find a difference.
"""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, Final

from ..base.deferred import LazyPattern
from .rows import (
    Referrers,
    RuleViolation,
    StateRows,
    check_name,
    decode_row,
    quote_field,
    require_text,
)

SPEC_FIELDS: Final = frozenset({"host", "job", "path", "port", "tls"})
_HOST_V1: Final = LazyPattern(r"(\*\.)?[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?|\*")
_PATH_V1: Final = LazyPattern(r"/[!-~]*")  # ASCII only; a URL writes other characters as %XX.
_PATH_BYTES: Final = 1024
_PORT_MAX: Final = 65_535
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST_V2: Final = LazyPattern(rf"\*|(?:\*\.)?{_LABEL}(?:\.{_LABEL})*")
# ASCII only, because case rules for the rest of Unicode depend on the Python version.
_HAS_UPPERCASE: Final = LazyPattern(r"[!-~]*[A-Z][!-~]*")
_PATH_V2: Final = LazyPattern(r"(?:[A-Za-z0-9/._~!$&'()*+,;=:@-]|%[0-9A-Fa-f]{2})*")  # RFC 3986
_ESCAPE: Final = LazyPattern(r"%..")
_UNRESERVED: Final = LazyPattern(r"[A-Za-z0-9._~-]")


def put_ingress(rows: StateRows, body: list[Any]) -> None:
    """Write a route. The body is [name, spec, expect]; see SPEC_FIELDS for the spec."""
    name, spec, expect = body
    check_name("ingress", name)
    spec = _validate_route_spec(f"ingress {name}", spec, rows.command_version)
    if rows.tables["jobs"].get(spec["job"]) is None:
        raise RuleViolation("invalid", f"ingress {name}: job {spec['job']} does not exist")
    old = rows.get_row("ingress", name, expect)
    if rows.command_version >= 2 and (
        old is None or _format_host_and_path(old) != _format_host_and_path(spec)
    ):
        if rows.deferred_checks is None:
            _check_host_and_path_unused(rows, name, _format_host_and_path(spec), own=0)
        else:
            rows.deferred_checks.append(
                partial(_check_host_and_path_unused, rows, name, _format_host_and_path(spec), own=1)
            )
    rows.put("ingress", name, rows.encode_row(old, spec))
    if old is not None:
        _remove_route_from_indexes(rows, name, old)
    _add_route_to_indexes(rows, name, spec)


def claim_ingress(rows: StateRows, body: list[Any]) -> None:
    """Write a route if its host is the caller's. The body is [name, spec, expect, allowed, denied].

    The proposing node checks this too, but cannot see the writes that are still in progress.
    """
    name, spec, expect, allowed, denied = body
    check_name("ingress", name)
    spec = _validate_route_spec(f"ingress {name}", spec, rows.command_version)
    for globs in (allowed, denied):
        if type(globs) is not list or any(type(glob) is not str for glob in globs):
            raise RuleViolation("invalid", f"ingress {name}: name patterns must be a list of text")
    if is_claim(rows.get_row("ingress", name, None) or {}, spec):
        for key in list_routes_of_host(rows, spec["host"]):
            if not _matches_any(key, allowed) or _matches_any(key, denied):
                raise RuleViolation("denied", f"cannot {describe_claim(name, spec['host'])}")
    put_ingress(rows, [name, spec, expect])


def is_claim(old: dict[str, Any], spec: dict[str, Any]) -> bool:
    """Return whether a put can take traffic from other routes. `old` is empty for a new route."""
    return any(old.get(key) != spec[key] for key in ("host", "path", "job"))


def list_routes_of_host(rows: StateRows, host: str) -> list[str]:
    """Return the routes that match some request for `host`. Their hosts and it may be wildcards.

    Any thread may call this, but it then also sees the changes of an unfinished command.
    """
    index = rows.host_references.keys
    hosts = list(index) if host == "*" else ["*", host, f"*{_format_parent_domain(host)}"]
    if host.startswith("*."):
        hosts.append(_format_parent_domain(host))
    names: dict[str, None] = {}
    for each in hosts:
        names.update(index.get(each, {}))
    return list(names)


def _format_parent_domain(host: str) -> str:
    """Return a host without its first label, such as .example.org. No host has this form."""
    return f".{host.partition('.')[2]}"


def describe_claim(name: str, host: str) -> str:
    """Describe a refused claim of a host, and the permission that it needs."""
    return (
        f"write ingress {name}: other routes match its host, so that needs write on them or on "
        f"ingress host:{host}"
    )


def _matches_any(name: str, globs: list[str]) -> bool:
    return any(fnmatchcase(name, glob) for glob in globs)


def delete_ingress(rows: StateRows, body: list[Any]) -> None:
    """Delete a route. The body is [name, expect]."""
    name, expect = body
    check_name("ingress", name)
    old = rows.require_row("ingress", name, expect)
    rows.delete("ingress", name)
    _remove_route_from_indexes(rows, name, old)


def rebuild_references(rows: StateRows) -> None:
    """Recount the routes for each job, location and host after a bulk load of rows."""
    rows.job_references = Referrers()
    rows.location_references = Referrers()
    rows.host_references = Referrers()
    for part in rows.tables["ingress"].parts:
        for key, row in part.items():
            _add_route_to_indexes(rows, key, decode_row("ingress", key, row))


def _add_route_to_indexes(rows: StateRows, name: str, route: dict[str, Any]) -> None:
    rows.job_references.link(route["job"], name)
    rows.location_references.link(_format_host_and_path(route), name)
    host = route["host"].lower()
    rows.host_references.link(host, name)
    rows.host_references.link(_format_parent_domain(host), name)


def _remove_route_from_indexes(rows: StateRows, name: str, route: dict[str, Any]) -> None:
    rows.job_references.unlink(route["job"], name)
    rows.location_references.unlink(_format_host_and_path(route), name)
    host = route["host"].lower()
    rows.host_references.unlink(host, name)
    rows.host_references.unlink(_format_parent_domain(host), name)


def _format_host_and_path(route: dict[str, Any]) -> str:
    """Return the host and path of a route, such as shop.example.org/api."""
    return f"{route['host']}{route['path']}"


def _check_host_and_path_unused(rows: StateRows, name: str, location: str, *, own: int) -> None:
    """Reject the command if another ingress route uses the same host and path.

    `own` is the number of uses that belong to the route `name` itself: 1 if it has already been
    written, otherwise 0. Old routes may share a host and path.
    """
    if rows.location_references.counts.get(location, 0) > own:
        holder = min(key for key in rows.location_references.keys[location] if key != name)
        raise RuleViolation("conflict", f"ingress {name}: {location} is taken by ingress {holder}")


def _validate_route_spec(context: str, spec: object, command_version: int) -> dict[str, Any]:
    if type(spec) is not dict or set(spec) != SPEC_FIELDS:
        raise RuleViolation(
            "invalid", f"{context} must have the fields {', '.join(sorted(SPEC_FIELDS))}"
        )
    host = require_text(f"{context}: host", spec["host"])
    if command_version >= 2:
        if (problem := find_host_error(host)) is not None:
            raise RuleViolation("invalid", f"{context}: host {host!r} {problem}")
    elif not _HOST_V1.fullmatch(host) or ".." in host:
        raise RuleViolation("invalid", f"{context}: host {host!r} is not a host name")
    path = require_text(f"{context}: path", spec["path"], max_bytes=_PATH_BYTES)
    if command_version >= 2:
        if (problem := find_path_error(path)) is not None:
            raise RuleViolation("invalid", f"{context}: path {path!r} {problem}")
    elif not _PATH_V1.fullmatch(path):
        raise RuleViolation(
            "invalid", f'{context}: path {path!r} must begin with "/" and be plain ASCII'
        )
    check_name(f"{context}: job", spec["job"])
    port = spec["port"]
    if type(port) is not int or not 1 <= port <= _PORT_MAX:
        raise RuleViolation(
            "invalid", f"{context}: port is {quote_field(port)}, allowed: 1 to {_PORT_MAX}"
        )
    if type(spec["tls"]) is not bool:
        raise RuleViolation("invalid", f"{context}: tls must be true or false")
    return spec


def find_host_error(host: str) -> str | None:
    """Return why `host` is not a valid route host and what is allowed, or None."""
    if _HAS_UPPERCASE.fullmatch(host):
        return f"must be written {host.lower()!r}"
    if not _HOST_V2.fullmatch(host):
        return (
            "is not a host name; allowed: example.org, *.example.org, * (non-ASCII names as "
            "xn--...)"
        )
    return None


def find_path_error(path: str) -> str | None:
    """Return why `path` is invalid or not in normal form (RFC 3986, 6.2.2), or None."""
    if not path.startswith("/"):
        return 'must begin with "/"'
    valid_prefix = _PATH_V2.match(path)
    if valid_prefix is None or valid_prefix.end() < len(path):
        invalid_character = path[valid_prefix.end() if valid_prefix else 0]
        return f"has {invalid_character!r} in it, which must be percent-encoded as %XX"
    parts = _ESCAPE.sub(_normalize_percent_escape, path).split("/")
    if ".." in parts:
        return 'has the segment ".."'
    normalized = "/" + "/".join(part for part in parts if part not in ("", "."))
    return None if path == normalized else f"must be written {normalized!r}"


def _normalize_percent_escape(escape: re.Match[str]) -> str:
    """Decode a %XX escape of an unreserved character, and uppercase any other escape."""
    character = chr(int(escape[0][1:], 16))
    return character if _UNRESERVED.fullmatch(character) else escape[0].upper()
