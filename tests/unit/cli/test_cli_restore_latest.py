"""Tests for selecting archives by `--latest` and by their listed names."""

from __future__ import annotations

import tempfile
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.snapshot.archive import outline
from tests.harness.paths import VECTORS


def test_latest_skips_an_archive_with_a_forged_seal(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The forgery is deleted before the next download, because many would fill the disk."""
    key = tmp_path / "backup.key"
    config = tmp_path / "server.yaml"
    key.write_bytes(b64encode(sha256(b"the public key of the test vectors").digest()))
    entries = []
    for place, vector in (("near", "seal-of-another-key.Damaged"), ("far", "good-encrypted")):
        (folder := tmp_path / place).mkdir()
        found = outline(path := VECTORS / f"{vector}.tar.gz")
        DirectoryStorage(place, folder).put(
            build_archive_record(found).name, path, build_metadata(found)
        )
        entries.append(f"{{type: local, name: {place}, path: {folder}}}")
    config.write_text(
        f"cluster: {{name: vectors}}\n"
        f"backup: {{encryption_key_file: {key}, storage: [{', '.join(entries)}]}}\n"
    )
    for file in (key, config):
        file.chmod(0o600)
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    (spool := tmp_path / "spool").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(spool))
    beside: list[int] = []
    get = DirectoryStorage.get

    def fetch(storage: DirectoryStorage, *args: Any) -> None:
        beside.append(len(list(spool.iterdir())) - 1)
        get(storage, *args)

    monkeypatch.setattr(DirectoryStorage, "get", fetch)
    done = cli("snapshot", "restore", "--latest", "--dry-run")
    assert beside == [0, 0]
    assert "SEAL does not match SHA256SUMS: trying the next copy" in done.err
    assert "the newest snapshot is far/" in done.err


def test_local_archive_is_addressed_by_destination_and_name(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = outline(path := VECTORS / "good-encrypted.tar.gz")
    (folder := tmp_path / "data" / "backups").mkdir(parents=True)
    name = build_archive_record(found).name
    DirectoryStorage("local@n1", folder).put(name, path, build_metadata(found))
    (config := tmp_path / "server.yaml").write_text(
        f"node: {{name: n1, data_dir: {tmp_path / 'data'}}}\n"
    )
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    assert found.sha256 in cli("snapshot", "inspect", f"local@n1/{name}").out
    refused = cli("snapshot", "verify", f"local@n1/{name}")
    assert refused.code == 8 and refused.err.startswith(f"error: local@n1/{name}"), refused.err
    piped = cli("snapshot", "verify", "-", stdin=path.read_bytes())
    assert piped.code == 8 and piped.err.startswith("error: stdin"), piped.err
    alone = cli("snapshot", "inspect", name)
    assert alone.code == 2 and "DESTINATION/NAME" in alone.err
