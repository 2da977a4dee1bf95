"""Tests for which pages the console's menu offers to a token."""

from __future__ import annotations

import pytest

from heroctl_cli.console import web
from heroctl_cli.console.layout import build_sidebar
from heroctl_core import Client
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.in_memory.memory_node import ServedNode


@pytest.mark.slow
@pytest.mark.parametrize(
    ("resource", "name", "action"),
    [
        ("job", "shop-*", "read"),
        ("*", "*", "list"),
        ("*", "*", "read"),
        ("*", "s*", "*"),
        ("*", "*", "*"),
    ],
)
def test_menu_offers_exactly_the_pages_that_open(
    served: ServedNode, resource: str, name: str, action: str
) -> None:
    token = served.token({"resource": resource, "name": name, "actions": [action]})
    status = served.client(token).get("/v1/status").body
    offered = {link.path for link in build_sidebar(status).links}
    paths = [link.path for link in build_sidebar(served.client().get("/v1/status").body).links]
    with web.serve_console(lambda: Client(served.address, token=token, fail_fast=True)) as link:
        browser = ConsoleBrowser(link)
        browser.log_in()
        opening = {path for path in paths if browser.get(path).status == 200}
    # The page of locks and tasks always opens, but may have nothing to show.
    assert offered == opening - ({"/locks"} if resource == "job" else set())
