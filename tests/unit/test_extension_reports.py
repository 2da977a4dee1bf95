"""What a developer sees of an extension call: its result, and the line of its exception."""

from __future__ import annotations

import inspect
import json
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane, Invalid, Reply, TypedExtension

pytestmark = pytest.mark.process


def apply(rows: Any, command: str, _: object) -> Any:
    if command == "missing row":
        return rows["nothing"]
    if command == "library":
        return json.loads("{")
    return {"a": "no integer"} if command == "wrong row" else Reply({}, 5)


def test_call_shows_its_result_and_the_line_of_its_exception(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    extension = TypedExtension("t", apply, row_type=int)
    _, first_line = inspect.getsourcelines(apply)
    with ControlPlane.open(data_dir=tmp_path, extensions=[extension]) as cp:
        table = extension.bind(cp)
        assert repr(table.call("")) == "CallResult(revision=1, result=5)"
        for command, offset in (("missing row", 2), ("library", 4), ("wrong row", 0)):
            caplog.clear()
            with pytest.raises(Invalid):
                table.call(command)
            assert f"in {__file__}, line {first_line + offset}" in caplog.text
