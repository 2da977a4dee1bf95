"""The version history of a resource: diffs between versions, and reverting to one."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from heroctl_core import build_path

from .cluster import ClusterApi
from .page import PageRequest

_SEPARATORS: Final = ":/,@ "  # The differing part of a value starts after one of these.
_WRITERS_MAX: Final = 10
_PREFIX_CHARACTERS_MAX: Final = 12  # At most this much of the common prefix is shown.


@dataclass(frozen=True, slots=True)
class FieldDiff:
    """The old and new value of a field, without their common prefix.

    A value is None if the field was added or removed.
    """

    path: str
    common_prefix: str
    before: str | None
    after: str | None


@dataclass(frozen=True, slots=True)
class VersionEntry:
    """One version of a resource. `changes` is None if the previous version is unknown."""

    number: int
    revision: int
    at: str
    by: str | None
    changes: tuple[FieldDiff, ...] | None


def build_version_entries(history: Sequence[Mapping[str, Any]]) -> tuple[VersionEntry, ...]:
    """Convert the history that a node returns into versions for display, newest first."""
    return tuple(
        VersionEntry(
            meta["version"],
            meta["revision"],
            meta["modified_at"],
            meta.get("by"),
            _build_field_diffs(meta["changes"]) if "changes" in meta else None,
        )
        for meta in (item["meta"] for item in history)
    )


@dataclass(frozen=True, slots=True)
class PermittedWriters:
    """The tokens that may write a resource.

    `shown` lists up to ten token names, each with the reason why it is permitted. `more` is the
    number of tokens beyond those.
    """

    shown: tuple[tuple[str, str], ...]
    more: int
    sees_all: bool  # False if the user may not read every token.


def fetch_permitted_writers(cluster: ClusterApi, kind: str, name: str) -> PermittedWriters | None:
    """Return the tokens that may write a resource, or None if the user may not read policies."""
    query = {"action": "write", "resource": kind, "name": name}
    response = cluster.get_if_permitted(build_path("acl", "who"), query)
    if response is None:
        return None
    tokens = [(item["token"], item["why"]) for item in response["items"]]
    sees_all = cluster.can_see_all_rows("acl", "policies")
    return PermittedWriters(
        tuple(tokens[:_WRITERS_MAX]), max(0, len(tokens) - _WRITERS_MAX), sees_all
    )


def revert_to_version(cluster: ClusterApi, request: PageRequest, kind: str) -> None:
    """Revert a resource to the version that the submitted form selects.

    The cluster rejects the write if the resource has changed since the page was loaded.
    """
    body = {"version": int(request.form["to"])}
    expect = int(request.form["seen"])
    cluster.write("POST", build_path(f"{kind}-revert", request.name), body, expect=expect)


def _build_field_diffs(changes: Mapping[str, Sequence[Any]]) -> tuple[FieldDiff, ...]:
    return tuple(diff_field(path, *pair) for path, pair in changes.items())


def diff_field(path: str, old_value: Any, new_value: Any) -> FieldDiff:
    """Return the difference between two values of a field, separating their common prefix."""
    path, old, new = (
        path.removeprefix("spec."),
        _format_field_value(old_value),
        _format_field_value(new_value),
    )
    if old is None or new is None or old == new:
        return FieldDiff(path, "", old, new)
    matching = takewhile(lambda pair: pair[0] == pair[1], zip(old, new, strict=False))
    common = "".join(character for character, _ in matching)
    start = max((common.rfind(separator) + 1 for separator in _SEPARATORS), default=0)
    prefix = common[:start]
    if len(prefix) > _PREFIX_CHARACTERS_MAX:
        cut = prefix.find("/", start - _PREFIX_CHARACTERS_MAX)
        prefix = "…" + prefix[cut if cut >= 0 else start - _PREFIX_CHARACTERS_MAX :]
    return FieldDiff(path, prefix, old[start:], new[start:])


def _format_field_value(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    return json.dumps(value, ensure_ascii=False)
