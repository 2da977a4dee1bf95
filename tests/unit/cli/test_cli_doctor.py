"""`backup doctor` and `key confirm` against a served node, and without one."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.catalogue.backups import KEY_PREFIX
from tests.harness.memory_node import KEY, ServedNode


def test_a_node_examines_its_own_configuration(cli: Callable[..., Any], served: ServedNode) -> None:
    """A line for each finding with what to do; exit code 1 because something fails: no key."""
    done = cli("backup", "doctor")
    assert done.code == 1 and "fail  key" in done.out and "-> heroctl key generate" in done.out
    items = json.loads(cli("backup", "doctor", "-o", "json").out)
    assert {item["level"] for item in items} <= {"ok", "warn", "fail"}


def test_without_a_node_server_yaml_is_examined(
    cli: Callable[..., Any], write: Callable[[str, str], Path], tmp_path: Path
) -> None:
    """With --config also while a node runs."""
    (tmp_path / "near").mkdir()
    cli("key", "generate", tmp_path / "key")
    text = f"""
node: {{data_dir: {tmp_path}}}
backup:
  encryption_key_file: {tmp_path}/key
  storage: {{type: local, name: near, path: {tmp_path}/near}}
"""
    done = cli("backup", "doctor", "--config", write("server.yaml", text))
    assert done.code == 0, done.out
    assert "near" in done.out and "delete works" in done.out
    assert not list((tmp_path / "near").glob("heroctl-*"))


def test_a_copy_of_the_key_is_shown_once(
    cli: Callable[..., Any], served: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From a file or as somebody reads it from paper; only its id travels. Another key, or the
    node's own file, proves nothing."""
    text = b64encode(bytes(range(32)))
    assert cli("key", "id", "-", stdin=text).out.strip() == KEY.key_id
    other = tmp_path / "other.key"
    cli("key", "generate", other)
    refused = cli("key", "confirm", other)
    assert refused.code == 8 and KEY.key_id in refused.err
    assert not served.node.backups.records(KEY_PREFIX)
    missing = cli("key", "confirm", tmp_path / "missing")  # a new key would be no copy
    assert missing.code == 8 and "generate" not in missing.err
    own = tmp_path / "backup.key"
    own.write_bytes(text)
    own.chmod(0o600)
    monkeypatch.setenv("HEROCTL_KEY_FILE", str(own))
    assert "own key file" in cli("key", "confirm", own).err
    assert cli("key", "confirm", stdin=text).code == 0
    assert list(served.node.backups.records(KEY_PREFIX)) == [KEY_PREFIX + KEY.key_id]
