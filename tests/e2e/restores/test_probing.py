"""A restore beside an address that responds, but cannot be asked what it serves."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import heroctl_core
from heroctl_core.errors import RecoveryError, UsageError, WrongKey
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.network import probe
from tests.harness.sites.shared_config_nodes import SharedConfigNode


@pytest.fixture
def unrelated_address() -> Iterator[str]:
    """Run a server that closes every connection, and return its address."""
    with socketserver.TCPServer(("127.0.0.1", 0), socketserver.BaseRequestHandler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"127.0.0.1:{server.server_address[1]}"
        server.shutdown()


def make_site_with_peer(folder: Path, key_file: Path, address: str) -> SharedConfigNode:
    site = SharedConfigNode(folder, key_file)
    site.write(raft=site.blocks["raft"] | {"peers": {"n2": address}})
    return site


def test_restore_is_refused_until_the_address_is_declared_foreign(
    tmp_path: Path, unrelated_address: str, capfd: pytest.CaptureFixture[str]
) -> None:
    old = SharedConfigNode(tmp_path / "old")
    archive = tmp_path / "old.tar.gz"
    with old.open() as plane:
        plane.snapshot.save(archive)
    new = make_site_with_peer(tmp_path / "new", old.key_file, unrelated_address)
    restore = ("snapshot", "restore", archive, "--yes", "--confirm-cluster", "prod")
    assert new.run(*restore) == new.run(*restore, "--not-ours", "127.0.0.1:1") == 9
    assert f"--not-ours {unrelated_address}" in capfd.readouterr().err
    assert not new.data_dir.exists()
    assert new.run(*restore, "--not-ours", "no port") == 2
    for _ in range(2):  # The second restore leaves a state to return to.
        assert new.run(*restore, "--not-ours", unrelated_address) == 0
    undo = ("snapshot", "undo-restore", "--yes", "--confirm-cluster", "prod")
    assert (new.run(*undo), new.run(*undo, "--not-ours", unrelated_address)) == (9, 0)


def test_forced_bootstrap_of_a_running_node_is_refused_too(
    tmp_path: Path, unrelated_address: str
) -> None:
    old = SharedConfigNode(tmp_path / "old")
    archive = tmp_path / "old.tar.gz"
    with old.open() as plane:
        plane.snapshot.save(archive)
        cluster_id = plane.status().raft.cluster_id
    site = make_site_with_peer(tmp_path / "survivor", old.key_file, unrelated_address)
    with closing(DataDirectory.open(site.data_dir, node_name="n1", cluster_name="prod")) as data:
        members = {
            data.member_id: ("n1", site.blocks["raft"]["listen"]),
            "b" * 32: ("n2", unrelated_address),
        }
        data.bootstrap_cluster("prod", members)
    force = ("snapshot", "restore", archive, "--force-bootstrap", "--confirm-cluster", cluster_id)
    with heroctl_core.ControlPlane.open(site.file, wait_s=0):
        assert site.run(*force, "--dry-run") == 9
        assert site.run(*force, "--dry-run", "--not-ours", unrelated_address) == 0


def test_not_ours_overrides_an_unknown_key_but_never_a_quorum(tmp_path: Path) -> None:
    old = SharedConfigNode(tmp_path / "old")
    other = SharedConfigNode(tmp_path / "other")
    archive = tmp_path / "old.tar.gz"
    ours = old.blocks["raft"]["listen"]
    theirs = other.blocks["raft"]["listen"]
    with old.open() as plane:
        plane.snapshot.save(archive)
        new = make_site_with_peer(tmp_path / "beside-old", old.key_file, ours)
        with pytest.raises(RecoveryError, match="running with a quorum"):
            heroctl_core.restore(archive, new.file, confirm_cluster="prod", not_ours=[ours])
    with other.open():
        new = make_site_with_peer(tmp_path / "beside-other", old.key_file, theirs)
        with pytest.raises(WrongKey):
            heroctl_core.restore(archive, new.file, confirm_cluster="prod")
        with pytest.raises(UsageError, match="not_ours must be a list"):
            heroctl_core.restore(archive, new.file, confirm_cluster="prod", not_ours=theirs)
        report = heroctl_core.restore(archive, new.file, confirm_cluster="prod", not_ours=[theirs])
    assert report.plan.generation == 2


def test_silent_address_needs_not_ours_or_a_forced_bootstrap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stalled node accepts connections, and serves again as soon as it continues."""
    monkeypatch.setattr(probe, "_TIMEOUT_S", 0.1)
    old = SharedConfigNode(tmp_path / "old")
    archive = tmp_path / "old.tar.gz"
    with old.open() as plane:
        plane.snapshot.save(archive)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        new = make_site_with_peer(tmp_path / "new", old.key_file, address)
        with pytest.raises(RecoveryError, match=f"{address} .* silent"):
            heroctl_core.restore(archive, new.file, confirm_cluster="prod")
        assert not new.data_dir.exists()
        heroctl_core.restore(archive, new.file, confirm_cluster="prod", not_ours=[address])
        new = make_site_with_peer(tmp_path / "forced", old.key_file, address)
        plan = heroctl_core.restore(
            archive, new.file, confirm_cluster="prod", force_bootstrap=True
        ).plan
    assert any(f"{address} is assumed to be down" in warning for warning in plan.warnings)


def test_directory_that_takes_the_shared_configuration_asks_its_members(tmp_path: Path) -> None:
    """Like the node that `heroctl init` set up, this one has no peers in its server.yaml."""
    old = SharedConfigNode(tmp_path / "old")
    archive = tmp_path / "old.tar.gz"
    new = SharedConfigNode(tmp_path / "new", old.key_file)
    unshared = SharedConfigNode(tmp_path / "copy", old.key_file)
    unshared.write(cluster={"name": "prod"})
    restore = ("snapshot", "restore", archive, "--yes", "--confirm-cluster", "prod")
    with old.open() as plane:
        plane.shared_config.share({})
        plane.snapshot.save(archive)
        with pytest.raises(RecoveryError, match="running with a quorum"):
            heroctl_core.restore(archive, new.file, confirm_cluster="prod")
        assert new.run(*restore) == 9
        # These copies never use the cluster's destinations, so they may run beside it.
        assert new.run(*restore, "--rehearsal") == unshared.run(*restore) == 0
        bare = SharedConfigNode(tmp_path / "bare", old.key_file)
        assert bare.run(*restore, "--without", "ext-heroctl-cluster") == 0
        assert not (bare.data_dir / "shared.json").exists()
        assert SharedConfigNode(tmp_path / "key").run(*restore, "--key-file", old.key_file) == 0
