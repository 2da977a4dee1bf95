"""`POST /v1/values`: read secrets and settings from one revision."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Denied, TooLarge, limits
from heroctl_core.server import documents, values
from tests.harness.in_memory.memory_node import ServedNode, serve


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        for name in ("shop/a", "shop/b"):
            node.node.secrets.put(name, "old")
            node.node.settings.put(name, "old")
        yield node


def read(served: ServedNode, token: str | None = None, **body: list[str]) -> Any:
    return served.client(token).request("POST", "/v1/values", body=body).body


def test_writes_during_a_read_are_not_seen(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    encode = documents.encode_document
    revision = served.node.revision

    def write_then_encode(document: dict[str, Any]) -> bytes:
        served.node.secrets.put("shop/b", "new")
        served.node.settings.put("shop/b", "new")
        served.node.settings.put("shop/c", "new")
        return encode(document)

    monkeypatch.setattr(documents, "encode_document", write_then_encode)
    body = read(served, secrets=["shop/a", "shop/b", "missing"], setting_prefixes=["shop/"])
    assert [item["value"] for item in body["items"]] == ["old"] * 4
    assert body["revision"] == revision < served.node.revision


def test_only_readable_values_are_returned(served: ServedNode) -> None:
    token = served.token(
        {"resource": "secret", "name": "shop/a", "actions": ["read"]},
        {"resource": "setting", "name": "*", "actions": ["list"]},
    )
    assert [item["name"] for item in read(served, token, secret_prefixes=[""])["items"]] == [
        "shop/a"
    ]
    for body in ({"secrets": ["shop/b"]}, {"secrets": ["missing"]}, {"setting_prefixes": [""]}):
        with pytest.raises(Denied):
            read(served, token, **body)


def test_selection_and_response_are_limited(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(TooLarge, match="prefixes"):
        read(served, secret_prefixes=["x"] * (limits.VALUE_PREFIXES + 1))
    monkeypatch.setattr(values, "PAGE_BYTES", 100)
    with pytest.raises(TooLarge, match="more than 100 bytes"):
        read(served, secret_prefixes=[""])
