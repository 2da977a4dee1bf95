"""The search for a part of a name in a list."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.services.resources import base
from tests.harness.in_memory.memory_node import ServedNode


def test_search_decodes_no_row_to_match_its_name(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("a", "b/Größe", "c"):
        served.node.settings.put(name, 1)
    unpack = Mock(wraps=base.unpack)
    monkeypatch.setattr(base, "unpack", unpack)
    page = TypedApi(served.client()).settings.list({"contains": "GRÖSSE"})
    assert [item["name"] for item in page["items"]] == ["b/Größe"]
    assert "total" not in page
    assert unpack.call_count == 0
