"""The version history of a resource: diffs between versions, and reverting to one."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from itertools import takewhile
from typing import Any, Final, Protocol

from heroctl_core.responses.resources import DocumentJson

from .cluster import ClusterApi, call_if_permitted
from .listing import can_see_all_rows
from .page import PageRequest

_SEPARATORS: Final = ":/,@ "  # The differing part of a value starts after one of these.
_WRITERS_MAX: Final = 10
_PREFIX_CHARACTERS_MAX: Final = 12  # At most this much of the common prefix is shown.
_MAX_MATCHED_LINES: Final = 500  # Matching takes quadratic time, and each refresh repeats it.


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


def build_version_entries(history: Sequence[DocumentJson[Any]]) -> tuple[VersionEntry, ...]:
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
    response = call_if_permitted(cluster.who_can, "write", kind, name)
    if response is None:
        return None
    tokens = [(item["token"], item["why"]) for item in response["items"]]
    sees_all = can_see_all_rows(cluster.policies)
    return PermittedWriters(
        tuple(tokens[:_WRITERS_MAX]), max(0, len(tokens) - _WRITERS_MAX), sees_all
    )


class VersionedService(Protocol):
    """The client's service for jobs, secrets or settings."""

    def revert(self, name: str, *, to: int, expect: int) -> object:
        """Write an earlier version as a new version."""


def revert_to_version(service: VersionedService, request: PageRequest) -> str:
    """Revert a resource to the version that the submitted form selects.

    The cluster rejects the write if the resource has changed since the page was loaded.
    """
    version = request.read_number("to")
    service.revert(request.name, to=version, expect=request.read_number("seen"))
    return f"Reverted to version {version}."


def _build_field_diffs(changes: Mapping[str, Sequence[Any]]) -> tuple[FieldDiff, ...]:
    return tuple(diff for path, pair in changes.items() for diff in _diff_lines(path, *pair))


def _diff_lines(path: str, old: Any, new: Any) -> Iterator[FieldDiff]:
    """Yield the changed lines of a multi-line text, or one difference for any other value."""
    if not (isinstance(old, str) and isinstance(new, str) and "\n" in old + new):
        yield diff_field(path, old, new)
        return
    before = old.split("\n")
    after = new.split("\n")
    for index, blocks in _find_changed_blocks(before, after):
        texts = ("\n".join(lines) if lines else None for lines in blocks)
        yield FieldDiff(f"{path.removeprefix('spec.')}, line {index + 1}", "", *texts)


def _find_changed_blocks(
    before: list[str], after: list[str]
) -> Iterator[tuple[int, tuple[list[str], list[str]]]]:
    """Yield the index of each changed block in `after`, with its old and new lines."""
    head = _count_equal_start(before, after)
    tail = _count_equal_start(before[head:][::-1], after[head:][::-1])
    before = before[head : len(before) - tail]
    after = after[head : len(after) - tail]
    if max(len(before), len(after)) > _MAX_MATCHED_LINES:
        yield head, (before, after)
        return
    for tag, start, end, new_start, new_end in SequenceMatcher(None, before, after).get_opcodes():
        if tag != "equal":
            yield head + new_start, (before[start:end], after[new_start:new_end])


def _count_equal_start(old: Sequence[str], new: Sequence[str]) -> int:
    return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(old, new, strict=False)))


def diff_field(path: str, old_value: Any, new_value: Any) -> FieldDiff:
    """Return the difference between two values of a field, separating their common prefix."""
    path = path.removeprefix("spec.")
    old = _format_field_value(old_value)
    new = _format_field_value(new_value)
    if old == new and type(old_value) is not type(new_value):  # For example, 1 became "1".
        return FieldDiff(path, "", json.dumps(old_value), json.dumps(new_value))
    if old is None or new is None or old == new:
        return FieldDiff(path, "", old, new)
    common = old[: _count_equal_start(old, new)]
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
