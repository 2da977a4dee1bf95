"""Tests for `snapshot diff` between an archive and the live cluster."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.harness.in_memory.memory_node import ServedNode


def test_diff_against_live_lists_fields_and_hides_secrets(
    cli: Callable[..., Any], served: ServedNode, key_file: Path, tmp_path: Path
) -> None:
    node = served.node
    path = tmp_path / "a.tar.gz"
    node.jobs.put("web", {"image": "web:1", "replicas": 2})
    node.jobs.put("old", {})
    node.secrets.put("db", b"hunter2")
    cli("snapshot", "save", path)
    with_key = ("--key-file", key_file)
    same = cli("snapshot", "diff", path, "live", *with_key)
    assert (same.code, same.out) == (0, "no differences\n"), same.err
    node.jobs.put("web", {"image": "web:2", "replicas": 2})
    node.jobs.delete("old")
    node.secrets.put("db", b"hunter3")
    done = cli("snapshot", "diff", path, "live", *with_key)
    assert done.code == 0, done.err
    assert done.out.splitlines() == [
        "removed job old",
        "changed job web",
        '        spec.image "web:1" -> "web:2"',
        "changed secret db",
        "        value (hidden)",
        "job: 1 removed, 1 changed",
        "secret: 1 changed",
    ]
    result = json.loads(cli("snapshot", "diff", "live", path, *with_key, "-o", "json").out)
    assert result["counts"]["job"] == {"added": 1, "removed": 0, "changed": 1}
    assert result["changes"][1]["fields"] == {"spec.image": ["web:2", "web:1"]}
    assert cli("snapshot", "diff", path, "live").code == 8


def test_newline_in_field_name_cannot_forge_an_output_line(
    cli: Callable[..., Any], served: ServedNode, key_file: Path, tmp_path: Path, write: Any
) -> None:
    served.node.jobs.put("web", {"x\ndelete  job db": 1})
    cli("snapshot", "save", tmp_path / "b.tar.gz")
    served.node.jobs.put("web", {"x\ndelete  job db": 2})
    file = write("web.yaml", "{kind: job, name: web, spec: {image: web}}")
    shown = [
        cli("snapshot", "diff", tmp_path / "b.tar.gz", "live", "--key-file", key_file),
        cli("apply", "-f", file, "--dry-run"),
    ]
    for done in shown:
        assert done.code == 0 and r"spec.x\ndelete  job db" in done.out + done.err, done.err
