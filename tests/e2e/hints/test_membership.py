"""Follow the advice when members join, go missing, disagree or are removed."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.harness.operators.operated_site import DAY_S, OperatedSite, SiteMachine
from tests.harness.polling import wait

RULES = "heroctl_core.alerts.node_rules"
POLL_S = 0.1


@pytest.fixture
def site(tmp_path: Path) -> Iterator[OperatedSite]:
    with closing(OperatedSite(tmp_path)) as created:
        del created.constants[f"{RULES}.NEW_MEMBER_MS"]
        yield created


def create_members(site: OperatedSite, count: int) -> list[SiteMachine]:
    first = site.create_cluster()
    for _ in range(count - 1):
        site.add_machine().join(first)
    wait(lambda: len(list_alerts(first, "member_joined")) == count - 1, every_s=POLL_S)
    return list(site.machines)


def list_alerts(node: SiteMachine, name: str) -> list[str]:
    return [each["text"] for each in node.get("/v1/status")["alerts"] if each["name"] == name]


def list_addresses(node: SiteMachine) -> set[str]:
    return {member["address"] for member in node.get("/v1/cluster/members")["items"]}


def get_name(node: SiteMachine) -> str:
    return node.address.replace(":", "-")


def lose(lost: SiteMachine, witness: SiteMachine) -> None:
    """Stop a member, and wait until the leader has noticed."""
    lost.stop()
    wait(lambda: not witness.run("cluster", "transfer-leader", get_name(witness)).returncode)
    wait(lambda: witness.get("/v1/status")["mode"] == "DEGRADED", every_s=POLL_S)


def wait_for_calm_status(node: SiteMachine) -> str:
    def read_if_calm() -> str | None:
        done = node.run("status")
        print(done.stderr, done.stdout)
        is_alarming = done.stderr or re.search("leak|remove|warning|everything", done.stdout)
        is_untested = re.match(r"health +accepting writes, with setup steps left\n", done.stdout)
        is_calm = not is_alarming and is_untested and "next: run a restore test" in done.stdout
        return done.stdout if is_calm and done.stdout.count(" joined ") == 2 else None

    return wait(read_if_calm, every_s=POLL_S)


def test_documented_setup_reports_nothing_alarming(site: OperatedSite) -> None:
    first, _, third = members = create_members(site, 3)
    for member in members:
        status = wait_for_calm_status(member)
        assert re.search(rf"(?m)^new members .*{get_name(third)} joined \d+ \w+ ago", status)
    assert f"heroctl cluster remove {get_name(third)}" in first.must("alert", "list")
    wait(lambda: first.run("backup", "status").stdout.startswith("every configured copy"))
    assert first.run("backup", "status").returncode == 10


def test_new_member_does_not_compare_settings_before_it_has_them(site: OperatedSite) -> None:
    node = site.create_cluster()
    new = site.add_machine()
    site.constants["heroctl_core.node.shared_config._POLL_S"] = DAY_S
    new.join(node)
    assert "first" in new.list_writes()
    assert "differs" not in new.run("status").stderr


def test_lost_machine_is_removed_by_its_address(site: OperatedSite) -> None:
    node, other, lost = create_members(site, 3)
    lose(lost, node)
    for unknown in ("127.0.0.1", get_name(other)[:-1]):
        error = node.run("cluster", "remove", unknown, "--yes").stderr
        assert "hint: run heroctl cluster members" in error
    with node.operate() as operator:
        operator.resolve_refusal("is not a member", "cluster", "remove", lost.address)
        assert list_addresses(node) == {node.address, other.address}


def test_node_that_could_not_join(site: OperatedSite) -> None:
    node = site.create_cluster()
    new = site.add_machine()
    unused = site.add_machine()
    site.constants[f"{RULES}.READ_ONLY_MS"] = 0
    site.constants["heroctl_core.alerts.alerts.STARTUP_GRACE_S"] = 0
    new.must("join", node.address, "--advertise", unused.address)
    new.start()
    wait(lambda: "not a member" in str(list_alerts(new, "read_only")), every_s=POLL_S)
    done = new.run("status", "--exit-code")
    assert done.returncode == 4 and re.match(r"health +not a member yet", done.stdout)
    assert not re.search("READ_ONLY|quorum|everything|restore", done.stdout + done.stderr)

    def correct_address() -> None:
        new.config_file.write_text(new.config_file.read_text().replace(unused.address, new.address))
        new.restart()

    with new.operate({"correct raft.advertise": correct_address}) as operator:
        operator.resolve_alert("read_only")


@pytest.mark.long
def test_lost_quorum(site: OperatedSite) -> None:
    site.constants[f"{RULES}.READ_ONLY_MS"] = 0
    node, other = create_members(site, 2)
    other.kill()
    with node.operate({"start the missing nodes": other.start}) as operator:
        operator.resolve_alert("read_only")


@pytest.mark.long
def test_stopped_member(site: OperatedSite) -> None:
    site.constants[f"{RULES}.SILENT_S"] = 3.0
    node, _, stopped = create_members(site, 3)
    lose(stopped, node)
    with node.operate({"start the node": stopped.start}) as operator:
        operator.resolve_alert("member_missing")
        assert stopped.address in list_addresses(node)


@pytest.mark.long
def test_lost_member(site: OperatedSite) -> None:
    site.constants[f"{RULES}.SILENT_S"] = 3.0
    node, other, lost = create_members(site, 3)
    lose(lost, node)
    with node.operate(situation=f"remove {get_name(lost)}") as operator:
        operator.resolve_alert("member_missing")
        assert list_addresses(node) == {node.address, other.address}


@pytest.mark.long
def test_unexpected_member(site: OperatedSite) -> None:
    node, stranger = create_members(site, 2)
    old_kit = site.kit
    site.kit = site.directory / "new.kit"

    def install_kit() -> None:
        # A removed member that connects after the restart causes a warning for ten minutes.
        stranger.wait_for_exit()
        node.must("key", "install", site.kit)
        node.restart()
        wait(lambda: not node.run("key", "finish", site.kit).returncode, every_s=POLL_S)

    with node.operate({"heroctl key install": install_kit}) as operator:
        operator.resolve_alert("member_joined")
        assert stranger.address not in list_addresses(node)
        assert site.add_machine().run("join", node.address, "--key-file", old_kit).returncode == 8


@pytest.mark.long
def test_states_differ_without_a_majority(site: OperatedSite) -> None:
    site.constants["heroctl_core.raft.health.divergence.CHECK_INTERVAL_S"] = 0.2
    node = site.create_cluster()
    faulty = site.add_machine()
    fault = "heroctl_core.raft.health.divergence.sha256"
    site.constants[fault] = hashlib.blake2s
    faulty.join(node)
    del site.constants[fault]
    with node.operate({"restart the nodes": faulty.restart}, FILE="saved.tar.gz") as operator:
        operator.resolve_alert("state_differs")


@pytest.mark.long
def test_removal_that_would_break_the_quorum(site: OperatedSite) -> None:
    node, other, lost = create_members(site, 3)
    lose(lost, node)
    with node.operate(situation="if it is lost") as operator:
        operator.resolve_refusal("would leave no quorum", "cluster", "remove", get_name(other))
        assert list_addresses(node) == {node.address, other.address}


@pytest.mark.long
def test_transfer_to_a_stopped_member(site: OperatedSite) -> None:
    node, _, stopped = create_members(site, 3)
    lose(stopped, node)

    def start_member() -> None:
        stopped.start()
        wait(lambda: node.get("/v1/status")["mode"] == "NORMAL", every_s=POLL_S)

    with node.operate({"start it": start_member}) as operator:
        operator.resolve_refusal("not responding", "cluster", "transfer-leader", get_name(stopped))


@pytest.mark.long
@pytest.mark.parametrize("mistake", ["name", "address", "port", "key"])
def test_refused_join(site: OperatedSite, mistake: str) -> None:
    node = site.create_cluster()
    new = site.add_machine()
    node.must("key", "generate", "other")
    join = ["join", node.address]
    refusal, phrase, command = {
        "name": ("is named", "change --name", [*join, "--name", get_name(node)]),
        "address": (
            "already runs at",
            "own address as --address",
            [*join, "--advertise", node.address],
        ),
        "port": (node.api_address, "Raft address", ["join", node.api_address]),
        "key": ("but this is key", "recovery kit", [*join, "--key-file", "other"]),
    }[mistake]
    with new.operate({phrase: lambda: join}) as operator:
        operator.resolve_refusal(refusal, *command)
