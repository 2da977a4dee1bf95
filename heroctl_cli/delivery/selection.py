"""Select secrets and settings by name or prefix, and read them from one revision."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import field
from typing import Any

from heroctl_core import Client
from heroctl_core.base import variables
from heroctl_core.base.deferred import dataclass
from heroctl_core.client.values import fetch_stale_value_documents, fetch_value_documents


@dataclass(frozen=True, slots=True)
class Selector:
    """One secret or setting, or all of one kind under a prefix."""

    kind: str
    name: str
    is_prefix: bool = False


class SelectorIndex:
    """Finds the selectors of a resource without comparing it with each of them."""

    def __init__(self, selectors: Iterable[Selector]) -> None:
        self.selectors = frozenset(selectors)
        lengths = {len(each.name) for each in self.selectors if each.is_prefix}
        self._prefix_lengths = sorted(lengths, reverse=True)

    def find(self, kind: str, name: str) -> list[Selector]:
        """Return the selectors of a resource: that of its name first, then the longest prefix."""
        lengths = (length for length in self._prefix_lengths if length <= len(name))
        prefixes = (Selector(kind, name[:length], is_prefix=True) for length in lengths)
        return [each for each in (Selector(kind, name), *prefixes) if each in self.selectors]

    def group(self, values: Iterable[StoredValue]) -> dict[Selector, list[StoredValue]]:
        """Return the values of each selector that has any."""
        groups: dict[Selector, list[StoredValue]] = {}
        for value in values:
            for selector in self.find(value.kind, value.name):
                groups.setdefault(selector, []).append(value)
        return groups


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
    documents = fetch_value_documents(client, _build_selection(selectors))
    return [_parse_document(document) for document in documents]


def read_stale_values(
    client: Client, selectors: Iterable[Selector]
) -> tuple[list[StoredValue], float]:
    """Read the selected values without a quorum, and return them with their age in seconds."""
    documents, age_s = fetch_stale_value_documents(client, _build_selection(selectors))
    return [_parse_document(document) for document in documents], age_s


def _build_selection(selectors: Iterable[Selector]) -> dict[str, list[str]]:
    selection: dict[str, list[str]] = {}
    for selector in selectors:
        key = f"{selector.kind}_prefixes" if selector.is_prefix else f"{selector.kind}s"
        selection.setdefault(key, []).append(selector.name)
    return selection


def _parse_document(document: Mapping[str, Any]) -> StoredValue:
    spelling = document.get("metadata", {}).get(variables.SPELLING_KEY, "")
    data = variables.encode_value(document)
    return StoredValue(document["kind"], document["name"], data, document.get("value"), spelling)
