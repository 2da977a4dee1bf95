"""A node that has generated its own key is given a key file."""

from __future__ import annotations

import itertools
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core import ControlPlane, restore
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft, Secrets
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import Damaged, NoKey, WrongKey
from tests.harness.polling import wait

pytestmark = pytest.mark.process

CONFIRMED = ["--yes", "--confirm-cluster", "heroctl"]


@pytest.fixture
def state(tmp_path: Path) -> Path:
    """The data directory of a node without a key file. Its secret has two versions."""
    with ControlPlane.open(data_dir=tmp_path / "state") as cp:
        cp.secrets.put("password", "first")
        cp.secrets.put("password", "second")
    return tmp_path / "state"


@pytest.fixture
def key(tmp_path: Path) -> Path:
    generate_key_file(tmp_path / "key")
    return tmp_path / "key"


@pytest.fixture
def snapshot(state: Path, tmp_path: Path) -> Path:
    """A snapshot that is encrypted with the generated key."""
    with ControlPlane.open(data_dir=state, key_file=state / "cluster.key") as cp:
        cp.snapshot.save(tmp_path / "earlier.tar.gz")
        cp.secrets.put("password", "third")
    return tmp_path / "earlier.tar.gz"


def read_password(state: Path, key: Path | None) -> bytes | None:
    with ControlPlane.open(data_dir=state, key_file=key) as cp:
        return cp.secrets.get("password").value


def list_files_with(directory: Path, content: bytes) -> list[Path]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return [path for path in files if content in path.read_bytes()]


def test_directory_reveals_no_secret_once_open_has_returned(state: Path, key: Path) -> None:
    generated = (state / "cluster.key").read_bytes()
    with ControlPlane.open(data_dir=state, key_file=key) as cp:
        assert not list_files_with(state, generated.strip())
        assert cp.rotation.progress().left == 0
        assert cp.secrets.get("password").value == b"second"
    with pytest.raises(NoKey, match="no key was given"):
        read_password(state, None)
    assert read_password(state, key) == b"second"


def test_earlier_copy_of_the_directory_has_no_key_for_the_present_secrets(
    state: Path, key: Path
) -> None:
    with ControlPlane.open(data_dir=state) as cp:
        earlier = cp._wiring.keyring.get_or_create()
    with ControlPlane.open(data_dir=state, key_file=key) as cp:
        sealed = cp._wiring.keyring.get_or_create().seal("password", b"third")
    with pytest.raises(WrongKey):
        earlier.open("password", sealed)


def test_server_retires_the_key_for_a_separate_secrets_key(state: Path, key: Path) -> None:
    raft = Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}")
    node = Node(data_dir=state)
    config = Config(Cluster(), node, raft, backup=Backup(), secrets=Secrets(key_file=key))
    with ControlPlane.open(config, wait_s=0) as cp:
        wait(lambda: not (state / "cluster.key").exists())
        assert cp.secrets.get("password").value == b"second"
    assert read_password(state, key) == b"second"


@pytest.mark.slow
def test_kill_at_any_step_loses_no_secret(
    state: Path, key: Path, snapshot: Path, tmp_path: Path
) -> None:
    program = [sys.executable, "-m", "tests.harness.programs.key_adoption"]
    seen = set()
    for step in itertools.count(1):
        copy = Path(shutil.copytree(state, tmp_path / "copy"))
        status = subprocess.run([*program, copy, key, str(step)], check=False).returncode
        assert status in (0, -signal.SIGKILL)
        seen.add(((copy / "cluster.key").exists(), (copy / "generated_keys.json").exists()))
        with ControlPlane.open(data_dir=copy, key_file=key) as cp:
            assert cp.secrets.get("password").value == b"third"
            assert cp.rotation.progress().left == 0
            assert not (copy / "cluster.key").exists()
        restore(snapshot, data_dir=copy, key_file=key, confirm_cluster="heroctl")
        assert read_password(copy, key) == b"second"
        shutil.rmtree(copy)
        if status == 0:
            break
    assert seen == {(True, False), (True, True), (False, True)}


def test_earlier_snapshot_opens_with_the_key_file(
    state: Path, key: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(state))
    with ControlPlane.open(data_dir=state, key_file=key, socket=True) as cp:
        assert not (state / "cluster.key").exists()
        assert run(["snapshot", "verify", str(snapshot)]) == 0
        assert run(["snapshot", "restore", str(snapshot), "--online", *CONFIRMED]) == 0
        assert cp.secrets.get("password").value == b"second"
        cp.secrets.put("password", "fourth")
    assert run(["snapshot", "restore", str(snapshot), *CONFIRMED]) == 0
    assert read_password(state, key) == b"second"


@pytest.mark.parametrize("is_undone", [False, True], ids=["safety copy", "undo"])
def test_state_from_before_an_earlier_restore_comes_back(
    state: Path, key: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch, is_undone: bool
) -> None:
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(state))
    assert run(["snapshot", "restore", str(snapshot), *CONFIRMED]) == 0
    (safety_copy,) = (state / "backups").rglob("*.tar.gz")
    assert read_password(state, key) == b"second"
    assert not (state / "cluster.key").exists()
    command = ["undo-restore"] if is_undone else ["restore", str(safety_copy)]
    assert run(["snapshot", *command, *CONFIRMED]) == 0
    assert read_password(state, key) == b"third"


def test_generated_key_follows_a_manual_key_change(
    state: Path, key: Path, snapshot: Path, tmp_path: Path
) -> None:
    read_password(state, key)
    generate_key_file(newer := tmp_path / "newer")
    raft = Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}")
    backup = Backup(encryption_key_file=(newer, key))
    with ControlPlane.open(Config(Cluster(), Node(data_dir=state), raft, backup=backup)) as cp:
        cp.rotation.begin()
        wait(lambda: cp.rotation.progress().is_done)
    restore(snapshot, data_dir=state, key_file=newer, confirm_cluster="heroctl")
    assert read_password(state, newer) == b"second"


def test_key_in_use_is_never_deleted(state: Path, key: Path) -> None:
    own = state / "cluster.key"
    assert read_password(state, own) == b"second" and own.exists()
    read_password(state, key)
    key.rename(own)
    for key_file in (None, own):
        assert read_password(state, key_file) == b"second" and own.exists()


def test_damaged_file_of_wrapped_keys_is_named(state: Path, key: Path) -> None:
    read_password(state, key)
    (state / "generated_keys.json").write_text("{}")
    with pytest.raises(Damaged, match=r"generated_keys\.json") as caught:
        read_password(state, key)
    assert "delete it" in str(caught.value.hint)
    (state / "generated_keys.json").unlink()
    assert read_password(state, key) == b"second"


def test_rewrapped_snapshot_needs_only_the_key_file(
    state: Path, key: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_password(state, key)
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(state))
    assert run(["snapshot", "rewrap", str(snapshot)]) == 0
    shutil.rmtree(state)
    restore(snapshot, data_dir=state, key_file=key, confirm_cluster="heroctl")
    assert read_password(state, key) == b"second"


def test_node_that_gets_peers_too_early_stops_and_keeps_its_key(state: Path, key: Path) -> None:
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(2)]
    member = partial(ControlPlane.open, data_dir=state, key_file=key, listen=peers[0], peers=peers)
    with pytest.raises(WrongKey, match="the keyring is wrapped by key"):
        member()
    assert read_password(state, None) == b"second"
    read_password(state, key)
    with member() as cp:
        assert cp.secrets.get("password").value == b"second"
