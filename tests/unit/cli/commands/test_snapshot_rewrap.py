"""Tests for `snapshot rewrap --dest`."""

from __future__ import annotations

import json
import shutil
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import ChangeSegment, SegmentHeader, encode_segment
from tests.harness.in_memory.memory_node import KEY, ServedNode


@pytest.fixture
def near(
    cli: Callable[..., Any],
    served: ServedNode,
    tmp_path: Path,
    write: Callable[[str, str], Path],
    monkeypatch: pytest.MonkeyPatch,
) -> DirectoryStorage:
    """Create a destination with archives, and a configuration with a new and an old key."""
    folder = tmp_path / "near"
    folder.mkdir()
    storage = DirectoryStorage("near", folder)
    for number in range(2):
        served.node.jobs.put(f"job-{number}", {})
        path = tmp_path / f"snap-{number}"
        cli("snapshot", "save", path)
        found = outline(path)
        storage.put(build_archive_record(found).name, path, build_metadata(found))
    (folder / "README").write_text("not ours")
    for name in ("new.key", "old.key", "lost.key"):
        cli("key", "generate", tmp_path / name)
    # This is the served node's key.
    (tmp_path / "old.key").write_bytes(b64encode(bytes(range(32))))
    config = f"""
cluster: {{name: memory}}
backup:
  storage: {{type: local, name: near, path: {folder}}}
  encryption_key_file: [{tmp_path}/new.key, {tmp_path}/old.key]
"""
    monkeypatch.setenv("HEROCTL_CONFIG", str(write("server.yaml", config)))
    return storage


def test_all_archives_are_rewrapped_for_the_first_key(
    cli: Callable[..., Any], near: DirectoryStorage, tmp_path: Path
) -> None:
    before = {listed.name for listed in near.list()}
    done = cli("snapshot", "rewrap", "--dest", "near", "--progress", "json", "-o", "json")
    assert done.code == 0, done.err
    renamed = json.loads(done.out)["rewrapped"]["near"]
    assert len(renamed) == 2 and set(renamed) == before - {"README"}
    assert {listed.name for listed in near.list()} == {*renamed.values(), "README"}
    steps = [json.loads(line) for line in done.err.splitlines()]
    assert steps[-1]["done_bytes"] == steps[-1]["total_bytes"] > 0
    for name in renamed.values():
        assert cli("snapshot", "verify", tmp_path / "near" / name).code == 0
        result = cli("snapshot", "inspect", tmp_path / "near" / name)
        assert KEY.key_id not in result.out and "new.key" in result.out
    again = cli("snapshot", "rewrap", "--dest", "all")
    assert "near: 0 archives rewrapped" in again.out and again.err == ""


def test_json_progress_covers_downloads_and_rewrap(
    cli: Callable[..., Any], near: DirectoryStorage, tmp_path: Path
) -> None:
    names = [f"near/{listed.name}" for listed in near.list() if listed.name != "README"]
    for words in (["inspect", names[0]], ["verify", names[0]], ["diff", *names]):
        done = cli("snapshot", *words, "--progress", "json")
        assert done.code == 0, done.err
        last = json.loads(done.err.splitlines()[-1])
        assert last["what"] == "fetch from near" and last["done_bytes"] == last["total_bytes"] > 0
    copy = shutil.copy(tmp_path / names[0], tmp_path / "copy")
    done = cli("snapshot", "rewrap", copy, "--progress", "json")
    assert json.loads(done.err) == {"type": "progress", "what": f"rewrap {copy}"}


def test_archive_with_a_missing_key_does_not_stop_the_others(
    cli: Callable[..., Any], near: DirectoryStorage, tmp_path: Path
) -> None:
    lost = next(listed.name for listed in near.list() if listed.name != "README")
    path = tmp_path / "near" / lost
    keys = ("--key-file", tmp_path / "lost.key", "--key-file", tmp_path / "old.key")
    refused = cli("snapshot", "rewrap", path, *keys)
    assert refused.code == 2 and "--dest" in refused.err
    copy = shutil.copy(path, tmp_path / "copy")
    assert cli("snapshot", "rewrap", copy, *keys).code == 0
    found = outline(copy)
    near.delete(lost)
    near.put(build_archive_record(found).name, copy, build_metadata(found))
    done = cli("snapshot", "rewrap", "--dest", "near")
    assert done.code == 8 and "1 archive could not be rewrapped" in done.err
    assert f"needs key {found.key_ids[0]}" in done.err
    assert len(list(near.list())) == 3


def test_unknown_or_missing_destination_is_a_usage_error(
    cli: Callable[..., Any], near: DirectoryStorage
) -> None:
    done = cli("snapshot", "rewrap", "--dest", "far")
    assert done.code == 2 and "allowed: all" in done.err and "near" in done.err
    assert cli("snapshot", "rewrap").code == 2


def test_rewrap_warns_that_segments_keep_the_former_key(
    cli: Callable[..., Any], near: DirectoryStorage, tmp_path: Path
) -> None:
    header = outline(tmp_path / "snap-1").manifest.header
    head = SegmentHeader(header.cluster_id, header.lineage, 1, header.revision, header.revision + 1)
    data = encode_segment(ChangeSegment(head, 0, 0, {}, b"", {}, ()), None, [KEY], lambda _: None)
    changes = DirectoryStorage("near", tmp_path / "near", "changes/")
    changes.put_bytes(build_segment_name(head, "ab" * 32), data)
    done = cli("snapshot", "rewrap", "--dest", "near")
    assert done.code == 0, done.err
    assert f"near: the newest changes need the former key {KEY.key_id}" in done.err
