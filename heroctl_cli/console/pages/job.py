"""One job: what changed in it and by whom, how it runs, and what it says."""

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

# Keys of a status and of a spec as headings; another key is its own.
_STATUS_NAMES: Final = {"running": "Running", "nodes": "On"}
_NAMES: Final = {
    "image": "Image",
    "replicas": "Copies",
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
    """A value, behind its key when it stands in a map; `href`: what it names."""

    value: str
    key: str = ""
    href: str = ""


@dataclass(frozen=True, slots=True)
class Field:
    """A heading and what is below it."""

    name: str
    lines: tuple[Line, ...]


@dataclass(frozen=True, slots=True)
class Image:
    """A version of an image, since when a job names it, and the one that it named before."""

    version: str
    since: str
    before: str
    is_since_exact: bool  # False if versions that are no longer kept may have had it too.


@dataclass(frozen=True, slots=True)
class Job:
    """All that the page shows."""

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
    """The page about the job of that name."""
    history = cluster.get(path_of("job-history", request.name))["items"]
    may_write = writers(cluster, "job", request.name)
    return Page(request.name, "job.html", shown(history, may_write), watch=f"jobs/{request.name}")


def act(cluster: Cluster, request: Request) -> None:
    """Goes back to the version that was chosen."""
    revert(cluster, request, "job")


def shown(history: Sequence[Mapping[str, Any]], may_write: Writers | None = None) -> Job:
    """The page of a job, from its versions, the present one first."""
    job = history[0]
    meta = job["meta"]
    status = meta.get("status") or {}
    told = status if isinstance(status, dict) else {"status": status}
    return Job(
        job["name"],
        image(history),
        copies(job),
        versions(history),
        tuple(fields(told, _STATUS_NAMES)),
        meta.get("status_at"),
        tuple(fields(job["spec"], _NAMES)),
        tuple(
            Line(f"{key}={value}", href="/jobs?" + urlencode({"q": f"{key}={value}"}))
            for key, value in job["labels"].items()
        ),
        f"heroctl job get -o yaml {as_last_argument(job['name'])}",
        may_write,
    )


def image(history: Sequence[Mapping[str, Any]]) -> Image | None:
    """Which version of its image the job names, since when, and which one before."""
    images = [each["spec"].get("image") for each in history]
    name, version = image_parts(images[0])
    if not version:
        return None
    count = len(list(takewhile(lambda each: each == images[0], images)))
    meta, before = history[count - 1]["meta"], ""
    if count < len(images) and isinstance(previous := images[count], str):
        previous_name, previous_version = image_parts(previous)
        is_upgrade = previous_name == name and previous_version != version
        before = previous_version if is_upgrade else previous
    return Image(version, meta["modified_at"], before, count < len(images) or meta["version"] == 1)


def fields(values: Mapping[str, Any], names: Mapping[str, str]) -> Iterator[Field]:
    """Each key with its values, one in a line: those that have names first, in their order."""
    named = {key: values[key] for key in names if key in values}
    for key, value in {**named, **values}.items():
        yield Field(names.get(key, key), tuple(_lines(value, is_secrets=key == "secrets")))


def _lines(value: Any, *, is_secrets: bool = False) -> Iterator[Line]:
    if isinstance(value, dict):
        for key, each in value.items():
            is_name = is_secrets and isinstance(each, str)
            yield Line(_text(each), key, link("secrets", each) if is_name else "")
    elif isinstance(value, list) and all(_is_word(each) for each in value):
        yield Line(", ".join(value))
    elif isinstance(value, list):
        yield from (Line(_text(each)) for each in value)
    else:
        yield Line(_text(value))


def _is_word(value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(r"\w[\w.-]*", value) is not None


def _text(value: Any) -> str:
    """A value as YAML has it in one line."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
