"""The rules of ingress routes: a host and path, which no two routes share, lead to a port of an
existing job.

Host and path are written in one way, or two routes could hold one place. A place that has a more
usual form is refused, not changed to it: `apply` compares what is declared with what is there, and
would find a difference for ever.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

from .rows import Refused, Rows, check_name, checked_text, decode_row, quote_field

SPEC_FIELDS: Final = frozenset({"host", "job", "path", "port", "tls"})
_HOST: Final = re.compile(r"(\*\.)?[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?|\*")
_PATH: Final = re.compile(r"/[!-~]*")  # ASCII; anything else is written %XX in a URL
_PATH_BYTES: Final = 1024
_PORT_MAX: Final = 65_535
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST_NOW: Final = re.compile(rf"\*|(?:\*\.)?{_LABEL}(?:\.{_LABEL})*")
_CAPITALS: Final = re.compile(r"[!-~]*[A-Z][!-~]*")  # ASCII: the rest of Unicode depends on Python
_PATH_NOW: Final = re.compile(r"(?:[A-Za-z0-9/._~!$&'()*+,;=:@-]|%[0-9A-Fa-f]{2})*")  # RFC 3986
_ESCAPE: Final = re.compile(r"%..")
_UNRESERVED: Final = re.compile(r"[A-Za-z0-9._~-]")


def put_ingress(rows: Rows, body: list[Any]) -> None:
    """Writes a route: [name, spec, expect]; spec has host, path, job, port, tls."""
    name, spec, expect = body
    check_name("ingress", name)
    spec = _checked_spec(f"ingress {name}", spec, rows.rules)
    if rows.tables["jobs"].get(spec["job"]) is None:
        raise Refused("invalid", f"ingress {name}: job {spec['job']} does not exist")
    old = rows.current("ingress", name, expect)
    if rows.rules >= 2 and (old is None or _place(old) != _place(spec)):
        if rows.at_end is None:
            _check_free(rows, name, _place(spec), own=0)
        else:
            rows.at_end.append(partial(_check_free, rows, name, _place(spec), own=1))
    rows.put("ingress", name, rows.stamped(old, spec))
    if old is not None:
        _drop_references(rows, name, old)
    _add_references(rows, name, spec)


def delete_ingress(rows: Rows, body: list[Any]) -> None:
    """Drops a route: [name, expect]."""
    name, expect = body
    check_name("ingress", name)
    old = rows.existing("ingress", name, expect)
    rows.delete("ingress", name)
    _drop_references(rows, name, old)


def rebuild_references(rows: Rows) -> None:
    """Counts the uses of jobs and places anew, after rows came from an archive or a dump."""
    for part in rows.tables["ingress"].parts:
        for key, row in part.items():
            _add_references(rows, key, decode_row("ingress", key, row))


def _add_references(rows: Rows, name: str, route: dict[str, Any]) -> None:
    rows.job_references.link(route["job"], name)
    rows.place_references.link(_place(route), name)


def _drop_references(rows: Rows, name: str, route: dict[str, Any]) -> None:
    rows.job_references.unlink(route["job"], name)
    rows.place_references.unlink(_place(route), name)


def _place(route: dict[str, Any]) -> str:
    """Where a route begins, as in shop.example.org/api."""
    return f"{route['host']}{route['path']}"


def _check_free(rows: Rows, name: str, place: str, *, own: int) -> None:
    """Refuses a place that another route has; `own` is 1 once this one is written. Old rows may
    share one."""
    if rows.place_references.counts.get(place, 0) > own:
        holder = min(key for key in rows.place_references.keys[place] if key != name)
        raise Refused("conflict", f"ingress {name}: {place} is taken by ingress {holder}")


def _checked_spec(place: str, spec: object, rules: int) -> dict[str, Any]:
    if type(spec) is not dict or set(spec) != SPEC_FIELDS:
        raise Refused("invalid", f"{place} must have the fields {', '.join(sorted(SPEC_FIELDS))}")
    host = checked_text(f"{place}: host", spec["host"])
    if rules >= 2:
        if (fault := host_fault(host)) is not None:
            raise Refused("invalid", f"{place}: host {host!r} {fault}")
    elif not _HOST.fullmatch(host) or ".." in host:
        raise Refused("invalid", f"{place}: host {host!r} is no host name")
    path = checked_text(f"{place}: path", spec["path"], max_bytes=_PATH_BYTES)
    if rules >= 2:
        if (fault := path_fault(path)) is not None:
            raise Refused("invalid", f"{place}: path {path!r} {fault}")
    elif not _PATH.fullmatch(path):
        raise Refused("invalid", f'{place}: path {path!r} must begin with "/" and be plain ASCII')
    check_name(f"{place}: job", spec["job"])
    port = spec["port"]
    if type(port) is not int or not 1 <= port <= _PORT_MAX:
        raise Refused("invalid", f"{place}: port is {quote_field(port)}, allowed: 1 to {_PORT_MAX}")
    if type(spec["tls"]) is not bool:
        raise Refused("invalid", f"{place}: tls must be true or false")
    return spec


def host_fault(host: str) -> str | None:
    """Why `host` cannot be one, with what is allowed; or None."""
    if _CAPITALS.fullmatch(host):
        return f"must be written {host.lower()!r}"
    if not _HOST_NOW.fullmatch(host):
        return "is no host name; allowed: example.org, *.example.org, * (beyond ASCII as xn--...)"
    return None


def path_fault(path: str) -> str | None:
    """Why `path` cannot be one, or how it must be written (RFC 3986, 6.2.2); or None."""
    if not path.startswith("/"):
        return 'must begin with "/"'
    fitting = _PATH_NOW.match(path)
    if fitting is None or fitting.end() < len(path):
        wrong = path[fitting.end() if fitting else 0]
        return f"has {wrong!r} in it, which a URL's path writes as %XX"
    parts = _ESCAPE.sub(_unescaped, path).split("/")
    if ".." in parts:
        return 'has the segment ".."'
    usual = "/" + "/".join(part for part in parts if part not in ("", "."))
    return None if path == usual else f"must be written {usual!r}"


def _unescaped(escape: re.Match[str]) -> str:
    """What %XX means where that needs no escape, else with capital digits."""
    character = chr(int(escape[0][1:], 16))
    return character if _UNRESERVED.fullmatch(character) else escape[0].upper()
