"""The console of a node without disk, on loopback."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_cli.console import web
from heroctl_core.client.http_client import Client
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.memory_node import ServedNode, serve


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    """The node."""
    folder = tmp_path / "node"
    folder.mkdir()
    with serve(folder) as node:
        yield node


@pytest.fixture
def outside(served: ServedNode) -> Iterator[ConsoleBrowser]:
    """A browser that has the link, and has not opened it."""
    with web.serve_console(lambda: Client(f"unix:{served.socket}")) as link:
        yield ConsoleBrowser(link)


@pytest.fixture
def browser(outside: ConsoleBrowser) -> ConsoleBrowser:
    """A browser that is in."""
    outside.log_in()
    return outside
