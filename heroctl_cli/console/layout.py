"""The sidebar of every page: the cluster's name, its health and the navigation menu."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from heroctl_core.responses.cluster import StatusJson
from heroctl_core.toolkit.text import format_count

from .health_summary import filter_alerts, summarize_health
from .page import StatusBadge

# Each entry has the path, the title, the state sections to count, and whether a gap precedes it.
_PAGES: Final[tuple[tuple[str, str, tuple[str, ...], bool], ...]] = (
    ("overview", "Overview", (), False),
    ("backups", "Backups", (), False),
    ("jobs", "Jobs", ("jobs",), True),
    ("machines", "Machines", ("nodes",), False),
    ("ingress", "Ingress", ("ingress",), False),
    ("locks", "Locks and tasks", (), False),
    ("settings", "Settings", (), True),
    ("secrets", "Secrets", ("secrets",), False),
    ("access", "Access control", (), False),
    ("tokens", "Tokens", (), False),
    ("audit", "Audit log", (), False),
)


@dataclass(frozen=True, slots=True)
class MenuEntry:
    """An entry in the navigation menu.

    `count` is the number of items on the page, or None if a count makes no sense. `alarm`
    summarizes the active alerts, and `is_critical` means that one needs immediate attention.
    """

    path: str
    name: str
    count: int | None
    has_gap: bool
    alarm: str = ""
    is_critical: bool = False


@dataclass(frozen=True, slots=True)
class Sidebar:
    """The contents of the sidebar."""

    cluster: str
    node: str
    caller: str  # The authenticated caller; empty if an older node does not report it.
    state: StatusBadge
    links: tuple[MenuEntry, ...]


def describe_local_state_age(age_s: float | None) -> str:
    """Describe how old the node's local state is, or return "" if `age_s` is None."""
    if age_s is None:
        return ""
    if math.isinf(age_s):
        return "The age of its data is unknown."
    return f"Its data is {format_count(int(age_s), 'second')} old."


def build_sidebar(status: StatusJson, now_ms: int) -> Sidebar:
    """Build the sidebar from the response of /v1/status."""
    rows, alerts = status["rows"], status.get("alerts", ())
    alarm = format_count(len(alerts), "alert") if alerts else ""
    links = (
        MenuEntry(
            f"/{path}",
            name,
            sum(rows.get(section, 0) for section in sections) if sections else None,
            gap,
            alarm if path == "overview" else "",
            bool(filter_alerts(status, "critical")),
        )
        for path, name, sections, gap in _PAGES
    )
    names = status["cluster"], status["node"], status.get("caller", "")
    return Sidebar(*names, summarize_health(status, now_ms).state, tuple(links))
