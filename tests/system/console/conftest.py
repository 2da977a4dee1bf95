"""The browser that the tests of one module share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, expect

from tests.harness.browser import launch_chromium

expect.set_options(timeout=30_000)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Launch Chromium. Playwright's event loop must not outlast the tests that use it."""
    with launch_chromium() as chromium:
        yield chromium
