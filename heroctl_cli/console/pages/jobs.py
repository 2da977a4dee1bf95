"""The list of jobs. `replicas`, `image` and `schedule` of a spec and `running` of a status are what
most who declare jobs call them; whoever calls them otherwise sees an empty cell."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from heroctl_core.base.clock import rfc3339

from ..cluster import Cluster
from ..formatting import describe_cron, link, number
from ..listing import Cell, Column, Found, Listing, find, labels
from ..page import Page, Request, State

_COLUMNS = (
    Column("Job", ""),
    Column("Reported running"),
    Column("Declared schedule", ""),
    Column("Image", ""),
    Column("Labels", "less"),
    Column("Changed"),
    Column("By"),
)

_CHOICES = {"": "All", "lacking": "Too few copies", "today": "Changed today"}
_ZONE_KEYS = ("timezone", "time_zone", "timeZone", "tz")
_DAY_MS = 86_400_000


def read(cluster: Cluster, request: Request) -> Page:
    """The page of jobs that was asked for."""
    today = rfc3339(request.now_ms // _DAY_MS * _DAY_MS)
    means: dict[str, dict[str, object]] = {
        "lacking": {"lacks_copies": 1},
        "today": {"changed_since": today},
    }
    only = request.query.get("only", "")
    found = find(cluster, request, "jobs", has_labels=True, narrowed=means.get(only))
    model = listed(found, cluster.status["rows"]["jobs"], request.query.get("q", ""), only)
    return Page("Jobs", "list.html", model, watch="jobs/")


def listed(found: Found, total: int, search: str, only: str = "") -> Listing:
    """The list, of so many jobs in all."""
    return Listing(
        "Jobs",
        f"{found.describe_total(total, 'job', 'jobs')} HeroCtl stores jobs and does not run them.",
        _COLUMNS,
        tuple((*cells(job), *found.changed(job)) for job in found.items),
        found.describe_empty("job", "No jobs yet: heroctl apply -f FOLDER makes some."),
        search,
        "Name or label",
        "pay-  or  team=payments",
        choices=_CHOICES,
        only=only,
        pages=found.pages,
    )


def cells(job: Mapping[str, Any]) -> tuple[Cell, ...]:
    """What a job is called, how much of it runs, of which image, and its labels."""
    quiet, version = image_parts(job["spec"].get("image"))
    return (
        Cell(job["name"], href=link("jobs", job["name"])),
        Cell(state=copies(job)),
        Cell(quiet=describe_schedule(job["spec"])),
        Cell(version, quiet),
        labels(job),
    )


def copies(job: Mapping[str, Any]) -> State | None:
    """How many copies run of those that should, where both are told."""
    status, wanted = job["meta"].get("status"), job["spec"].get("replicas")
    running = status.get("running") if isinstance(status, dict) else None
    if type(running) is not int or type(wanted) is not int:
        return None
    word = f"{number(running)} of {number(wanted)}"
    return State("ok", word) if running >= wanted else State("warn", word, "wait")


def describe_schedule(spec: Mapping[str, Any]) -> str:
    """Describe the schedule that a job's spec declares, with its time zone."""
    schedule = spec.get("schedule")
    if not isinstance(schedule, str):
        return ""
    zone = next((spec[key] for key in _ZONE_KEYS if spec.get(key)), "no time zone given")
    return describe_cron(schedule, str(zone))


def image_parts(image: object) -> tuple[str, str]:
    """An image without its registry: its name with a colon, and its version. What has no version is
    all name."""
    if not isinstance(image, str):
        return "", ""
    registry, slash, rest = image.partition("/")
    name = rest if slash and ("." in registry or ":" in registry) else image
    before, colon, version = name.rpartition(":")
    return (f"{before}:", version) if colon else ("", name)
