"""`heroctl setting delete --prefix` and `heroctl secret delete --prefix`."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest

from heroctl_cli.terminal import output
from heroctl_core import limits
from tests.harness.in_memory.memory_node import ServedNode


@pytest.mark.parametrize("kind", ["setting", "secret"])
def test_deletion_needs_a_confirmation_and_reports_the_count(
    served: ServedNode, cli: Any, kind: str
) -> None:
    service = getattr(served.node, f"{kind}s")
    for name in ("a&b/1", "a&b/2", "a"):
        service.put(name, "value")
    delete = (kind, "delete", "--prefix", "a&b/")
    assert "pass --yes" in cli(*delete).err
    for words in (("a", "--prefix", "a"), ("--prefix", "a", "--expect", 1), ("--prefix", ""), ()):
        assert cli(kind, "delete", *words, "--yes").code != 0
    assert json.loads(cli(*delete, "--yes", "-o", "json").out)["count"] == 2
    assert [row.name for row in service.list()] == ["a"]
    again = cli(*delete)
    assert (again.code, again.out) == (0, f"deleted 0 {kind}s under a&b/\n")


def test_row_that_appears_during_the_question_is_not_deleted(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = served.node.settings
    settings.put("app/old", 1)

    def replace_row(question: str, *, yes: bool) -> None:
        assert (question, yes) == ("delete 1 setting under app/?", False)
        settings.delete_prefix("app/old")
        settings.put("app/new", 1)

    monkeypatch.setattr(output, "confirm", replace_row)
    done = cli("setting", "delete", "--prefix", "app/")
    assert done.code != 0 and "none was deleted" in done.err
    assert [row.name for row in settings.list()] == ["app/new"]
    assert cli("setting", "delete", "--prefix", "app/").out == "deleted 1 setting under app/\n"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("app/*", "--yes"), "not a wildcard"),
        (("a*/",), "not a wildcard"),
        (("app/", "--prefix", "web/", "--yes"), "is repeated"),
        (("--yes",), "has no value"),
    ],
)
def test_mistaken_prefix_is_not_reported_as_a_success(
    served: ServedNode, cli: Any, words: tuple[str, ...], message: str
) -> None:
    for name in ("app/a", "web/*.example"):
        served.node.settings.put(name, 1)
    done = cli("setting", "delete", "--prefix", *words)
    assert done.code == 2 and message in done.err
    assert len(served.node.settings.list()) == 2
    assert served.node.settings.delete_prefix("web/*").count == 1


def test_suggested_deletion_selects_the_same_cluster(
    served: ServedNode, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PREFIX_ROWS", 1)
    monkeypatch.setenv("HEROCTL_TOKEN", served.token())
    for name in ("app/a", "app/b"):
        served.node.settings.put(name, 1)
    delete = ["setting", "delete", "--addr", served.address, "--prefix"]
    hint = cli(*delete, "app/").err.partition("start with: heroctl")[2]
    assert shlex.split(hint) == [*delete, "app/a"]
