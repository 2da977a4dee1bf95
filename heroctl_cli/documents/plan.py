"""Compare documents with existing resources to plan an `apply`. This module does no I/O.

A document matches a resource if they are equal after normalizing defaults, so applying the same
directory twice writes nothing.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import field
from typing import Any, Final, Literal

from heroctl_core.base.clock import parse_rfc3339, to_unix_ms
from heroctl_core.base.deferred import dataclass
from heroctl_core.base.json_text import diff_fields, is_same_json
from heroctl_core.base.redaction import HIDDEN
from heroctl_core.base.row_display import diff_rows
from heroctl_core.base.text import from_base64

from ..terminal.output import escape_to_single_line
from .extension_rows import is_row_kind
from .reading import KINDS, ResourceDocument

Action = Literal["create", "change", "adopt", "delete", "keep", "unchanged"]

_DEFAULTS: Final = {"path": "/", "tls": True}  # The node fills in these defaults.
_MAX_CHANGES_SHOWN: Final = 3
_MAX_VALUE_LENGTH: Final = 40
_IGNORED_FIELDS: Final = frozenset({"kind", "name", "meta", "accessor"})


@dataclass(frozen=True, slots=True)
class PlanStep:
    """The planned action for one resource.

    Attributes:
        expect: The revision seen when planning: 0 if the resource did not exist, and None if it
            could not be read. The row of an extension has a digest instead of a revision.
        document: The document to write, if any.
        fields: The old and new value of each changed field, by path.
        reason: A human-readable explanation of the action.
    """

    action: Action
    kind: str
    name: str
    expect: int | str | None = None
    document: ResourceDocument | None = None
    fields: Mapping[str, tuple[Any, Any]] = field(default_factory=dict)
    reason: str = ""

    @property
    def location(self) -> str:
        """The resource's kind and name, preceded by its file and line if it has a document."""
        return str(self.document or f"{self.kind} {self.name}")

    def to_json(self) -> dict[str, Any]:
        summary = {"action": self.action, "kind": self.kind, "name": self.name}
        fields = {path: list(pair) for path, pair in self.fields.items()}
        return {**summary, "fields": fields, "why": self.reason or None}

    def __str__(self) -> str:
        """Format the step as one human-readable line."""
        visible_fields = list(self.fields.items())[:_MAX_CHANGES_SHOWN]
        parts = [
            format_field_change(*field, max_length=_MAX_VALUE_LENGTH) for field in visible_fields
        ]
        if len(self.fields) > _MAX_CHANGES_SHOWN:
            parts.append(f"{len(self.fields) - _MAX_CHANGES_SHOWN} more")
        details = ", ".join(parts) or self.reason
        return f"{self.action:<7} {self.kind} {self.name}" + (f": {details}" if details else "")


def plan_step(document: ResourceDocument, current: Mapping[str, Any] | None) -> PlanStep:
    """Return the step that makes the resource `current` match `document`.

    `current` is None if the resource does not exist.
    """
    key = document.kind, document.name
    if current is None:
        return PlanStep("create", *key, 0, document)
    if is_row_kind(document.kind):
        return _plan_row_step(document, current)
    before = normalize_document(current)
    after = normalize_document(document.body)
    revision = current["meta"]["revision"]
    is_same = (before == after and _has_same_types(before, after)) or is_same_json(before, after)
    if is_same and "problem" not in current["meta"]:
        return PlanStep("unchanged", *key, revision, document)
    fields = diff_fields(before, after, hidden=("value",) if document.kind == "secret" else ())
    return PlanStep("change", *key, revision, document, fields)


def _plan_row_step(document: ResourceDocument, current: Mapping[str, Any]) -> PlanStep:
    """Compare the bytes of a row, because its decoded value may hide a difference."""
    key = document.kind, document.name
    digest = current["meta"]["digest"]
    old_row = from_base64(current["row"])
    if old_row == document.body["row"]:
        return PlanStep("unchanged", *key, digest, document)
    fields = diff_rows(old_row, document.body["row"])
    return PlanStep("change", *key, digest, document, fields, "" if fields else "its bytes differ")


def _has_same_types(old: Any, new: Any) -> bool:
    """Check that two equal mappings or lists are also the same JSON, without serializing them.

    Python considers 1, 1.0 and True equal, and also 0.0 and -0.0.
    """
    for key, value in old.items() if type(old) is dict else enumerate(old):
        kind = type(value)
        if kind is str:
            continue
        other = new[key]
        if kind is not type(other) or (kind is float and repr(value) != repr(other)):
            return False
        if (kind is dict or kind is list) and not _has_same_types(value, other):
            return False
    return True


def sort_by_dependency(steps: list[PlanStep]) -> list[PlanStep]:
    """Sort steps so that referenced resources are written first and deleted last."""
    puts = [step for step in steps if step.action != "delete"]
    deletes = [step for step in steps if step.action == "delete"]
    puts.sort(key=lambda step: len(KINDS) if is_row_kind(step.kind) else KINDS.index(step.kind))
    deletes.sort(key=lambda step: -KINDS.index(step.kind))
    return puts + deletes


def normalize_document(body: Mapping[str, Any]) -> dict[str, Any]:
    """Normalize a document for comparison.

    Server-generated fields and defaults are removed, and values are converted to a canonical form.
    """
    normalized = {key: value for key, value in body.items() if key not in _IGNORED_FIELDS}
    if body.get("kind") == "setting":  # A setting's value is arbitrary, so it is not normalized.
        return normalized
    if "value_base64" in normalized:
        normalized["value"] = _decode_secret_value(normalized.pop("value_base64"))
    if isinstance(normalized.get("rules"), list):
        normalized["rules"] = [_normalize_acl_rule(rule) for rule in normalized["rules"]]
    for key in ("policies", "roles"):
        if isinstance(normalized.get(key), list):
            normalized[key] = sorted(set(map(str, normalized[key])))
    if "expires" in normalized:
        normalized["expires"] = _normalize_timestamp(normalized["expires"])
    return {
        key: value
        for key, value in normalized.items()
        if value not in (None, "", [], {}) and _DEFAULTS.get(key) != value
    }


def _normalize_acl_rule(rule: Any) -> Any:
    if not isinstance(rule, dict) or not isinstance(rule.get("actions"), list):
        return rule  # The node reports the validation error.
    return {"effect": "allow", **rule, "actions": sorted(set(map(str, rule["actions"])))}


def _decode_secret_value(text: Any) -> Any:
    """Decode a base64 secret value, returning text if it is UTF-8, as the API does."""
    try:
        value = from_base64(text)
    except (AttributeError, ValueError):
        return {"base64": text}  # The node reports the validation error.
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": value.hex()}


def _normalize_timestamp(text: Any) -> Any:
    """Convert a timestamp to whole Unix seconds. Return any other value unchanged."""
    try:
        return parse_rfc3339(text) // 1000
    except (TypeError, ValueError):
        return to_unix_ms(text) // 1000 if isinstance(text, int) else text


def format_field_change(path: str, pair: tuple[Any, Any], *, max_length: int | None = None) -> str:
    """Format a field's old and new values, each truncated to `max_length` characters.

    The path is escaped too, because the field names of a job are user input.
    """
    arrow = (
        HIDDEN
        if HIDDEN in pair
        else " -> ".join(_format_truncated_value(value, max_length) for value in pair)
    )
    return f"{escape_to_single_line(path)} {arrow}"


def _format_truncated_value(value: Any, max_length: int | None) -> str:
    text = "-" if value is None else json.dumps(value, ensure_ascii=False)
    return text if max_length is None or len(text) <= max_length else text[: max_length - 3] + "..."
