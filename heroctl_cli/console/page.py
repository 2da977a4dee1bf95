"""The values that page modules receive from the application and pass to templates."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from heroctl_core.errors import UsageError

_POSITION_DIGITS: Final = 12  # A list position must have fewer digits than this.
_NUMBER_DIGITS: Final = 15
Tone = Literal["ok", "warn", "bad", "none"]


@dataclass(frozen=True, slots=True)
class StatusBadge:
    """A status badge with an icon and a label, so that color is never the only signal.

    `icon` overrides the tone's default icon, for example with `wait`.
    """

    tone: Tone
    label: str
    icon: str = ""


@dataclass(frozen=True, slots=True)
class ConsolePage:
    """A page to render: its title, its template and the model that the template calls `page`.

    If `is_live` is set, the browser reloads it every few seconds, and immediately when something
    under the prefix `watch` changes (GET /v1/watch). Otherwise it reloads only the sidebar.
    """

    title: str
    template: str
    model: object
    status: int = 200
    watch: str = ""
    is_live: bool = True


@dataclass(frozen=True, slots=True)
class PageRequest:
    """A request from the browser. `name` is the resource of a detail page, or empty."""

    path: str
    name: str = ""
    query: Mapping[str, str] = field(default_factory=dict)
    form: Mapping[str, str] = field(default_factory=dict)
    now_ms: int = 0

    @property
    def first_position(self) -> int:
        """The position in the whole list at which this page starts, counted from 1."""
        text = self.query.get("from", "")
        return max(1, int(text)) if text.isdecimal() and len(text) < _POSITION_DIGITS else 1

    def read_number(self, key: str) -> int:
        """Return a numeric field of the form, or raise UsageError."""
        return parse_number(f"the form field {key}", self.form.get(key, ""))


def parse_number(description: str, text: str) -> int:
    """Parse a version, revision or record number, or raise UsageError."""
    if not text.isdecimal() or len(text) > _NUMBER_DIGITS:
        raise UsageError(f"{description} must be a number")
    return int(text)
