"""Select secrets and settings by name or prefix, and read them from one revision."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from heroctl_core import Client
from heroctl_core.toolkit.variables import SPELLING_KEY, encode_value, fetch_value_documents


@dataclass(frozen=True, slots=True)
class Selector:
    """One secret or setting, or all of one kind under a prefix."""

    kind: str
    name: str
    is_prefix: bool = False

    def matches(self, kind: str, name: str) -> bool:
        """Return whether this selects the given resource."""
        is_match = name.startswith(self.name) if self.is_prefix else name == self.name
        return kind == self.kind and is_match


@dataclass(frozen=True, slots=True)
class StoredValue:
    """A secret or setting.

    Attributes:
        kind: Either "secret" or "setting".
        name: The full name.
        data: The value as a program receives it.
        value: The JSON value of a setting, the text of a secret, or None for a binary secret.
        spelling: The exact name of the variable that a secret was imported from, if known.
    """

    kind: str
    name: str
    data: bytes = field(repr=False)
    value: object = field(repr=False)
    spelling: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


def read_values(client: Client, selectors: Iterable[Selector]) -> list[StoredValue]:
    """Read the selected values with one request, omitting those that do not exist."""
    body: dict[str, list[str]] = {}
    for selector in selectors:
        key = f"{selector.kind}_prefixes" if selector.is_prefix else f"{selector.kind}s"
        body.setdefault(key, []).append(selector.name)
    values = []
    for document in fetch_value_documents(client, body):
        kind, name = document["kind"], document["name"]
        spelling = document.get("metadata", {}).get(SPELLING_KEY, "")
        data = encode_value(document)
        values.append(StoredValue(kind, name, data, document.get("value"), spelling))
    return values
