"""The runbook for a deleted row works as printed, and prints what the page shows."""

from __future__ import annotations

import re
import shlex
import textwrap
from pathlib import Path

from heroctl_core import ControlPlane, generate_key_file
from tests.harness.cli.subprocesses import heroctl
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.samples.extension_rows import TENANTS

PAGE = (ROOT / "docs/how-to/runbooks.md").read_text("utf-8")
SECTION = PAGE.partition("### A deleted row of an extension\n")[2].partition("\n## ")[0]
BLOCKS = [textwrap.dedent(block) for block in re.findall(r"(?s)```console\n(.*?)```", SECTION)]
TIME_OR_REVISION = re.compile(r"\b\d[\d:TZ-]*\b")


def normalize_lines(text: str) -> list[str]:
    return [" ".join(TIME_OR_REVISION.sub("N", line).split()) for line in text.splitlines()]


def find_deletion_revision(audit_table: str) -> str:
    [line] = [line for line in audit_table.splitlines() if "delete ext-tenants acme" in line]
    return line.split()[1]


def test_deleted_row_is_restored_as_printed(tmp_path: Path) -> None:
    generate_key_file(tmp_path / "key")
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    with ControlPlane.open(
        data_dir=tmp_path / "state",
        key_file=tmp_path / "key",
        socket=True,
        backup={"storage": str(bucket), "continuous": {"every_s": 10}},
        extensions=[TENANTS],
    ) as node:
        wait(lambda: [*bucket.rglob("*.tar.gz")])
        tenants = TENANTS.bind(node)
        node.secrets.put("acme/api-key", "k")
        tenants.call({"acme": {"plan": "pro"}})
        tenants.call({"other": {"plan": "free"}})
        tenants.call({"acme": None})
        node.secrets.delete("acme/api-key")
        tenants.call({"other": {"plan": "pro"}})

        revisions: dict[str, str] = {}  # The reader replaces the page's revision with their own.
        for block in BLOCKS:
            command, _, shown = block.partition("\n")
            words = shlex.split(command.removeprefix("$ sudo heroctl "))
            words = [revisions.get(word, word) for word in words]
            done = heroctl(*words, HEROCTL_DATA_DIR=str(tmp_path / "state"))
            assert done.returncode == 0, done.stderr
            printed = normalize_lines(done.stderr + done.stdout)
            assert [line for line in normalize_lines(shown) if line not in ("...", *printed)] == []
            if not revisions:
                revisions[find_deletion_revision(shown)] = find_deletion_revision(done.stdout)

        assert tenants.to_dict() == {"acme": {"plan": "pro"}, "other": {"plan": "pro"}}
        assert node.secrets.get("acme/api-key").value == b"k"
