"""Drive the console in a real browser."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Page, expect

from heroctl_cli.console import web
from heroctl_core import Client
from tests.harness.browser import find_accessibility_problems, open_page


@contextmanager
def open_console(
    browser: Browser, address: str, token: str | None = None, *, width: int = 360
) -> Iterator[Page]:
    """Log in to a new console, by default in a window as narrow as a phone."""
    with (
        web.serve_console(lambda: Client(address, token=token, fail_fast=True)) as link,
        open_page(browser, width=width, statuses=(400, 403, 404, 409, 423, 504)) as page,
    ):
        log_in(page, link)
        yield page


@contextmanager
def run_console(*arguments: str, env: Mapping[str, str] | None = None) -> Iterator[str]:
    """Run `heroctl ui` for the block, and yield the link that it prints."""
    command = [sys.executable, "-m", "heroctl_cli", "ui", *arguments]
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as console:
        assert console.stdout is not None
        try:
            yield console.stdout.readline().strip()
        finally:
            console.send_signal(signal.SIGINT)
        assert console.wait(30) == 0


def log_in(page: Page, link: str) -> None:
    """Open the link that `heroctl ui` prints."""
    page.goto(link)
    page.wait_for_url("**/overview")


def visit(page: Page, path: str) -> None:
    """Open another page of the same console."""
    page.goto("/".join(page.url.split("/")[:3]) + path)


def click(page: Page, name: str, role: Any = "button") -> None:
    """Click a button or link, and wait for the next page."""
    with page.expect_navigation():
        page.get_by_role(role, name=name, exact=True).first.click()


def check_page(page: Page, text: str) -> None:
    """Check that the page shows `text` and is accessible."""
    expect(page.locator("main")).to_contain_text(text)
    problems = find_accessibility_problems(page)
    assert not problems, problems


def refresh_now(page: Page) -> None:
    """Make the page update itself now, instead of in a few seconds."""
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
