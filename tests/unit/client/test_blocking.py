"""The blocking client is generated from the asyncio client."""

from __future__ import annotations

import ast

import pytest

from scripts.generators.blocking_client import convert_to_blocking, generate_modules
from tests.harness.paths import ROOT


@pytest.mark.process
def test_generated_client_is_up_to_date() -> None:
    old = [path.name for path, text in generate_modules().items() if path.read_text() != text]
    assert not old, "run scripts/generate"


def test_blocking_client_does_not_import_asyncio() -> None:
    for path in ROOT.joinpath("heroctl_core/client/blocking").glob("*.py"):
        nodes = ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        names = {name for node in nodes if isinstance(node, ast.Import) for name in node.names}
        assert "asyncio" not in {item.name for item in names}


def test_generator_removes_async_and_await() -> None:
    assert convert_to_blocking("async def f():\n    await g()\n", "a.py").endswith(
        "def f():\n    g()\n"
    )
