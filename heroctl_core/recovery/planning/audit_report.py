"""Audit reports of restores and restore tests, as JSON, text and HTML.

Each node also stores its recent reports on disk for later review.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from html import escape
from pathlib import Path
from typing import Final

from ...base.clock import rfc3339
from ...base.files.atomic import create_directory, fsync_dir
from ...base.files.os_errors import wrap_os_errors
from ...base.files.ownership import ensure_subdirectory, write_owned_file
from ...responses.backups import EvidenceJson
from ...services.backup_records.backup_records import Check, RestoreTest, to_json

MAX_STORED_REPORTS: Final = 100
# The format whose path is reported to the user. It is written last.
_MAIN_SUFFIX: Final = ".json"


@dataclass(frozen=True, slots=True)
class Evidence:
    """The audit report of one restore or restore test.

    Attributes:
        title: The heading, such as "restore of prod".
        verdict: "done" for a restore, or the verdict of a restore test.
        archive: The name or path of the archive.
        sha256: The SHA-256 checksum of the archive.
        by: The name of the caller who started it, or "schedule".
        where: The node or test target that was restored into.
        started_ms: The start time, in milliseconds since 1970.
        ended_ms: The end time, in milliseconds since 1970.
        counts: The number of restored objects, by kind.
        checks: The checks that were run, with their results.
        facts: Further details by label, in display order.
    """

    title: str
    verdict: str
    archive: str
    sha256: str
    by: str
    where: str
    started_ms: int
    ended_ms: int
    counts: Mapping[str, int] = field(default_factory=dict)
    checks: tuple[Check, ...] = ()
    facts: Mapping[str, str] = field(default_factory=dict)

    def to_json(self) -> EvidenceJson:
        """Return the report as the API and `-o json` present it, with RFC 3339 times."""
        return {
            "title": self.title,
            "verdict": self.verdict,
            "archive": to_json(self.archive),
            "sha256": self.sha256,
            "by": to_json(self.by),
            "where": to_json(self.where),
            "counts": dict(self.counts),
            "checks": [
                {"name": check.name, "passed": check.passed, "told": to_json(check.told)}
                for check in self.checks
            ],
            "facts": to_json(self.facts),
            "started_at": rfc3339(self.started_ms),
            "ended_at": rfc3339(self.ended_ms),
        }


def build_test_report(test: RestoreTest, cluster: str) -> Evidence:
    """Build the audit report for a restore test of the backups of `cluster`."""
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


def describe_possible_loss(losses: Sequence[str]) -> dict[str, str]:
    """Return the fact of a restore's report that names the writes that may be missing."""
    return {"possible data loss": "; ".join(losses)} if losses else {}


def render_report(report: EvidenceJson, suffix: str) -> str:
    """Render a JSON report in the format for a file suffix, which is a key of `RENDERERS`."""
    return RENDERERS[suffix](report)


def _iter_report_lines(report: EvidenceJson) -> Iterator[tuple[str, str]]:
    yield "verdict", report["verdict"]
    yield "archive", report["archive"]
    yield "sha256", report["sha256"]
    yield "by", report["by"]
    yield "where", report["where"]
    yield "started", report["started_at"]
    yield "ended", report["ended_at"]
    for kind, count in report["counts"].items():
        yield kind.replace("_", " "), str(count)
    yield from report["facts"].items()
    for check in report["checks"]:
        yield f"check: {check['name']}", f"{'ok' if check['passed'] else 'FAILED'}, {check['told']}"


def _render_text(report: EvidenceJson) -> str:
    lines = list(_iter_report_lines(report))
    width = max(len(name) for name, _ in lines)
    return "\n".join([report["title"], "", *(f"{n:<{width}}  {v}" for n, v in lines), ""])


def _render_html(report: EvidenceJson) -> str:
    rows = "\n".join(
        f"<tr><th>{escape(n)}</th><td>{escape(v)}</td></tr>" for n, v in _iter_report_lines(report)
    )
    title = escape(report["title"])
    return (
        f'<!doctype html>\n<html lang="en">\n<meta charset="utf-8">\n<title>{title}</title>\n'
        "<style>body{font:1rem sans-serif;margin:2rem}th{text-align:left;padding-right:2rem}"
        f"</style>\n<h1>{title}</h1>\n<table>\n{rows}\n</table>\n</html>\n"
    )


def _render_json(report: EvidenceJson) -> str:
    return json.dumps(report, ensure_ascii=False, indent=2) + "\n"


RENDERERS: Final[Mapping[str, Callable[[EvidenceJson], str]]] = {
    ".html": _render_html,
    ".json": _render_json,
    ".txt": _render_text,
}


def store_report(directory: Path, name: str, evidence: Evidence) -> Path:
    """Store a report in all formats and return the path of the JSON file.

    An existing report with the same name is kept. `name` must start with the report's time, because
    the oldest reports are deleted in name order.

    Raises:
        FileFault: The report cannot be written.
    """
    path = directory / f"{name.replace(':', '')}{_MAIN_SUFFIX}"
    create_directory(directory.parent)
    ensure_subdirectory(directory)
    fsync_dir(directory.parent)
    with wrap_os_errors(directory):
        if path.exists():
            return path
        for old in sorted(directory.glob(f"*{_MAIN_SUFFIX}"))[: 1 - MAX_STORED_REPORTS]:
            for suffix in RENDERERS:
                old.with_suffix(suffix).unlink(missing_ok=True)
    report = evidence.to_json()
    for suffix in sorted(RENDERERS, key=_MAIN_SUFFIX.__eq__):
        write_owned_file(
            path.with_suffix(suffix), render_report(report, suffix).encode(errors="replace")
        )
    return path
