"""Finding the selectors of a value."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from heroctl_cli.delivery import selection
from heroctl_cli.delivery.environment import assign_variables, parse_sources
from heroctl_cli.delivery.selection import Selector, SelectorIndex, StoredValue


def test_name_comes_before_prefixes_and_longer_prefixes_first() -> None:
    expected = [
        Selector("secret", "a/b/"),
        *(Selector("secret", prefix, is_prefix=True) for prefix in ("a/b/", "a/", "")),
    ]
    others = [
        Selector("setting", "a/", is_prefix=True),
        Selector("secret", "a/b/c", is_prefix=True),
    ]
    assert SelectorIndex([*others, *expected[::-1]]).find("secret", "a/b/") == expected


def test_each_value_is_looked_up_by_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    values = [StoredValue("secret", f"app/{number}", b"", "") for number in range(50)]
    sources = list(parse_sources("secret", [], [f"V{v.name[4:]}={v.name}" for v in values]))
    build_key = Mock(wraps=Selector)
    monkeypatch.setattr(selection, "Selector", build_key)
    assert len(assign_variables(sources, values)) == len(values)
    assert len(values) <= build_key.call_count <= 2 * len(values)
