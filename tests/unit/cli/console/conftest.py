"""Fixtures that serve the console of an in-memory node on loopback."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_cli.console import web
from heroctl_core import Client
from heroctl_core.base.clock import DAY_MS, SystemClock
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.in_memory.memory_node import ServedNode, serve


@pytest.fixture(autouse=True)
def _start_at_noon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shift the clock to noon UTC, because pages name days relative to today."""
    real_time_ms = SystemClock.time_ms
    offset_ms = DAY_MS // 2 - SystemClock().time_ms() % DAY_MS
    monkeypatch.setattr(SystemClock, "time_ms", lambda self: real_time_ms(self) + offset_ms)


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    """Serve an in-memory node."""
    directory = tmp_path / "node"
    directory.mkdir()
    with serve(directory) as node:
        yield node


@pytest.fixture
def outside(served: ServedNode) -> Iterator[ConsoleBrowser]:
    """Yield a browser that has the login link but has not opened it."""
    with web.serve_console(lambda: Client(f"unix:{served.socket}", fail_fast=True)) as link:
        yield ConsoleBrowser(link)


@pytest.fixture
def browser(outside: ConsoleBrowser) -> ConsoleBrowser:
    """Return a browser that is logged in."""
    outside.log_in()
    return outside
