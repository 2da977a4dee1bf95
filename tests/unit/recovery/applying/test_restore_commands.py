"""Tests for `heroctl snapshot restore` and `undo-restore` on a stopped node."""

from __future__ import annotations

import io
import json
import re
import shutil
from base64 import b64encode
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.main import run
from heroctl_core.backup.runs.save import unwrap_keyring, write_view
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.commands import AppendMetrics
from heroctl_core.state.machine import StateMachine
from tests.harness.backups.restores import files_of
from tests.harness.backups.stopped_nodes import (
    KEY,
    T0,
    StoppedNode,
    has_token,
    life_after_the_snapshot,
)
from tests.harness.samples.prepared_backups import (
    DEFECTS_BY_CHECK,
    build_small_state,
    write_prepared_backup,
)

YES = ("--yes", "--confirm-cluster", "prod")


@dataclass(frozen=True)
class Done:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        assert self.code == 0, self.err
        return json.loads(self.out)


Heroctl = Callable[..., Done]


@pytest.fixture
def node(tmp_path: Path) -> StoppedNode:
    """Return a single-voter node, which has no peers to probe."""
    return StoppedNode(tmp_path / "data", voters=1).begin().fill()


@pytest.fixture
def heroctl(
    node: StoppedNode,
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Heroctl:
    """Return a function that runs `heroctl snapshot ARGS...` without a terminal."""
    key_file = tmp_path / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(node.path))
    monkeypatch.setenv("HEROCTL_KEY_FILE", str(key_file))
    monkeypatch.setattr("sys.stdin", io.StringIO())

    def call(*words: object) -> Done:
        capfd.readouterr()
        code = run(["snapshot", *map(str, words)])
        captured = capfd.readouterr()
        return Done(code, captured.out, captured.err)

    return call


def test_undo_supports_dry_run_and_revoke_tokens(
    node: StoppedNode, archive: Path, heroctl: Heroctl
) -> None:
    life_after_the_snapshot(node)
    assert heroctl("restore", archive, *YES).code == 0
    before = files_of(node.path)
    shown = heroctl("undo-restore", "--dry-run")
    assert shown.code == 0, shown.err
    assert "jobs: 1 lost because not in the previous state (db)" in shown.out
    assert "dry run: nothing was changed" in shown.err
    plan = heroctl("undo-restore", "--dry-run", "--revoke-tokens", "-o", "json").json
    assert (plan["undo"], plan["generation"], plan["revived_tokens"]) == (True, 3, 0)
    assert files_of(node.path) == before
    assert heroctl("undo-restore", "--revoke-tokens", *YES).code == 0
    view = node.view()
    assert view.get("jobs", "new") is not None
    assert not has_token(view, "ci")


def test_start_step_names_the_configuration_file_of_the_data_directory(
    node: StoppedNode,
    archive: Path,
    heroctl: Heroctl,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("heroctl_cli.commands.snapshot_restore.has_systemd_unit", lambda: False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HEROCTL_CONFIG", "server.yaml")
    config = tmp_path / "server.yaml"
    for data_dir, shown in ((tmp_path / "other", "FILE"), (node.path, config)):
        config.write_text(f"cluster: {{name: prod}}\nnode: {{name: node-1, data_dir: {data_dir}}}")
        config.chmod(0o600)
        for command in (("restore", archive), ("undo-restore",)):
            done = heroctl(*command, *YES)
            assert f"first: heroctl server --config {shown}\n" in done.out, done.err


def test_dry_run_warns_about_inconsistent_rows(heroctl: Heroctl, tmp_path: Path) -> None:
    archive = write_prepared_backup(
        tmp_path, build_small_state(), DEFECTS_BY_CHECK["ingress"].change
    )
    shown = heroctl("restore", archive, "--dry-run", "--data-dir", tmp_path / "new")
    assert shown.code == 0, shown.err
    assert "warning: ingress shop: its job web does not exist" in shown.err


def test_saved_report_is_named_or_its_failure_warned(
    node: StoppedNode, archive: Path, heroctl: Heroctl
) -> None:
    for words, title in ((("restore", archive), "restore"), (("undo-restore",), "undone restore")):
        done = heroctl(*words, *YES, "--verbose")
        found = re.search(r"^report on node node-1: (\S+\.json) ", done.err, re.MULTILINE)
        assert found is not None, done.err
        assert json.loads(Path(found[1]).read_text())["title"] == f"{title} of prod"
        assert Path(found[1]).with_suffix(".html").exists()
    shutil.rmtree(node.path / "reports")
    (node.path / "reports").touch()
    done = heroctl("restore", archive, *YES)
    assert (done.code, "warning: the node did not save a report: " in done.err) == (0, True)


def test_invalid_report_path_fails_before_the_restore(
    node: StoppedNode, archive: Path, heroctl: Heroctl, tmp_path: Path
) -> None:
    """Failing afterwards would make a script repeat the restore."""
    before = files_of(node.path)
    done = heroctl("restore", archive, *YES, "--report", tmp_path / "none" / "report.txt")
    assert (done.code, "/none does not exist" in done.err) == (2, True), done.err
    assert files_of(node.path) == before


@pytest.fixture
def grown(node: StoppedNode, tmp_path: Path) -> Path:
    """Write an archive that also has metric samples and extension rows."""
    view = node.view()
    machine = StateMachine()
    sample = AppendMetrics([["cpu", {}, [[T0, 1.0]]]])
    source = StoppedNode(tmp_path / "source", voters=1).begin()
    source.write(sample)
    rows = [*view.rows(), *(("metrics", *row) for row in source.view().items("metrics"))]
    machine.load([*rows, ("ext-notes", "a", b"note")], revision=9, epoch=1, time_ms=T0)
    path = tmp_path / "grown.tar.gz"
    head = ManifestHeader(*("prod", node.cluster_id, ((1, "0" * 16),), 1, 9, 1, 1, T0, T0, "node"))
    write_view(path, machine.view(), head, [KEY], unwrap_keyring(view, [KEY]), tmp_path, b"")
    return path


def test_without_excludes_a_section_and_reports_it(
    node: StoppedNode, grown: Path, heroctl: Heroctl
) -> None:
    assert "ext-notes (1 row), metrics (1 row)" in heroctl("restore", grown, "--dry-run").out
    both = ("--without", "metrics", "--without", "ext-notes")
    shown = heroctl("restore", grown, "--dry-run", *both)
    assert "excluded: ext-notes (1 row), metrics (1 row)" in shown.out, shown.err
    assert heroctl("restore", grown, "--dry-run", "-o", "json").json["without"] == {}
    report = heroctl("restore", grown, *YES, "--without", "metrics", "-o", "json").json
    assert report["without"] == {"metrics": 1}
    assert report["evidence"]["facts"]["left out"] == "metrics (1 row)"
    assert report["evidence"]["counts"]["ext-notes"] == 1
    assert "metrics" not in report["counts"]
    assert report["receipt"]["without"] == ["metrics"]
    view = node.view()
    assert (view.count("metrics"), view.count("ext-notes"), view.count("jobs")) == (0, 1, 2)


@pytest.mark.parametrize(
    ("section", "code", "words"),
    [
        ("jobs", 2, "jobs cannot be left out"),
        ("ext-", 2, "ext- cannot be left out"),
        ("ext-note", 9, "there is no ext-note in the archive"),
    ],
)
def test_only_optional_existing_sections_can_be_excluded(
    node: StoppedNode, grown: Path, heroctl: Heroctl, section: str, code: int, words: str
) -> None:
    before = files_of(node.path)
    refused = heroctl("restore", grown, *YES, "--without", section)
    assert refused.code == code and words in refused.err, refused.err
    assert files_of(node.path) == before
