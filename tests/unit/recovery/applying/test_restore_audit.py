"""Tests for the audit log after a restore."""

from __future__ import annotations

import hashlib
from contextlib import closing
from pathlib import Path

from heroctl_core.client.local_socket import get_login_name
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.state.audit import Audit, describe_action
from tests.harness.backups.stopped_nodes import KEY, StoppedNode, life_after_the_snapshot


def audit_of(path: Path) -> Audit:
    """Return the audit log in a stopped node's directory."""
    with closing(DataDirectory.open_existing(path)) as folder:
        assert folder.header is not None
        generation = folder.generation_directory
        return read_stored_state(generation, folder.header, include_uncommitted=True).machine.audit


def restore_audit_log(archive: Path, path: Path) -> Audit:
    """Restore the archive into `path` and return the resulting audit log."""
    local = LocalSettings(path, [KEY], node_name="node-1")
    with open_restore(archive, local, RestoreOptions(), probe=lambda _: []) as opened:
        opened.execute()
    return audit_of(path)


def head_in(archive: Path) -> bytes:
    """Return the audit log head stored in an archive."""
    with open_archive(archive, [KEY]) as opened:
        return opened.audit_head()


def test_existing_audit_log_continues_and_records_the_restore(tmp_path: Path) -> None:
    node = StoppedNode(tmp_path / "data").begin().fill()
    archive = node.save(tmp_path / "snap.tar.gz")
    life_after_the_snapshot(node)
    before = audit_of(node.path)
    after = restore_audit_log(archive, node.path)
    newest, *older = after.iter_newest_first()
    assert [list(record) for record in before.iter_newest_first()] == older
    sha256 = hashlib.sha256(archive.read_bytes()).hexdigest()
    assert describe_action(*newest[5:7]) == [f"restore archive {sha256} at revision 7"]
    assert newest[3:5] == [get_login_name()] * 2
    assert after.find_chain_error(before.head()) is after.find_chain_error(head_in(archive)) is None
    assert next(after.security.iter_newest_first()) == newest


def test_empty_directory_continues_from_the_archives_head(tmp_path: Path) -> None:
    node = StoppedNode(tmp_path / "data").begin().fill()
    archive = node.save(tmp_path / "snap.tar.gz")
    before = audit_of(node.path)
    after = restore_audit_log(archive, tmp_path / "new")
    [record] = after.iter_newest_first()
    assert record[0] == after.number == before.number + 1
    assert after.find_chain_error(head_in(archive)) is None
    changed = bytes([*head_in(archive)[:-1], head_in(archive)[-1] ^ 1])
    assert after.find_chain_error(changed) is not None


def test_audit_log_of_another_cluster_is_dropped(tmp_path: Path) -> None:
    archive = StoppedNode(tmp_path / "one").begin().fill().save(tmp_path / "snap.tar.gz")
    node = StoppedNode(tmp_path / "two").begin().fill()
    local = LocalSettings(node.path, [KEY])
    with open_archive(archive, [KEY]) as opened:
        options = RestoreOptions(confirm_cluster=opened.manifest.header.cluster_id)
    with open_restore(archive, local, options, probe=lambda _: []) as restore:
        restore.execute()
    assert len(list(audit_of(node.path).iter_newest_first())) == 1
