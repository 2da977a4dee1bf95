"""The detail page of a job: its version history, status and spec."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final
from urllib.parse import urlencode

from heroctl_core.base.formatting import as_last_argument
from heroctl_core.client.http_client import path_of

from ..cluster import Cluster
from ..formatting import link
from ..page import Page, Request, State
from ..versions import Version, Writers, revert, versions, writers
from .jobs import copies, image_parts

# The headings for keys of a status and of a spec. Any other key is shown as it is.
_STATUS_HEADINGS: Final = {"running": "Running", "nodes": "Nodes"}
_SPEC_HEADINGS: Final = {
    "image": "Image",
    "replicas": "Replicas",
    "schedule": "Schedule",
    "ports": "Ports",
    "env": "Environment",
    "secrets": "Secrets",
    "resources": "Resources",
    "health": "Health",
    "update": "Update",
    "placement": "Placement",
}


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a field's value, with its key if it comes from a map, and an optional link."""

    value: str
    key: str = ""
    href: str = ""


@dataclass(frozen=True, slots=True)
class Field:
    """A field of a job's spec or status, with its heading and its lines."""

    name: str
    lines: tuple[Line, ...]


@dataclass(frozen=True, slots=True)
class Image:
    """A job's image version, the time since which it is in use, and the previous image."""

    version: str
    since: str
    before: str
    is_since_exact: bool  # False if versions that are no longer kept may have had it too.


@dataclass(frozen=True, slots=True)
class Job:
    """The model of a job's detail page."""

    name: str
    image: Image | None
    copies: State | None
    versions: tuple[Version, ...]
    status: tuple[Field, ...]
    status_at: str | None
    spec: tuple[Field, ...]
    labels: tuple[Line, ...]
    command: str
    writers: Writers | None


def read(cluster: Cluster, request: Request) -> Page:
    """Load the detail page of the job named in the request."""
    history = cluster.get(path_of("job-history", request.name))["items"]
    allowed_writers = writers(cluster, "job", request.name)
    return Page(
        request.name, "job.html", shown(history, allowed_writers), watch=f"jobs/{request.name}"
    )


def act(cluster: Cluster, request: Request) -> None:
    """Revert the job to the version selected in the form."""
    revert(cluster, request, "job")


def shown(history: Sequence[Mapping[str, Any]], allowed_writers: Writers | None = None) -> Job:
    """Build the model of a job's page from its versions, which are newest first."""
    job = history[0]
    meta = job["meta"]
    status = meta.get("status") or {}
    status_fields = status if isinstance(status, dict) else {"status": status}
    return Job(
        job["name"],
        image(history),
        copies(job),
        versions(history),
        tuple(fields(status_fields, _STATUS_HEADINGS)),
        meta.get("status_at"),
        tuple(fields(job["spec"], _SPEC_HEADINGS)),
        tuple(
            Line(f"{key}={value}", href="/jobs?" + urlencode({"q": f"{key}={value}"}))
            for key, value in job["labels"].items()
        ),
        f"heroctl job get -o yaml {as_last_argument(job['name'])}",
        allowed_writers,
    )


def image(history: Sequence[Mapping[str, Any]]) -> Image | None:
    """Return the job's image version, when it was set and the previous image, if it has one."""
    images = [item["spec"].get("image") for item in history]
    name, version = image_parts(images[0])
    if not version:
        return None
    count = len(list(takewhile(lambda candidate: candidate == images[0], images)))
    meta, before = history[count - 1]["meta"], ""
    if count < len(images) and isinstance(previous := images[count], str):
        previous_name, previous_version = image_parts(previous)
        is_upgrade = previous_name == name and previous_version != version
        before = previous_version if is_upgrade else previous
    return Image(version, meta["modified_at"], before, count < len(images) or meta["version"] == 1)


def fields(values: Mapping[str, Any], headings: Mapping[str, str]) -> Iterator[Field]:
    """Yield a field for each key, starting with the keys in `headings` in their order."""
    known = {key: values[key] for key in headings if key in values}
    for key, value in {**known, **values}.items():
        yield Field(
            headings.get(key, key), tuple(_split_into_lines(value, is_secrets=key == "secrets"))
        )


def _split_into_lines(value: Any, *, is_secrets: bool = False) -> Iterator[Line]:
    if isinstance(value, dict):
        for key, item in value.items():
            is_name = is_secrets and isinstance(item, str)
            yield Line(_format_value(item), key, link("secrets", item) if is_name else "")
    elif isinstance(value, list) and all(_is_word(item) for item in value):
        yield Line(", ".join(value))
    elif isinstance(value, list):
        yield from (Line(_format_value(item)) for item in value)
    else:
        yield Line(_format_value(value))


def _is_word(value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(r"\w[\w.-]*", value) is not None


def _format_value(value: Any) -> str:
    """Format a value on one line, as it would appear in YAML."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
