"""`heroctl setting delete --prefix` and `heroctl secret delete --prefix`."""

from __future__ import annotations

import json
from typing import Any

import pytest

from heroctl_cli.terminal import output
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
