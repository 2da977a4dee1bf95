"""What an auditor wants to see of a restore or a restore test, one value in three forms;
and the reports of them that a node keeps by itself, for whoever asks later."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from html import escape
from pathlib import Path
from typing import Any, Final

from ..base.clock import rfc3339
from ..base.files import faults, write_atomic
from ..catalogue.backup_records import Check, RestoreTest, to_json

REPORTS_KEPT: Final = 100
# The file whose path is told; it is written last.
_MAIN_FORM: Final = ".json"


@dataclass(frozen=True, slots=True)
class Evidence:
    """One restore. `facts` are what else there is to say, by name, in the order in which they are
    shown; `counts` what came back, by kind."""

    title: str  # as in: restore of cluster prod
    verdict: str  # done, or that of a restore test
    archive: str
    sha256: str
    by: str
    where: str
    started_ms: int
    ended_ms: int
    counts: Mapping[str, int] = field(default_factory=dict)
    checks: tuple[Check, ...] = ()
    facts: Mapping[str, str] = field(default_factory=dict)

    def to_json(self) -> dict[str, Any]:
        """As the API answers, and the commands with -o json."""
        told: dict[str, Any] = to_json(self)
        times = {"started_at": told.pop("started_ms"), "ended_at": told.pop("ended_ms")}
        return {**told, **{name: rfc3339(time_ms) for name, time_ms in times.items()}}


def of_test(test: RestoreTest, cluster: str) -> Evidence:
    """A restore test of the backups of `cluster`."""
    seconds = {f"{phase} took": f"{seconds:.1f} s" for phase, seconds in test.seconds.items()}
    if seconds:
        seconds = {"recovery time": f"{sum(test.seconds.values()):.1f} s", **seconds}
    return Evidence(
        title=f"restore test of {cluster}",
        verdict=str(test.verdict),
        archive=test.archive or "none",
        sha256=test.sha256 or "",
        by=test.by or "schedule",
        where=test.target or "",
        started_ms=test.started_ms,
        ended_ms=test.ended_ms,
        checks=test.checks,
        facts={
            "led by": f"node {test.node}",
            **({"copy at": test.destination} if test.destination else {}),
            **({"what was wrong": test.error} if test.error else {}),
            **seconds,
        },
    )


def rendered(told: Mapping[str, Any], suffix: str) -> str:
    """What `to_json` gave as a file with that ending, one of FORMS."""
    return FORMS[suffix](told)


def _lines(told: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Name and value of everything but the title."""
    yield "verdict", told["verdict"]
    yield "archive", told["archive"]
    yield "sha256", told["sha256"]
    yield "by", told["by"]
    yield "where", told["where"]
    yield "began", told["started_at"]
    yield "ended", told["ended_at"]
    for kind, count in told["counts"].items():
        yield kind.replace("_", " "), str(count)
    yield from told["facts"].items()
    for check in told["checks"]:
        yield f"check: {check['name']}", f"{'ok' if check['passed'] else 'FAILED'}, {check['told']}"


def _text(told: Mapping[str, Any]) -> str:
    lines = list(_lines(told))
    width = max(len(name) for name, _ in lines)
    return "\n".join([told["title"], "", *(f"{n:<{width}}  {v}" for n, v in lines), ""])


def _html(told: Mapping[str, Any]) -> str:
    rows = "\n".join(f"<tr><th>{escape(n)}</th><td>{escape(v)}</td></tr>" for n, v in _lines(told))
    title = escape(told["title"])
    return (
        f'<!doctype html>\n<html lang="en">\n<meta charset="utf-8">\n<title>{title}</title>\n'
        "<style>body{font:1rem sans-serif;margin:2rem}th{text-align:left;padding-right:2rem}"
        f"</style>\n<h1>{title}</h1>\n<table>\n{rows}\n</table>\n</html>\n"
    )


def _json(told: Mapping[str, Any]) -> str:
    return json.dumps(told, ensure_ascii=False, indent=2) + "\n"


FORMS: Final[Mapping[str, Callable[[Mapping[str, Any]], str]]] = {
    ".html": _html,
    ".json": _json,
    ".txt": _text,
}


def store_report(folder: Path, name: str, evidence: Evidence) -> Path:
    """The report as JSON, with the other forms beside it; the first one of a name, which begins
    with its time, stays. FileFault."""
    path = folder / f"{name.replace(':', '')}{_MAIN_FORM}"
    with faults(folder):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if path.exists():
            return path
        for old in sorted(folder.glob(f"*{_MAIN_FORM}"))[: 1 - REPORTS_KEPT]:
            for suffix in FORMS:
                old.with_suffix(suffix).unlink(missing_ok=True)
    told = evidence.to_json()
    for suffix in sorted(FORMS, key=_MAIN_FORM.__eq__):
        write_atomic(path.with_suffix(suffix), rendered(told, suffix).encode(errors="replace"))
    return path
