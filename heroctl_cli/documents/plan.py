"""What `apply` will do: each document beside the row that is there, as steps. Pure.

A document means the same as a row when they are equal with every default written out, so whoever
applies a folder again writes nothing.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, Literal

from heroctl_core.base.clock import unix_ms
from heroctl_core.base.json_text import HIDDEN, differences, is_same
from heroctl_core.base.text import from_base64

from ..terminal.output import in_one_line
from .reading import KINDS, Document

Action = Literal["create", "change", "adopt", "delete", "keep", "unchanged"]

_DEFAULTS: Final = {"path": "/", "tls": True}  # the node fills these in
_CHANGES_SHOWN: Final = 3
_VALUE_CHARACTERS: Final = 40
_KNOWN_BY_CLUSTER: Final = frozenset({"kind", "name", "meta", "accessor"})


@dataclass(frozen=True, slots=True)
class Step:
    """One row and what becomes of it. `expect` is the revision that was seen, 0: there was none;
    None where nobody could look. `fields`: path → value before and after."""

    action: Action
    kind: str
    name: str
    expect: int | None = None
    document: Document | None = None
    fields: Mapping[str, tuple[Any, Any]] = field(default_factory=dict)
    why: str = ""

    @property
    def place(self) -> str:
        """Which row it is, and in which file."""
        return str(self.document or f"{self.kind} {self.name}")

    def to_json(self) -> dict[str, Any]:
        """As the command line shows it."""
        told = {"action": self.action, "kind": self.kind, "name": self.name}
        fields = {path: list(pair) for path, pair in self.fields.items()}
        return {**told, "fields": fields, "why": self.why or None}

    def __str__(self) -> str:
        """One line for people."""
        shown = list(self.fields.items())[:_CHANGES_SHOWN]
        parts = [changed(*field, most=_VALUE_CHARACTERS) for field in shown]
        if len(self.fields) > _CHANGES_SHOWN:
            parts.append(f"{len(self.fields) - _CHANGES_SHOWN} more")
        more = ", ".join(parts) or self.why
        return f"{self.action:<7} {self.kind} {self.name}" + (f": {more}" if more else "")


def step_for(document: Document, found: Mapping[str, Any] | None) -> Step:
    """What makes the row `found` (None: there is none) what the document says."""
    place = document.kind, document.name
    if found is None:
        return Step("create", *place, 0, document)
    before, after = meaning(found), meaning(document.body)
    revision = found["meta"]["revision"]
    if is_same(before, after) and "problem" not in found["meta"]:
        return Step("unchanged", *place, revision, document)
    fields = differences(before, after, hidden=("value",) if document.kind == "secret" else ())
    return Step("change", *place, revision, document, fields)


def in_order(steps: list[Step]) -> list[Step]:
    """The steps in an order in which rows can refer to each other: what is referred to is put
    first and deleted last."""
    puts = [step for step in steps if step.action != "delete"]
    deletes = [step for step in steps if step.action == "delete"]
    puts.sort(key=lambda step: KINDS.index(step.kind))
    deletes.sort(key=lambda step: -KINDS.index(step.kind))
    return puts + deletes


def meaning(body: Mapping[str, Any]) -> dict[str, Any]:
    """A document without what the cluster adds, without defaults, each value in one form."""
    told = {key: value for key, value in body.items() if key not in _KNOWN_BY_CLUSTER}
    if body.get("kind") == "setting":  # its value is whatever its owner likes
        return told
    if "value_base64" in told:
        told["value"] = _decoded(told.pop("value_base64"))
    if isinstance(told.get("rules"), list):
        told["rules"] = [_rule(rule) for rule in told["rules"]]
    for key in ("policies", "roles"):
        if isinstance(told.get(key), list):
            told[key] = sorted(set(map(str, told[key])))
    if "expires" in told:
        told["expires"] = _moment(told["expires"])
    return {
        key: value
        for key, value in told.items()
        if value not in (None, "", [], {}) and _DEFAULTS.get(key) != value
    }


def _rule(rule: Any) -> Any:
    if not isinstance(rule, dict) or not isinstance(rule.get("actions"), list):
        return rule  # the node says what is wrong with it
    return {"effect": "allow", **rule, "actions": sorted(set(map(str, rule["actions"])))}


def _decoded(text: Any) -> Any:
    """A secret's bytes as text where they are text, as the API shows them."""
    try:
        value = from_base64(text)
    except (AttributeError, ValueError):
        return {"base64": text}  # the node says what is wrong with it
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": value.hex()}


def _moment(text: Any) -> Any:
    """Whole seconds since 1970, whatever the time zone; what is no time stays as it is."""
    try:
        return int(datetime.fromisoformat(text).timestamp())
    except (TypeError, ValueError):
        return unix_ms(text) // 1000 if isinstance(text, int) else text


def changed(path: str, pair: tuple[Any, Any], *, most: int | None = None) -> str:
    """A field with its value before and after, each in at most so many characters. Of a job others
    have chosen the path, too."""
    arrow = HIDDEN if HIDDEN in pair else " -> ".join(_short(value, most) for value in pair)
    return f"{in_one_line(path)} {arrow}"


def _short(value: Any, most: int | None) -> str:
    text = "-" if value is None else json.dumps(value, ensure_ascii=False)
    return text if most is None or len(text) <= most else text[: most - 3] + "..."
