"""`heroctl import` reads the variables of a Compose file as Compose itself does."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from heroctl_cli.main import run
from tests.harness.machines.compose import resolve_project
from tests.harness.samples import compose_project

pytestmark = pytest.mark.system


def test_file_and_its_resolved_form_become_the_same_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = compose_project.write(tmp_path)
    resolved = tmp_path / "resolved.json"
    resolved.write_text(json.dumps(resolve_project(tmp_path, **compose_project.ENVIRONMENT)))
    for name, value in compose_project.ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    for file in (resolved, original):
        imported = file.with_suffix(".imported")
        assert run(["import", str(file), "--to", str(imported)]) == 0
        assert compose_project.read_spec(imported) == compose_project.SPEC
