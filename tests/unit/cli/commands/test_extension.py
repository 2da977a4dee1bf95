"""Tests for `heroctl extension`, and for the rows of extensions in `audit tail`."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from heroctl_core import limits
from heroctl_core.server import pages
from tests.harness.cli.results import Cli
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.samples.extension_rows import RAW, TENANTS, write_raw_rows


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path))
    with serve(tmp_path, extensions=[TENANTS, RAW]) as node:
        yield node


def test_extensions_are_listed_by_the_names_that_other_commands_take(
    cli: Cli, served: ServedNode
) -> None:
    TENANTS.bind(served.node).call({"a": 1, "b": 2})
    lines = [line.split() for line in cli("extension", "list").out.splitlines()]
    assert lines[0] == ["NAME", "ROWS", "VERSION", "MEMBERS"]
    assert ["ext-tenants", "2", "1"] in [line[:3] for line in lines]
    listed = json.loads(cli("extension", "list", "-o", "json").out)
    assert {item["name"]: item["rows"] for item in listed}["tenants"] == 2


@pytest.mark.parametrize(
    ("row", "readings", "cell"),
    [
        (b"\x81\xa4plan\xa3pro", {"value": {"plan": "pro"}}, '{"plan": "pro"}'),
        (b"\xc1hv\x00\x02\x91\xc3", {"value": [True]}, "[true]"),
        (b'{"a":\n1}', {"text": '{"a":\n1}'}, '{"a":\\n1}'),
        (b"5", {"value": 53, "text": "5"}, "53, or the text 5"),
        (b"\x0a", {"value": 10}, "10"),
        (b"\xa6\xe2\x80\xae\x1b[H", {"value": "\u202e\x1b[H"}, '"\\u202e\\u001b[H"'),
        (b"\x1b[2J", {}, "(binary)"),
        (b"\xc1\xff\x00", {}, "(binary)"),
        (b"", {"text": ""}, "-"),
    ],
)
def test_row_is_shown_in_each_way_that_it_can_be_read(
    cli: Cli, served: ServedNode, row: bytes, readings: dict[str, object], cell: str
) -> None:
    write_raw_rows(served.node, {"eu/a *?": row})
    document = yaml.safe_load(cli("extension", "get", "ext-raw/eu/a *?").out)
    assert json.loads(cli("extension", "list", "ext-raw", "-o", "json").out) == [document]
    assert b64decode(document.pop("row")) == row
    assert document == {"kind": "ext-raw", "name": "eu/a *?", **readings}
    assert cli("extension", "list", "ext-raw").out.endswith(f" B  {cell}\n")


def test_huge_rows_do_not_flood_the_table(cli: Cli, served: ServedNode) -> None:
    write_raw_rows(served.node, {"text": b"x" * limits.ROW_BYTES})
    write_raw_rows(served.node, {"chunk": b"\xff" * limits.ROW_BYTES})
    table = cli("extension", "list", "ext-raw").out
    assert len(table) < 500 and table.count("196.6 kB") == 2 and table.endswith("xxx...\n")


def test_rows_are_listed_across_pages(
    cli: Cli, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "PAGE_ITEMS", 2)
    keys = [f"eu/{number}" for number in range(4)]
    TENANTS.bind(served.node).call(dict.fromkeys(["at", *keys, "us"], 1))
    listed = cli("extension", "list", "ext-tenants", "--prefix", "eu/", "-o", "json")
    assert [row["name"] for row in json.loads(listed.out)] == keys
    assert len(cli("extension", "list", "ext-tenants").out.splitlines()) == 7
    assert cli("extension", "list", "ext-tenants", "--prefix", "x").err == "no matching rows\n"


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("get ext-tenants/none", 6, "ext-tenants none does not exist"),
        ("get ext-none/a", 6, "none"),
        ("list ext-none", 6, "none"),
        ("list ext-heroctl-settings", 6, "heroctl-settings"),
        ("get ext-tenants", 2, "use ext-tenants/KEY"),
        ("get tenants/a", 2, "does not begin with ext-NAME"),
        ("list ext-tenants/eu", 2, "heroctl extension list ext-tenants --prefix eu"),
        ("list --prefix eu", 2, "needs ext-NAME"),
    ],
)
def test_wrong_name_is_refused(
    cli: Cli, served: ServedNode, words: str, code: int, message: str
) -> None:
    served.node.settings.put("a", 1)
    refused = cli("extension", *words.split())
    assert (refused.code, refused.out) == (code, "") and message in refused.err


def test_audit_tail_names_single_rows_and_counts_many(cli: Cli, served: ServedNode) -> None:
    tenants = TENANTS.bind(served.node)
    tenants.call({"acme inc": 1})
    tenants.call({"acme inc": None, "a": 1, "b": 1, "c": 1})
    first, second = cli("audit", "tail", "--contains", "acme").out.splitlines()[1:]
    assert "call extension tenants, put ext-tenants acme inc " in first
    assert "call extension tenants, put 3 ext-tenants rows, delete ext-tenants acme inc" in second
