"""Which key a restored node opens its secrets with, and what it says when it has none."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path

import pytest
from stopped_nodes import KEY, OTHER_KEY, StoppedNode, job, opened_secret

from heroctl_cli.cluster.local import LocalMachine
from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.config.model import Backup, Config, Node, Raft, Secrets
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.errors import NoKey, WrongKey
from heroctl_core.node import offline
from heroctl_core.node.offline import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.archive import open_archive


def key_file(path: Path, key: BackupKey) -> Path:
    """A key file that holds the key of these tests."""
    letter = b"k" if key == KEY else b"o"
    path.write_bytes(b64encode(letter * 32) + b"\n")
    path.chmod(0o600)
    return path


def restored(archive: Path, local: LocalSettings) -> None:
    with offline.open_restore(archive, local, RestoreOptions(), probe=lambda _: []) as opened:
        opened.execute()


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    """Of a cluster with a secret."""
    return StoppedNode(tmp_path / "source").begin().fill().save(tmp_path / "snap.tar.gz")


def test_an_embedded_node_makes_no_key_beside_sealed_secrets(tmp_path: Path, archive: Path) -> None:
    """Restored with a backup key and opened without: the error names the key that is needed and
    where to give it, nothing is written, and with the key it opens."""
    path = tmp_path / "node"
    restored(archive, LocalSettings(path, [KEY], cluster_name="heroctl"))
    for _ in range(2):
        with pytest.raises(NoKey, match=f"need key {KEY.key_id}, and no key was given") as caught:
            ControlPlane.open(data_dir=path)
        for place in ("key_file=", "backup.encryption_key_file", f"{path}/cluster.key"):
            assert place in str(caught.value.hint)
        assert not (path / "cluster.key").exists()
    wrong = key_file(tmp_path / "other.key", OTHER_KEY)
    with pytest.raises(WrongKey, match=KEY.key_id):
        ControlPlane.open(data_dir=path, key_file=wrong)
    right = key_file(tmp_path / "right.key", KEY)
    with ControlPlane.open(data_dir=path, key_file=right) as plane:
        assert plane.secrets.get("db-password").value == b"hunter2"
    key_file(path / "cluster.key", KEY)
    with ControlPlane.open(data_dir=path) as plane:
        assert plane.secrets.get("db-password").value == b"hunter2"


def test_a_save_from_a_folder_asks_for_the_key_of_the_cluster(tmp_path: Path) -> None:
    """And not for a new one, which would not open the secrets that are there."""
    StoppedNode(tmp_path / "source").begin().fill()
    with pytest.raises(NoKey) as caught:
        offline.save(LocalSettings(tmp_path / "source"), tmp_path / "snap.tar.gz")
    assert caught.value.hint == "pass the cluster's key file: --key-file FILE"


def test_without_secrets_a_new_key_does_no_harm(tmp_path: Path) -> None:
    """A generation that never had a secret is sealed under nothing: the node makes its key."""
    node = StoppedNode(tmp_path / "source", voters=1).begin()
    node.write(job("web", 1))
    path = tmp_path / "node"
    restored(node.save(tmp_path / "snap"), LocalSettings(path, [KEY], cluster_name="heroctl"))
    with ControlPlane.open(data_dir=path) as plane:
        plane.secrets.put("later", b"x")
    assert (path / "cluster.key").exists()


def test_an_embedded_node_that_made_its_own_key_takes_a_backup_key_later(tmp_path: Path) -> None:
    """As its error asks for when it is to be saved: secrets of before still open, and the archive
    needs the new key only."""
    path, saved = tmp_path / "node", tmp_path / "snap.tar.gz"
    with ControlPlane.open(data_dir=path) as plane:
        plane.secrets.put("db-password", b"hunter2")
        with pytest.raises(NoKey, match="without a backup key") as caught:
            plane.snapshot.save(saved)
        assert "open(key_file=FILE)" in str(caught.value.hint)
    with ControlPlane.open(data_dir=path, key_file=key_file(tmp_path / "new.key", KEY)) as plane:
        assert plane.secrets.get("db-password").value == b"hunter2"
        plane.snapshot.save(saved)
    restored(saved, LocalSettings(tmp_path / "new", [KEY], cluster_name="heroctl"))
    assert opened_secret(StoppedNode(tmp_path / "new").view(), KEY) == b"hunter2"


def test_a_key_left_over_does_not_wrap_what_the_server_opens(tmp_path: Path, archive: Path) -> None:
    """Where the configuration has a backup key the node opens with that one; a cluster.key of an
    earlier life of the folder must not be the one that the restore wraps with."""
    path = tmp_path / "node"
    path.mkdir(mode=0o700)
    generate_key_file(path / "cluster.key")
    own = key_file(tmp_path / "backup.key", KEY)
    config = Config(node=Node(data_dir=path), backup=Backup(encryption_key_file=(own,)))
    restored(archive, LocalMachine(path, (own,), config).describe_stopped_node())
    assert opened_secret(StoppedNode(path).view(), KEY) == b"hunter2"


def test_an_archive_of_an_earlier_key_is_restored_for_the_key_of_today(
    tmp_path: Path, archive: Path
) -> None:
    """`--key-file` opens the archive; the server starts with the key that its configuration names,
    which also opens the state before, for the safety copy."""
    path = tmp_path / "node"
    old, new = key_file(tmp_path / "old.key", KEY), key_file(tmp_path / "new.key", OTHER_KEY)
    config = Config(node=Node(data_dir=path), backup=Backup(encryption_key_file=(new,)))
    for _ in range(2):
        restored(archive, LocalMachine(path, (old,), config).describe_stopped_node())
        assert opened_secret(StoppedNode(path).view(), OTHER_KEY) == b"hunter2"
    assert len([*(path / "backups").glob("before-restore-*")]) == 1


def test_a_server_with_recipients_only_cannot_read_its_backups(tmp_path: Path) -> None:
    """It saves and verifies them; the key that is elsewhere restores them, secrets included.
    What opens the secrets is in the archive."""
    sealing = key_file(tmp_path / "secrets.key", OTHER_KEY)
    config = Config(
        node=Node(data_dir=tmp_path / "node"),
        raft=Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}"),
        secrets=Secrets(key_file=sealing),
        backup=Backup(encryption_recipients=(str(KEY.recipient),)),
    )
    saved = tmp_path / "snap.tar.gz"
    with ControlPlane.open(config, bootstrap=True) as plane:
        plane.secrets.put("db-password", b"hunter2")
        plane.snapshot.save(saved)
    with pytest.raises(WrongKey, match=KEY.key_id):
        open_archive(saved, [OTHER_KEY])
    restored(saved, LocalSettings(tmp_path / "new", [KEY], cluster_name="heroctl"))
    assert opened_secret(StoppedNode(tmp_path / "new").view(), KEY) == b"hunter2"
