"""Tests that `apply` does little work for unchanged documents and still notices every change."""

from __future__ import annotations

import gc
from typing import Any

import pytest

from heroctl_cli.documents import plan
from heroctl_cli.documents.reading import ResourceDocument


@pytest.mark.usefixtures("served")
def test_unchanged_documents_are_neither_serialized_nor_scanned_for_garbage(
    cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "---\n".join(f"kind: job\nname: j{n}\nspec:\n  b: 1.5\n  a:\n  - 1\n" for n in range(20))
    assert cli("apply", "--prune", "s", "-f", "-", stdin=text).code == 0
    gc_states: list[bool] = []
    normalize = plan.normalize_document
    monkeypatch.setattr(plan, "is_same_json", lambda *_: pytest.fail("a document was serialized"))
    monkeypatch.setattr(
        plan, "normalize_document", lambda body: gc_states.append(gc.isenabled()) or normalize(body)
    )
    again = cli("apply", "--prune", "s", "-f", "-", stdin=text)
    assert (again.code, again.out) == (0, "unchanged: 20 jobs\n")
    assert gc_states == [False] * 40 and gc.isenabled()


@pytest.mark.parametrize(
    ("stored", "wanted"), [(1, 1.0), (1, True), (0, False), (0.0, -0.0), (1.0, True)]
)
def test_values_that_only_python_considers_equal_are_a_change(stored: Any, wanted: Any) -> None:
    def plan_action(old: Any, new: Any) -> str:
        document = ResourceDocument("f", "job", "j", {"kind": "job", "spec": {"a": [{"b": new}]}})
        current = {"kind": "job", "spec": {"a": [{"b": old}]}, "meta": {"revision": 1}}
        return plan.plan_step(document, current).action

    assert plan_action(stored, wanted) == plan_action(wanted, stored) == "change"
    assert plan_action(wanted, wanted) == "unchanged"
