"""A restore keeps the revocations of tokens, and returns the tokens that nobody revoked."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_cli.backups.restores import print_report
from heroctl_cli.console.previews import summarize_plan
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.base.codec import unpack
from heroctl_core.config.model import Backup, Cluster, Config, Node, Storage
from heroctl_core.errors import UsageError
from heroctl_core.node.offline.restore import open_restore, open_undo
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.source.stored_ends import find_stored_ends
from heroctl_core.snapshot.archive import outline
from heroctl_core.state.acl_commands import Bootstrap, DeleteToken, PutToken
from heroctl_core.state.permissions import TOKEN_PREFIX
from tests.harness.backups.restores import LATER, PLAIN, build_plan, probe_no_peers, restore
from tests.harness.backups.stopped_nodes import (
    CLUSTER,
    KEY,
    T0,
    StoppedNode,
    copy_node,
    job,
    token,
)

REVIVE = RestoreOptions(revive_tokens=True)


def replace_secret(name: str) -> PutToken:
    return replace(token(name), secret_hash=b"n" * 32)


def read_secrets(node: StoppedNode) -> dict[str, str]:
    """Return the letter of which each token's hash consists, or "" if it has no secret."""
    tokens = (unpack(row) for _, row in node.view().items("acl", TOKEN_PREFIX))
    return {each["name"]: each["secret_hash"][:1].decode().strip("\0") for each in tokens}


def undo(node: StoppedNode) -> None:
    with open_undo(node.local(), PLAIN, probe=probe_no_peers, clock=LATER) as opened:
        opened.execute()


@pytest.fixture
def far(tmp_path: Path) -> Storage:
    (tmp_path / "far").mkdir()
    return Storage("local", "far", path=tmp_path / "far")


def upload(archive: Path, far: Storage) -> Path:
    name = build_archive_record(outline(archive)).name
    open_storage(far).put(name, archive, build_metadata(outline(archive)))
    return archive


def with_backups(node: StoppedNode, *storages: Storage) -> LocalSettings:
    backup = Backup(storage=storages)
    config = Config(cluster=Cluster(CLUSTER), node=Node(data_dir=node.path), backup=backup)
    return replace(node.local(), find_ends=lambda: find_stored_ends(config, [KEY]))


def test_revoked_tokens_stay_revoked_and_are_named(
    node: StoppedNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node.write(token("again"), token("short"), token("shop"))
    archive = node.save(tmp_path / "snap.tar.gz")
    node.write(DeleteToken("old"), replace_secret("ci"), token("short", T0 + 1000))
    node.write(DeleteToken("again"), replace_secret("again"))
    report = restore(archive, node.local()).to_json()
    assert read_secrets(node) == {"again": "", "ci": "", "shop": "h"}
    revoked = {"again": "replaced", "ci": "replaced", "old": "deleted", "short": "expired"}
    assert (report["revoked"], report["revived"]) == (revoked, [])
    print_report(report)
    for text in (capsys.readouterr().out, str(summarize_plan(report, ()).revived_tokens)):
        assert "--revive-tokens" in text and "old (deleted)" in text


def test_repeated_restore_has_the_same_result(node: StoppedNode, archive: Path) -> None:
    node.write(DeleteToken("old"), replace_secret("ci"))
    for _ in range(2):
        assert restore(archive, node.local()).plan.revoked == {"ci": "replaced", "old": "deleted"}
        assert read_secrets(node) == {"ci": ""}


def test_revive_tokens_is_not_taken_for_the_end_of_an_interrupted_restore(
    node: StoppedNode, archive: Path
) -> None:
    def kill(step: str) -> None:
        if step == "receipt":
            raise KeyboardInterrupt

    node.write(DeleteToken("old"))
    opening = open_restore(archive, node.local(), PLAIN, probe=probe_no_peers, clock=LATER)
    with opening as opened, pytest.raises(KeyboardInterrupt):
        opened.execute(kill)
    assert not restore(archive, node.local(), REVIVE).finished
    assert read_secrets(node) == {"ci": "h", "old": "h"}


def test_revive_tokens_excludes_revoke_tokens() -> None:
    with pytest.raises(UsageError, match="cannot be used together"):
        RestoreOptions(revive_tokens=True, revoke_tokens=True)


def test_undo_returns_what_nobody_revoked(node: StoppedNode, archive: Path) -> None:
    node.write(token("new"), replace_secret("ci"))
    restore(archive, node.local())
    assert read_secrets(node) == {"ci": "", "old": "h"}
    node.write(DeleteToken("old"))
    undo(node)
    assert read_secrets(node) == {"ci": "n", "new": "h"}


def test_revocation_outlasts_a_restore_to_before_the_token(
    node: StoppedNode, archive: Path, tmp_path: Path
) -> None:
    node.write(token("leaked"), token("shop"))
    later = node.save(tmp_path / "later.tar.gz")
    node.write(DeleteToken("leaked"))
    restore(archive, node.local())
    assert restore(later, node.local()).plan.revoked == {"leaked": "deleted"}
    assert read_secrets(node).keys() == {"ci", "old", "shop"}


def test_revoke_tokens_is_a_revocation_too(node: StoppedNode, archive: Path) -> None:
    restore(archive, node.local(), RestoreOptions(revoke_tokens=True))
    restore(archive, node.local())
    assert read_secrets(node) == {}


def test_rolled_back_disk_revokes_only_what_its_log_records(
    node: StoppedNode, tmp_path: Path
) -> None:
    copy_node(node.path, tmp_path / "image")
    node.write(token("new"), replace_secret("ci"))
    archive = node.save(tmp_path / "snap.tar.gz")
    image = replace(node, path=tmp_path / "image")
    image.write(DeleteToken("old"))
    assert build_plan(archive, image.local()).revoked == {"old": "deleted"}
    image.write(*(job("web", replicas) for replicas in range(5)))  # It overtakes the archive.
    restore(archive, image.local())
    assert read_secrets(image) == {"ci": "n", "new": "h"}


@pytest.mark.parametrize(
    ("accessor", "command"),
    [("first", "heroctl acl token put operator --replace"), ("other", "heroctl acl bootstrap")],
)
def test_restore_prints_the_command_that_creates_an_administrator(
    node: StoppedNode, tmp_path: Path, accessor: str, command: str
) -> None:
    node.write(Bootstrap("first", b"a" * 32))
    archive = node.save(tmp_path / "snap.tar.gz")
    assert "administrator" not in str(build_plan(archive, node.local()).next_steps)
    node.write(Bootstrap(accessor, b"b" * 32, revoke=True))
    assert restore(archive, node.local()).plan.next_steps[-1].endswith(f"on a node: {command}")
    assert not any(read_secrets(node).values())


def test_empty_directory_takes_the_revocations_of_the_newest_backup(
    node: StoppedNode, archive: Path, far: Storage, tmp_path: Path
) -> None:
    node.write(DeleteToken("old"))
    upload(node.save(tmp_path / "later.tar.gz"), far)
    new = StoppedNode(tmp_path / "new")
    gone = Storage("local", "gone", path=tmp_path / "gone")
    unchecked = build_plan(archive, with_backups(new, gone))
    assert not unchecked.refusals and [each.name for each in unchecked.revived] == ["ci", "old"]
    assert restore(archive, with_backups(new, gone, far)).plan.revoked == {"old": "deleted"}
    restore(archive, new.local())  # The directory itself now knows of the deletion.
    assert read_secrets(new) == {"ci": "h"}


def test_damaged_newest_backup_does_not_block_the_restore(
    node: StoppedNode, archive: Path, far: Storage, tmp_path: Path
) -> None:
    node.write(DeleteToken("old"))
    upload(node.save(tmp_path / "later.tar.gz"), far)
    [stored] = (tmp_path / "far").glob("*.tar.gz")
    stored.chmod(0o600)
    stored.write_bytes(stored.read_bytes()[:-40] + bytes(40))
    plan = restore(archive, with_backups(StoppedNode(tmp_path / "new"), far)).plan
    assert [(each.name, each.reason) for each in plan.revived] == [
        ("ci", "unknown"),
        ("old", "unknown"),
    ]


def test_backups_show_what_was_revoked_before_the_audit_log_began(
    node: StoppedNode, archive: Path, far: Storage, tmp_path: Path
) -> None:
    node.write(token("leaked"), token("shop"))
    later = node.save(tmp_path / "later.tar.gz")
    node.write(DeleteToken("leaked"))
    upload(node.save(tmp_path / "last.tar.gz"), far)
    new = StoppedNode(tmp_path / "new", _number=100)
    restore(archive, with_backups(new, far))
    new.write(job("web", 2))
    restore(later, with_backups(new, far))
    assert read_secrets(new).keys() == {"ci", "old", "shop"}


def test_another_cluster_keeps_what_it_revoked_after_restoring_the_archive(
    node: StoppedNode, archive: Path, tmp_path: Path
) -> None:
    other = StoppedNode(tmp_path / "other").begin().fill()
    other.write(DeleteToken("ci"))  # This token only shares its name with the archive's.
    options = RestoreOptions(confirm_cluster=node.cluster_id)
    assert restore(archive, other.local(), options).plan.revoked == {}
    other.write(DeleteToken("old"))
    assert restore(archive, other.local(), options).plan.revoked == {"old": "deleted"}
