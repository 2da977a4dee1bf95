"""What stands beside every page: the cluster, its state in a few words, the way to all pages."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from heroctl_core.base.formatting import counted

from .health_summary import alerts_of, verdict
from .page import State

# Path, name, the sections of the state that are counted, and whether a gap is above.
_PAGES: Final[tuple[tuple[str, str, tuple[str, ...], bool], ...]] = (
    ("overview", "Overview", (), False),
    ("backups", "Backups", (), False),
    ("jobs", "Jobs", ("jobs",), True),
    ("machines", "Machines", ("nodes",), False),
    ("ingress", "Ingress", ("ingress",), False),
    ("locks", "Locks and tasks", (), False),
    ("secrets", "Secrets", ("secrets",), True),
    ("access", "Who may do what", (), False),
    ("audit", "Audit log", (), False),
)


@dataclass(frozen=True, slots=True)
class Link:
    """One page in the menu. `count`: how many things it lists, None where that says nothing.
    `alarm`: what is wrong there, `is_bad` when somebody has to come at once."""

    path: str
    name: str
    count: int | None
    has_gap: bool
    alarm: str = ""
    is_bad: bool = False


@dataclass(frozen=True, slots=True)
class Frame:
    """The rail of every page."""

    cluster: str
    node: str
    caller: str  # who asked it; empty where an older node does not tell
    state: State
    links: tuple[Link, ...]


def describe_copy_age(age_s: float | None) -> str:
    """Say how old the node's copy of the state is; None means that it is current."""
    if age_s is None:
        return ""
    if math.isinf(age_s):
        return "The age of its copy is unknown."
    return f"Its copy is {counted(int(age_s), 'second')} old."


def frame(status: Mapping[str, Any], now_ms: int) -> Frame:
    """The rail, from the answer of /v1/status."""
    rows, alerts = status["rows"], status.get("alerts", ())
    alarm = counted(len(alerts), "alert") if alerts else ""
    links = (
        Link(
            f"/{path}",
            name,
            sum(rows.get(each, 0) for each in sections) if sections else None,
            gap,
            alarm if path == "overview" else "",
            bool(alerts_of(status, "critical")),
        )
        for path, name, sections, gap in _PAGES
    )
    told = status["cluster"], status["node"], status.get("caller", "")
    return Frame(*told, verdict(status, now_ms).state, tuple(links))
