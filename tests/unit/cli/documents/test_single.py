"""`heroctl secret put NAME --from-file FILE` and `heroctl setting put NAME VALUE`."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import build_path
from heroctl_core.client import typed_api
from heroctl_core.state import rules
from heroctl_core.state.audit import describe_action
from heroctl_core.state.commands import PutSecretValue
from tests.harness.in_memory.memory_node import ServedNode

WRITE_DB = {"resource": "secret", "name": "db", "actions": ["write"]}


def test_file_is_stored_byte_for_byte_and_metadata_is_kept(
    served: ServedNode, cli: Any, tmp_path: Path
) -> None:
    file = tmp_path / "tls.key"
    for value in (b"\x00\xff\r\n", b"two\nlines\n", b"hunter2"):
        served.node.secrets.put("tls", b"before", metadata={"owner": "shop"})
        file.write_bytes(value)
        done = cli("secret", "put", "tls", "--from-file", file)
        assert done.code == 0 and done.out.startswith("secret tls: revision "), done.err
        stored = served.node.secrets.get("tls")
        assert (stored.value, stored.metadata) == (value, {"owner": "shop"})
    assert cli("secret", "put", "new", "--from-file", "-", stdin=b"\xfe").code == 0
    assert served.node.secrets.get("new").value == b"\xfe"
    assert cli("secret", "put", "new", "--from-file", file, "--expect", "0").code == 14


@pytest.mark.parametrize("value", [b"pw\n", b"pw\r\n", b"pw\n\n", "p\u00e4 ss\n".encode()])
def test_one_line_with_a_line_break_is_refused_with_a_command_for_each_reading(
    served: ServedNode, cli: Any, tmp_path: Path, value: bytes
) -> None:
    file = tmp_path / "my password"
    file.write_bytes(value)
    address = f"unix:{served.socket}"
    done = cli("secret", "put", "--from-file", file, "--addr", address, "--", "-db")
    assert done.code == 2 and served.node.secrets.list() == []
    match = re.search(r"tr -d '\\r\\n' < '.*' \| heroctl (.*); to keep it: heroctl (.*)", done.err)
    assert match and all(address in command for command in match.groups()), done.err
    line = value.rstrip()
    for command, stored in zip(match.groups(), (line, value), strict=True):
        assert cli(*shlex.split(command), stdin=line).code == 0
        assert served.node.secrets.get("-db").value == stored


@pytest.mark.parametrize("cluster", ["upgraded", "older member", "older node"])
def test_token_that_may_only_write_never_removes_metadata(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch, cluster: str
) -> None:
    served.node.secrets.put("db", b"old", metadata={"jobs": "web"})
    if cluster == "older member":
        status = replace(served.node.replicator.status(), _schemas=(("old", 11),))
        monkeypatch.setattr(served.node.replicator, "status", lambda: status)
        monkeypatch.delitem(rules.RULES, PutSecretValue.kind)
    elif cluster == "older node":
        monkeypatch.setattr(typed_api, "build_path", build_path_without_secret_value)
    put = ("secret", "put", "db", "--from-file", "-")
    monkeypatch.setenv("HEROCTL_TOKEN", served.token(WRITE_DB))
    done = cli(*put, "--addr", served.address, stdin=b"new")
    if cluster == "older node":
        assert "cannot keep the metadata" in done.err
        served.node.acl.put_policy("test", [{**WRITE_DB, "actions": ["write", "list"]}])
        done = cli(*put, "--addr", served.address, stdin=b"new")
    stored = served.node.secrets.get("db")
    assert (done.code, stored.value, stored.metadata) == (0, b"new", {"jobs": "web"}), done.err
    newest = next(served.node.replicator.machine.audit.iter_newest_first())
    assert describe_action(*newest[5:7]) == ["put secret db"]


def build_path_without_secret_value(*parts: str) -> str:
    return build_path(*parts).replace("/secret-value/", "/unknown/")


def test_document_without_metadata_removes_it(served: ServedNode, cli: Any) -> None:
    served.node.secrets.put("db", b"old", metadata={"jobs": "web"})
    assert cli("secret", "put", "-f", "-", stdin=b"name: db\nvalue: new\n").code == 0
    assert served.node.secrets.get("db").metadata == {}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("db", "NAME and --from-file must be given together"),
        ("--from-file {file}", "NAME and --from-file must be given together"),
        ("db --from-file {file} -f {file}", "must be given together"),
        ("", "heroctl secret put -f FILE"),
        ("db --from-file {file}.gone", "no such file"),
        ("db --from-file /dev/null", "is empty"),
    ],
)
def test_invalid_arguments_are_rejected(
    served: ServedNode, cli: Any, tmp_path: Path, words: str, expected: str
) -> None:
    file = tmp_path / "f"
    file.write_text("value: x")
    done = cli("secret", "put", *words.format(file=file).split())
    assert done.code != 0 and expected in done.err, done.err
    assert served.node.secrets.list() == []


def test_value_is_parsed_as_json_or_stored_as_text(served: ServedNode, cli: Any) -> None:
    typed = {
        "-1": -1,
        "0.5": 0.5,
        "true": True,
        "null": None,
        '"true"': "true",
        '{"a": [1]}': {"a": [1]},
        '"on"': "on",
        "2 of 3": "2 of 3",
        "": "",
    }
    for text, value in typed.items():
        done = cli("setting", "put", "shop/limit", text, "-o", "json")
        assert done.code == 0, done.err
        found = served.node.settings.get("shop/limit").value
        assert (found, type(found)) == (value, type(value))
    assert cli("setting", "put", "shop/limit", "-5", "--expect", "0").code == 14


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["limit"], "heroctl setting put NAME VALUE, or: heroctl setting put -f FILE"),
        ([], "NAME and VALUE must be given together"),
        (["limit", "5", "-f", "-"], "must be given together"),
        (["limit", "-5", "--expct", "3"], "--expct 3: unexpected extra argument"),
        (["limit", "--expct", "3"], "no such option"),
        (["offset", "-2h"], "no such option"),  # Printing the help would look like success.
        (["limit", "{a: 1}"], """as text: '"{a: 1}"'"""),  # The shell removed its quotes.
        (["release", "3.10"], """write 3.1, or store it as text: '"3.10"'"""),
        (["limit", "9" * 30], "value of setting limit"),
    ],
)
def test_ambiguous_arguments_are_rejected_with_a_hint(
    served: ServedNode, cli: Any, words: list[str], expected: str
) -> None:
    done = cli("setting", "put", *words)
    assert done.code != 0 and expected in done.err, done.err
    assert served.node.settings.list() == []
