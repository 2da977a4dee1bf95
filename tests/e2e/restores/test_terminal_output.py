"""In each disaster, a terminal shows the verdict first, each fact once, and the next command."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.harness.cli.terminal import read_screen
from tests.harness.operators.operated_site import CLUSTER, OperatedSite, SiteMachine, corrupt
from tests.harness.operators.printed_commands import find_usage_error
from tests.harness.paths import ROOT
from tests.harness.polling import wait

COLUMNS = 100
RESUME = "heroctl cluster resume --others-destroyed\n"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[SiteMachine]:
    with closing(OperatedSite(tmp_path)) as site:
        yield site.create_cluster()


@pytest.fixture
def peers(node: SiteMachine) -> list[SiteMachine]:
    machines = [node.site.add_machine() for _ in range(2)]
    for machine in machines:
        machine.join(node)
    return machines


@pytest.fixture
def archive(node: SiteMachine, tmp_path: Path) -> Path:
    """Save a snapshot with two tokens, and then delete one of them."""
    tokens = tmp_path / "tokens.yaml"
    tokens.write_text("[{name: deploy, policies: []}, {name: leaked, policies: []}]")
    node.must("acl", "token", "put", "-f", tokens)
    path = tmp_path / "saved.tar.gz"
    node.must("snapshot", "save", path)
    node.must("acl", "token", "delete", "leaked", "--yes")
    return path


def show(node: SiteMachine, *words: object) -> str:
    """Return a command's screen, after checking what holds for every screen."""
    screen = read_screen(
        *words,
        columns=COLUMNS,
        cluster=CLUSTER,
        COLUMNS=str(COLUMNS),
        HEROCTL_CONFIG=str(node.config_file),
        HEROCTL_DATA_DIR=str(node.data_dir),
    )
    print(screen)
    for line in screen.splitlines():
        is_unbreakable = re.fullmatch(r" +(heroctl|export) .*|(\S+)? +\S+", line)
        assert len(line) <= COLUMNS or is_unbreakable, line
    messages = re.findall(r"^\S.*(?:\n .*)*", screen, re.MULTILINE)
    assert len(messages) == len(set(messages))
    for command in re.findall(r"heroctl (.*)", screen.partition("\nnext:\n")[2]):
        assert find_usage_error(shlex.split(command)) is None, command
    return screen


def restore(node: SiteMachine, *words: object) -> str:
    screen = show(node, "snapshot", "restore", *words)
    assert f"to restore: {CLUSTER}\nrestored: cluster {CLUSTER}\n" in screen
    assert "\nnext:\n" in screen
    return screen


def check_waits_for_former_members(node: SiteMachine) -> None:
    wait(lambda: node.get("/v1/status")["is_ready"])
    hold = "UNCONFIRMED: backups wait for 2 former members: "
    status = show(node, "status")
    assert status.startswith("health ") and status.count(hold) == status.count(RESUME) == 1
    backups = show(node, "backup", "status")
    assert backups.startswith(hold) and RESUME in backups
    assert re.search(f"{hold}.*{RESUME}", node.run("status").stderr), "wrapped without a terminal"


def test_stopped_cluster(node: SiteMachine, peers: list[SiteMachine], archive: Path) -> None:
    assert show(node, "snapshot", "restore", archive).startswith("error: ")
    for machine in (*peers, node):
        machine.stop()
    screen = restore(node, archive)
    assert screen.count("still revoked") == screen.count("leaked (deleted)") == 1
    node.start()
    check_waits_for_former_members(node)


def test_lost_quorum(
    node: SiteMachine, peers: list[SiteMachine], monkeypatch: pytest.MonkeyPatch
) -> None:
    for machine in peers:
        machine.kill()
    wait(lambda: node.get("/v1/status")["mode"] == "READ_ONLY")
    wait(lambda: str(node.get("/v1/status")["warnings"]).count("connection refused") == 2)
    screen = show(node, "status")
    assert re.match(r"health +read-only \(no quorum\)", screen)
    assert screen.count("no quorum") == screen.count("connection refused") == 1
    assert screen.index("\nnext: start") < screen.index("\nlast resort")
    assert show(node, "backup", "status").startswith("this node has no quorum")
    monkeypatch.chdir(node.site.directory)
    [(save, force)] = re.findall(r"snapshot save (.*) &&\n +heroctl snapshot restore (.*)", screen)
    node.must("snapshot", "save", save)
    restore(node, *force.split())
    check_waits_for_former_members(node)
    assert node.list_writes() >= node.site.writes


@pytest.mark.long
def test_empty_replacements_get_no_advice_that_needs_a_quorum(
    node: SiteMachine, peers: list[SiteMachine]
) -> None:
    for machine in peers:
        machine.discard_data()
    for machine in peers:
        machine.start()
    wait(lambda: node.get("/v1/status")["mode"] == "READ_ONLY")
    wait(lambda: "will replace" in node.run("status").stderr)
    assert "cluster remove" not in show(node, "status")
    assert "snapshot save FILE, then" in node.run("setting", "put", "name", "1").stderr
    wait(lambda: "(read_only)" in node.run("status").stdout)
    assert "cannot elect" not in peers[0].run("status").stderr


@pytest.mark.parametrize("is_new_machine", [False, True])
def test_lost_storage(node: SiteMachine, archive: Path, is_new_machine: bool) -> None:
    node.discard_data()
    if is_new_machine:
        node = node.site.add_machine()
        node.directory.mkdir()
        sample = (ROOT / "examples/deploy/server.yaml").read_text()
        node.config_file.write_text(sample.replace("/etc/heroctl", str(node.directory)))
    screen = restore(node, archive, "--key-file", node.site.kit, "--address", node.address)
    assert screen.count("[y/N]") == screen.count("will be valid") == 1
    assert screen.index("[y/N]") < screen.index("to restore:")
    assert f"heroctl server --config {node.config_file}\n" in screen or "systemctl start" in screen
    node.start()
    node.wait_for_snapshot()
    assert show(node, "status").startswith("health ")
    wait(lambda: "unverified" in node.run("backup", "status").stdout)
    backups = show(node, "backup", "status")
    assert "not verified yet" in backups and "0 of 3 copies" not in backups


def test_online_restore(node: SiteMachine, archive: Path) -> None:
    screen = restore(node, archive, "--online", "--revive-tokens")
    assert screen.count("reactivates") == screen.count("token delete leaked --yes\n") == 1
    assert show(node, "status").startswith("health ")


def test_possible_loss_is_shown_once_before_the_question(node: SiteMachine) -> None:
    node.write("second")
    damaged = node.site.list_segments()[-1]
    node.write("third")
    node.stop()
    corrupt(damaged)
    screen = restore(node, "--latest", "--allow-older")
    assert screen.count("POSSIBLE DATA LOSS") == 1
    assert screen.index("POSSIBLE DATA LOSS") < screen.index("to restore:")
