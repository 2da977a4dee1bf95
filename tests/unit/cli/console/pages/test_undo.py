"""The console's undo commands for the rows of extensions."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from html import unescape
from pathlib import Path

import pytest

from heroctl_cli.console import web
from heroctl_core import Client
from heroctl_core.recovery.planning.objects import ObjectSelector
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.samples.extension_rows import FILES, TENANTS, list_calls_of_save

UNDO_LINK = re.compile(r'href="(/audit/\d+)"')


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path, extensions=[TENANTS, FILES]) as node:
        yield node


def read_newest_undo_page(browser: ConsoleBrowser) -> tuple[str, list[str]]:
    """Return the page's text, and the words of its command."""
    page = browser.get(UNDO_LINK.findall(browser.get("/audit").html)[0])
    [command] = re.findall(r'Copy<span class="hidden"> heroctl (.*?)</span>', page.html)
    assert "<i>" not in page.html
    return page.text, shlex.split(unescape(command))


@pytest.mark.parametrize("key", ["head", "eu/*", "[a]?", " -it's  $(x) <i>"])
def test_command_selects_only_the_changed_row(
    served: ServedNode, browser: ConsoleBrowser, key: str
) -> None:
    others = ["eu/one", "ab"]
    created = TENANTS.bind(served.node).call({key: 1}).revision
    text, words = read_newest_undo_page(browser)
    assert words[:-1] == ["snapshot", "restore-object", "--before", str(created)]
    assert "If this change created it" in text
    selector = ObjectSelector.parse(words[-1])
    assert (selector.select([key, *others]), selector.select(others)) == ([key], [])

    deleted = TENANTS.bind(served.node).call({key: None}).revision
    text, words = read_newest_undo_page(browser)
    assert words[2:] == ["--before", str(deleted), f"ext-tenants/{key}"]
    assert "This change deleted it" in text


def test_saves_of_snapshot_hooks_have_no_command(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    for payload in [*list_calls_of_save(b"old"), *list_calls_of_save(b"new")]:
        served.node.extensions["files"].call(payload)
    page = browser.get("/audit")
    assert "call extension files" in page.text and not UNDO_LINK.search(page.html)


def test_deletion_by_prefix_has_one_command(served: ServedNode, browser: ConsoleBrowser) -> None:
    names = ["a[1]/x", "a[1]/y/z"]
    for name in names:
        served.node.settings.put(name, 1)
    revision = served.node.settings.delete_prefix("a[1]/").revision
    text, words = read_newest_undo_page(browser)
    assert "2 settings under a[1]/" in text
    assert words[2:-1] == ["--before", str(revision), "--deleted"]
    assert ObjectSelector.parse(words[-1]).select([*names, "a1/x"]) == names


def test_hidden_keys_have_no_command(served: ServedNode) -> None:
    TENANTS.bind(served.node).call({"acme": 1})
    token = served.token({"resource": "operator", "name": "*", "actions": ["read"]})
    with web.serve_console(lambda: Client(served.address, token=token, fail_fast=True)) as link:
        browser = ConsoleBrowser(link)
        browser.log_in()
        assert "put ext-tenants (hidden)" in browser.get("/audit").text
        page = browser.get("/audit/1")
    assert "No command undoes this record" in page.text and "acme" not in page.html
