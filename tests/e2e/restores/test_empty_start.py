"""Nodes that have lost their disks found no cluster, and the commands that they print work."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core import ControlPlane, connect
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.flatten import to_json_tree
from heroctl_core.config.model import Api, Backup, Cluster, Config, Continuous, Node, Raft, Storage
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import NotApplied, RecoveryError, UsageError
from tests.harness.operators.empty_start import run_printed_fresh_start, run_printed_restore
from tests.harness.polling import wait

pytestmark = pytest.mark.process

STORE = Path("the store")  # A printed command must quote this.


@pytest.fixture(autouse=True)
def _site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    generate_key_file("key")
    STORE.mkdir()


def build_config(name: str, addresses: dict[str, str]) -> Config:
    backup = Backup(
        enabled=True,
        encryption_key_file=(Path("key").absolute(),),
        storage=(Storage("local", "far", path=STORE.absolute()),),
        continuous=Continuous(),
    )
    peers = {peer: address for peer, address in addresses.items() if peer != name}
    raft = Raft(addresses[name], peers=peers)
    node = Node(name, Path(name).absolute())
    api = Api(listen=f"127.0.0.1:{find_free_ports(1)[0]}")
    return Config(Cluster("prod"), node, raft, api=api, backup=backup)


def find_addresses(*names: str) -> dict[str, str]:
    ports = find_free_ports(len(names))
    return {name: f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}


def store_invoice(node: ControlPlane) -> None:
    """Write after the first snapshot, so that a restore needs the change segments too."""
    wait(lambda: node.backups.archives() and list(STORE.glob("*.tar.gz")))
    node.settings.put("invoice", 7)
    wait(lambda: not node._continuous_backup.flush().behind)


def lose_sole_node(form: str) -> Callable[..., ControlPlane]:
    """Let a node store backups, delete its directory, and return the function that opens it."""
    config = build_config("n1", find_addresses("n1"))
    Path("server.yaml").write_text(dump(to_json_tree(config)))

    def open_node(*, bootstrap: bool = True) -> ControlPlane:
        if form == "arguments":
            return ControlPlane.open(data_dir="n1", key_file="key", backup=STORE)
        return ControlPlane.open("server.yaml" if form == "file" else config, bootstrap=bootstrap)

    with open_node() as node:
        store_invoice(node)
    shutil.rmtree("n1")
    return open_node


@pytest.mark.parametrize("form", ["arguments", "file", "object"])
def test_sole_node_prints_a_restore_after_which_backups_resume(form: str) -> None:
    open_node = lose_sole_node(form)
    for _ in range(2):
        with pytest.raises(RecoveryError, match="is empty, but there are backups") as caught:
            open_node()
    run_printed_restore(str(caught.value.hint), "heroctl" if form == "arguments" else "prod")
    with open_node() as node:
        assert node.settings.get("invoice").value == 7
        wait(lambda: list(STORE.glob("*-g2-*.tar.gz")))


def test_server_without_the_flag_prints_the_restore_too() -> None:
    open_node = lose_sole_node("file")
    with pytest.raises(UsageError, match="is empty, but there are backups") as caught:
        open_node(bootstrap=False)
    run_printed_restore(str(caught.value.hint), "prod")
    with open_node(bootstrap=False) as node:
        assert node.settings.get("invoice").value == 7
    assert list(STORE.glob("*-g2-*.tar.gz")), "backups must resume even for a short script"


def test_fresh_start_keeps_the_backups_and_moves_nothing_else() -> None:
    open_node = lose_sole_node("arguments")
    (STORE / "notes.txt").touch()
    with pytest.raises(RecoveryError) as caught:
        open_node()
    run_printed_fresh_start(str(caught.value.hint))
    with open_node() as node:
        assert node.settings.list() == []
    assert (STORE / "notes.txt").exists()
    (aside,) = STORE.glob("old.*")
    confirmed = ["--yes", "--confirm-cluster", "heroctl"]
    assert run(["recover", str(aside), "--key-file", "key", "--data-dir", "old", *confirmed]) == 0
    with ControlPlane.open(data_dir="old", key_file="key") as node:
        assert node.settings.get("invoice").value == 7


def test_worker_gets_the_refusal_of_its_node() -> None:
    lose_sole_node("arguments")
    with pytest.raises(RecoveryError, match="there are backups") as caught:
        connect(data_dir="n1", key_file="key", backup=STORE)
    assert "heroctl recover" in str(caught.value.hint)


def test_bootstrap_command_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    lose_sole_node("file")
    command = ["cluster", "bootstrap", "--config", "server.yaml"]
    assert run(command) == RecoveryError.exit_code
    assert not Path("n1/CURRENT").exists()
    run_printed_fresh_start(capsys.readouterr().err)
    assert run(command) == 0


class Members:
    """Two members that are opened from arguments, or from configuration objects."""

    def __init__(self, stack: ExitStack) -> None:
        self.has_config = False
        self.nodes: dict[str, ControlPlane] = {}
        self._addresses = find_addresses("n1", "n2")
        self._stack = stack

    def open(self, *names: str) -> None:
        for name in names or self._addresses:
            if self.has_config:
                node = ControlPlane.open(build_config(name, self._addresses), wait_s=0)
            else:
                node = ControlPlane.open(
                    data_dir=name,
                    key_file="key",
                    listen=self._addresses[name],
                    peers=[*self._addresses.values()],
                    backup=STORE,
                    wait_s=0,
                )
            self.nodes[name] = self._stack.enter_context(node)

    def add(self, name: str) -> None:
        self._addresses |= find_addresses(name)

    def lose(self, *names: str) -> None:
        for name in names:
            self.nodes[name].close()
            shutil.rmtree(name)
        self.open(*names)

    def read_hint(self, name: str) -> str:
        warnings = self.nodes[name].status().raft.warnings
        return next((each for each in warnings if "there are backups" in each), "")

    def wait_for_invoice(self, expected: int | None) -> None:
        for node in self.nodes.values():
            wait(lambda node=node: node.settings.get_value("invoice", None) == expected)


@pytest.fixture
def members() -> Iterator[Members]:
    with ExitStack() as stack:
        yield Members(stack)


def lose_all_members(members: Members) -> str:
    """Let the members store backups, restart them empty, and return the warning of the first."""
    members.open()
    members.wait_for_invoice(None)
    store_invoice(members.nodes["n1"])
    members.lose("n1", "n2")
    wait(lambda: all(map(members.read_hint, members.nodes)))
    for node in members.nodes.values():
        assert not node.status().raft.cluster_id
        with pytest.raises(NotApplied, match="there are backups"):
            node.settings.list(consistency="stale")
    return members.read_hint("n1")


@pytest.mark.parametrize("has_config", [False, True], ids=["arguments", "object"])
def test_members_wait_for_the_printed_restore(members: Members, has_config: bool) -> None:
    members.has_config = has_config
    hint = lose_all_members(members)
    assert ("stop one member" in hint) == has_config
    if has_config:
        members.nodes["n1"].close()
    run_printed_restore(hint, "prod" if has_config else "heroctl")
    if has_config:
        members.open("n1")
    members.wait_for_invoice(7)
    assert not any(map(members.read_hint, members.nodes))
    wait(lambda: list(STORE.glob("*-g2-*.tar.gz")))


def test_members_found_a_cluster_once_the_backups_are_set_aside(members: Members) -> None:
    run_printed_fresh_start(lose_all_members(members))
    members.wait_for_invoice(None)


def test_members_found_a_cluster_once_the_destination_can_be_read(members: Members) -> None:
    STORE.rmdir()
    members.open()
    wait(lambda: "cannot be read" in str(members.nodes["n1"].status().raft.warnings))
    STORE.mkdir()
    members.wait_for_invoice(None)


@pytest.mark.parametrize("is_readable", [True, False])
def test_member_with_a_new_disk_joins_its_cluster(members: Members, is_readable: bool) -> None:
    members.add("n3")
    members.open()
    members.wait_for_invoice(None)
    store_invoice(members.nodes["n1"])
    if not is_readable:
        STORE.rename("unplugged")
    members.lose("n3")
    wait(lambda: members.nodes["n3"].status().raft.cluster_id)
    assert "no state yet" not in str(members.nodes["n3"].status().raft.warnings)
