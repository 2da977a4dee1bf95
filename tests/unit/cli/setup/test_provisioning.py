"""`--if-needed` and `--advertise` of `heroctl init` and `join`, and names on loopback."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_cli.commands.join import _check_reachable_by
from heroctl_cli.main import run
from heroctl_cli.setup.node_files import NodeFiles
from heroctl_cli.setup.node_options import NodeOptions
from heroctl_core import ControlPlane
from heroctl_core.config.load import load
from heroctl_core.config.model import Backup, Config, Raft, Tls
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import UsageError
from heroctl_core.raft.datadir.directory import DataDirectory
from tests.harness.cli.results import Cli
from tests.harness.injectors.link_proxy import LinkProxy
from tests.harness.polling import wait
from tests.harness.sites.empty_site import EmptySite, Machine, find_loopback_addresses

pytestmark = pytest.mark.process


def create_machine(directory: Path, name: str) -> Machine:
    return EmptySite(directory, find_loopback_addresses(name)).machines[0]


def init(machine: Machine, *more: object) -> list[str]:
    words = (
        "init",
        "--config",
        machine.config_file,
        "--address",
        machine.raft,
        "--cluster",
        "prod",
    )
    return [str(word) for word in (*words, *more)]


def join(machine: Machine, member: Machine, *more: object) -> list[str]:
    own = ("--config", machine.config_file, "--address", machine.raft)
    return [str(word) for word in ("join", member.raft, *own, "--key-file", member.kit_file, *more)]


def read_files(directory: Path) -> dict[Path, tuple[bytes, int]]:
    files = [path for path in directory.rglob("*") if path.is_file()]
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in files}


@pytest.fixture
def first(tmp_path: Path) -> Machine:
    machine = create_machine(tmp_path, "first")
    assert run(init(machine)) == 0
    return machine


@pytest.fixture
def cluster(first: Machine) -> Iterator[ControlPlane]:
    with ControlPlane.open(first.config_file) as plane:
        yield plane


@pytest.fixture
def debian_name(monkeypatch: pytest.MonkeyPatch) -> str:
    """Return a name that resolves as a machine's own name does with Debian's /etc/hosts."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, *args, **more: resolve(
            "127.0.1.1" if host == "web-a" else host, *args, **more
        ),
    )
    monkeypatch.setattr("heroctl_cli.setup.node_options._check_can_listen", lambda _: None)
    return "web-a"


def test_removed_node_does_not_count_as_set_up(cli: Cli, first: Machine) -> None:
    with closing(DataDirectory.open_existing(load(first.config_file).node.data_dir)) as data_dir:
        data_dir.write_marker("removed", {"index": 7})
    done = cli(*init(first, "--if-needed"))
    assert done.code == 9 and "was removed from cluster prod" in done.err


def test_repeated_init_changes_nothing_and_writes_no_second_kit(cli: Cli, tmp_path: Path) -> None:
    machine = create_machine(tmp_path, "node")
    backups = tmp_path / "backups"
    backups.mkdir()
    command = init(machine, "--backup", backups, "--if-needed", "-o", "json")
    assert json.loads(cli(*command).out)["changed"] is True
    machine.kit_file.unlink()  # The operator has moved it to a vault.
    machine.config_file.write_text(machine.config_file.read_text() + "log: {level: debug}\n")
    before = read_files(tmp_path)
    assert json.loads(cli(*command).out)["changed"] is False
    assert read_files(tmp_path) == before
    with ControlPlane.open(machine.config_file):
        done = cli(*command)
    assert (done.code, json.loads(done.out)["changed"]) == (0, False)
    assert not machine.kit_file.exists()


def test_init_if_needed_finishes_an_interrupted_attempt(cli: Cli, first: Machine) -> None:
    (first.data_dir / "shared.json").unlink()  # Release 0.11.0 wrote this file last.
    assert "created cluster" in cli(*init(first, "--if-needed")).out
    assert (first.data_dir / "shared.json").exists()


def test_init_if_needed_refuses_another_setup(cli: Cli, first: Machine, tmp_path: Path) -> None:
    generate_key_file(other_key := tmp_path / "other.key")
    before = read_files(tmp_path)
    for options, code, message in (
        (("--cluster", "staging"), 9, "the cluster prod, not staging"),
        (("--address", "127.0.0.2"), 9, "not 127.0.0.2:7101"),
        (("--advertise", "192.0.2.1"), 9, "the advertised address"),
        (("--name", "other"), 9, "not other"),
        (("--backup", tmp_path), 9, "the destination none"),
        (("--key-file", other_key), 8, "without key"),
    ):
        done = cli(*init(first, "--if-needed", *options))
        assert (done.code, message in done.err) == (code, True), done.err
    assert read_files(tmp_path) == before


def test_repeated_join_succeeds_only_for_a_member(
    cli: Cli, first: Machine, cluster: ControlPlane, tmp_path: Path
) -> None:
    second = create_machine(tmp_path, "second")
    command = join(second, first, "--if-needed", "--name", "second")
    assert "joins cluster" in cli(*command).out
    before = read_files(second.directory)
    assert "already set up" in cli(*command).out
    assert read_files(second.directory) == before
    with ControlPlane.open(second.config_file):
        wait(lambda: not (second.data_dir / "join.json").exists())
        assert "already set up" in cli(*command).out
        assert "already set up" in cli(*join(first, first, "--if-needed")).out
        cluster.members.remove("second")
    done = cli(*command)
    assert done.code == 9 and "has no member at" in done.err


def test_repeated_join_needs_no_running_member(cli: Cli, first: Machine, tmp_path: Path) -> None:
    second = create_machine(tmp_path, "second")
    stranger = create_machine(tmp_path, "stranger")
    with ControlPlane.open(first.config_file):
        assert run(join(second, first)) == 0
    done = cli(*join(second, first, "--if-needed"))
    assert done.code == 0 and "did not confirm" in done.err
    stranger.kit_file.hardlink_to(first.kit_file)
    assert cli(*join(second, stranger, "--if-needed")).code == 3


def test_repeated_join_refuses_another_cluster_with_the_same_name_and_key(
    cli: Cli, first: Machine, tmp_path: Path
) -> None:
    other = create_machine(tmp_path, "other")
    assert run(init(other, "--key-file", first.kit_file)) == 0
    with ControlPlane.open(other.config_file):
        done = cli(*join(first, other, "--if-needed"))
    assert done.code == 9 and "the cluster id" in done.err


def test_members_reach_a_node_at_its_advertised_address(
    cli: Cli, first: Machine, cluster: ControlPlane, tmp_path: Path
) -> None:
    second = create_machine(tmp_path, "second")
    targets = {"first": first.raft, "second": second.raft}
    with closing(LinkProxy(targets, lambda: {os.getpid(): "first"})) as nat:
        outside = nat.addresses["second"]
        assert cli(*join(second, first, "--advertise", outside)).code == 0
        assert cli(*join(second, first, "--advertise", outside, "--if-needed")).code == 0
        with ControlPlane.open(second.config_file) as joined:
            joined.settings.put("greeting", "hello")
            assert {m.address for m in cluster.members.list()} == {first.raft, outside}


def test_wildcard_address_needs_an_advertised_one(cli: Cli, tmp_path: Path) -> None:
    machine = create_machine(tmp_path, "node")
    port = machine.raft.rpartition(":")[2]
    command = init(machine, "--address", f"0.0.0.0:{port}")
    done = cli(*command)
    assert done.code == 2 and "--advertise" in done.err
    assert f"heroctl join 192.0.2.1:{port} " in cli(*command, "--advertise", "192.0.2.1").out
    assert load(machine.config_file).raft.advertised == f"192.0.2.1:{port}"


def test_name_on_loopback_is_reported(cli: Cli, tmp_path: Path, debian_name: str) -> None:
    machine = create_machine(tmp_path, "node")
    address = machine.raft.replace("127.0.0.1", debian_name)
    assert "resolves to 127.0.1.1" in cli(*init(machine, "--address", address)).err
    assert "resolves to 127.0.1.1" in cli("config", "check", "--config", machine.config_file).err


def test_own_name_on_loopback_does_not_choose_the_address(debian_name: str, tmp_path: Path) -> None:
    """A replacement machine often has the name of the member that it recovers."""
    node = NodeOptions(NodeFiles(tmp_path / "server.yaml", tmp_path), None, None, None, None, False)
    with pytest.raises(UsageError, match="address is not known"):
        node.choose_address([f"{debian_name}:7101"])


def test_loopback_address_cannot_join_members_on_other_machines(debian_name: str) -> None:
    config = Config(
        raft=Raft(f"{debian_name}:7101"),
        tls=Tls(auto=True),
        backup=Backup(encryption_key_file=(Path("key"),)),
    )
    _check_reachable_by(["127.0.0.1:7111"], config)
    with pytest.raises(UsageError, match="a loopback address on this machine"):
        _check_reachable_by(["192.0.2.1:7101"], config)
