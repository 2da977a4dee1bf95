"""Former versions of a row: what each changed, only the part that differs, and the way back."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from heroctl_core.client.http_client import path_of

from .cluster import Cluster
from .page import Request

_SEPARATORS: Final = ":/,@ "  # a part that differs begins behind one
_WRITERS: Final = 10
_KEPT_CHARACTERS: Final = 12  # of what is the same before it


@dataclass(frozen=True, slots=True)
class Change:
    """A field with its value before and after; None: it was not there, or is gone. `same`: what
    both begin with."""

    path: str
    same: str
    before: str | None
    after: str | None


@dataclass(frozen=True, slots=True)
class Version:
    """One version. `changes`: None where nothing before it is known."""

    number: int
    revision: int
    at: str
    by: str | None
    changes: tuple[Change, ...] | None


def versions(history: Sequence[Mapping[str, Any]]) -> tuple[Version, ...]:
    """The versions that a node tells of, the present one first."""
    return tuple(
        Version(
            meta["version"],
            meta["revision"],
            meta["modified_at"],
            meta.get("by"),
            _changes(meta["changes"]) if "changes" in meta else None,
        )
        for meta in (item["meta"] for item in history)
    )


@dataclass(frozen=True, slots=True)
class Writers:
    """The first tokens by name that may write a row, each with its reason, and how many more."""

    shown: tuple[tuple[str, str], ...]
    more: int
    sees_all: bool  # False if the user may not read every token.


def writers(cluster: Cluster, kind: str, name: str) -> Writers | None:
    """Who may write a row; None for who may not read policies."""
    asked = {"action": "write", "resource": kind, "name": name}
    found = cluster.allowed(path_of("acl", "who"), asked)
    if found is None:
        return None
    told = [(each["token"], each["why"]) for each in found["items"]]
    sees_all = cluster.sees_all("acl", "policies")
    return Writers(tuple(told[:_WRITERS]), max(0, len(told) - _WRITERS), sees_all)


def revert(cluster: Cluster, request: Request, kind: str) -> None:
    """Writes the version `to` again, unless somebody wrote another one since the page was made."""
    body = {"version": int(request.form["to"])}
    expect = int(request.form["seen"])
    cluster.write("POST", path_of(f"{kind}-revert", request.name), body, expect=expect)


def _changes(told: Mapping[str, Sequence[Any]]) -> tuple[Change, ...]:
    return tuple(change(path, *pair) for path, pair in told.items())


def change(path: str, before: Any, after: Any) -> Change:
    """How a field changed, without what is the same in front."""
    path, old, new = path.removeprefix("spec."), _text(before), _text(after)
    if old is None or new is None or old == new:
        return Change(path, "", old, new)
    alike = takewhile(lambda pair: pair[0] == pair[1], zip(old, new, strict=False))
    same = "".join(character for character, _ in alike)
    begin = max((same.rfind(each) + 1 for each in _SEPARATORS), default=0)
    shown = same[:begin]
    if len(shown) > _KEPT_CHARACTERS:
        cut = shown.find("/", begin - _KEPT_CHARACTERS)
        shown = "…" + shown[cut if cut >= 0 else begin - _KEPT_CHARACTERS :]
    return Change(path, shown, old[begin:], new[begin:])


def _text(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    return json.dumps(value, ensure_ascii=False)
