"""The detail page of a job: its rollout, version history, status and spec."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final
from urllib.parse import urlencode

from heroctl_core import Client
from heroctl_core.base.formatting import quote_last_argument
from heroctl_core.responses.resources import JobJson

from ..cluster import ClusterApi
from ..formatting import build_detail_url
from ..page import ConsolePage, PageRequest, StatusBadge
from ..rollouts import Rollout, fetch_rollout
from ..versions import (
    PermittedWriters,
    VersionEntry,
    build_version_entries,
    fetch_permitted_writers,
    revert_to_version,
)
from .jobs import build_replica_badge, split_image

# The headings for keys of a status and of a spec. Any other key is shown as it is.
_STATUS_HEADINGS: Final = {"running": "Running", "nodes": "Nodes"}
_SPEC_HEADINGS: Final = {
    "run_by": "Run by",
    "image": "Image",
    "command": "Command",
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
class FieldLine:
    """One line of a field's value, with its key if it comes from a map, and an optional link."""

    value: str
    key: str = ""
    href: str = ""


@dataclass(frozen=True, slots=True)
class JobField:
    """A field of a job's spec or status, with its heading and its lines."""

    name: str
    lines: tuple[FieldLine, ...]


@dataclass(frozen=True, slots=True)
class ImageHistory:
    """A job's image version, the time since which it is in use, and the previous image."""

    version: str
    since: str
    before: str
    is_since_exact: bool  # False if versions that are no longer kept may have had it too.


@dataclass(frozen=True, slots=True)
class JobPage:
    """The model of a job's detail page."""

    name: str
    image: ImageHistory | None
    copies: StatusBadge | None
    versions: tuple[VersionEntry, ...]
    status: tuple[JobField, ...]
    status_at: str | None
    spec: tuple[JobField, ...]
    labels: tuple[FieldLine, ...]
    command: str
    writers: PermittedWriters | None
    rollout: Rollout | None  # None if the job is only stored.


def load_job_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    history = cluster.jobs.get_history(request.name)["items"]
    allowed_writers = fetch_permitted_writers(cluster, "job", request.name)
    return ConsolePage(
        request.name,
        "job.html",
        build_job_page(history, allowed_writers, fetch_rollout(cluster, history[0])),
        watch=f"jobs/{request.name}",
    )


def revert_job(client: Client, request: PageRequest) -> str:
    return revert_to_version(client.jobs, request)


def build_job_page(
    history: Sequence[JobJson],
    allowed_writers: PermittedWriters | None = None,
    rollout: Rollout | None = None,
) -> JobPage:
    """Build the model of a job's page from its versions, which are newest first."""
    job = history[0]
    meta = job["meta"]
    status = meta.get("status") or {}
    status_fields = status if isinstance(status, dict) else {"status": status}
    return JobPage(
        job["name"],
        summarize_image_history(history),
        build_replica_badge(job),
        build_version_entries(history),
        tuple(build_job_fields(status_fields, _STATUS_HEADINGS)),
        meta.get("status_at"),
        tuple(build_job_fields(job["spec"], _SPEC_HEADINGS)),
        tuple(
            FieldLine(f"{key}={value}", href="/jobs?" + urlencode({"q": f"{key}={value}"}))
            for key, value in job["labels"].items()
        ),
        f"heroctl job get -o yaml {quote_last_argument(job['name'])}",
        allowed_writers,
        rollout,
    )


def summarize_image_history(history: Sequence[JobJson]) -> ImageHistory | None:
    """Return the job's image version, when it was set and the previous image, if it has one."""
    images = [item["spec"].get("image") for item in history]
    name, version = split_image(images[0])
    if not version:
        return None
    count = len(list(takewhile(lambda candidate: candidate == images[0], images)))
    meta = history[count - 1]["meta"]
    before = ""
    if count < len(images) and isinstance(previous := images[count], str):
        previous_name, previous_version = split_image(previous)
        is_upgrade = previous_name == name and previous_version != version
        before = previous_version if is_upgrade else previous
    return ImageHistory(
        version, meta["modified_at"], before, count < len(images) or meta["version"] == 1
    )


def build_job_fields(values: Mapping[str, Any], headings: Mapping[str, str]) -> Iterator[JobField]:
    """Yield a field for each key, starting with the keys in `headings` in their order."""
    known = {key: values[key] for key in headings if key in values}
    for key, value in {**known, **values}.items():
        yield JobField(
            headings.get(key, key),
            tuple(_split_job_field_into_lines(value, is_secrets=key == "secrets")),
        )


def _split_job_field_into_lines(value: Any, *, is_secrets: bool = False) -> Iterator[FieldLine]:
    if isinstance(value, dict):
        for key, item in value.items():
            is_name = is_secrets and isinstance(item, str)
            yield FieldLine(
                _format_job_field_value(item),
                key,
                build_detail_url("secrets", item) if is_name else "",
            )
    elif isinstance(value, list) and all(_is_single_word(item) for item in value):
        yield FieldLine(", ".join(value))
    elif isinstance(value, list):
        yield from (FieldLine(_format_job_field_value(item)) for item in value)
    else:
        yield FieldLine(_format_job_field_value(value))


def _is_single_word(value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(r"\w[\w.-]*", value) is not None


def _format_job_field_value(value: Any) -> str:
    """Format a value on one line, as it would appear in YAML."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
