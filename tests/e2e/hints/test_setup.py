"""Follow the advice when a command does not fit how far a machine is set up."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from tests.harness.operators.operated_site import YES, OperatedSite, SiteMachine
from tests.harness.polling import DEADLINE_S, wait


@pytest.fixture
def site(tmp_path: Path) -> Iterator[OperatedSite]:
    with closing(OperatedSite(tmp_path)) as created:
        yield created


@pytest.fixture
def node(site: OperatedSite) -> SiteMachine:
    return site.create_cluster()


@pytest.fixture
def new(site: OperatedSite) -> SiteMachine:
    return site.add_machine()


def test_bootstrap_over_a_member(node: SiteMachine) -> None:
    node.stop()
    with node.operate() as operator:
        operator.resolve_refusal("already belongs to cluster", "cluster", "bootstrap")


def test_init_over_a_member(node: SiteMachine) -> None:
    node.stop()
    with node.operate({"start its server": lambda: ["server"]}) as operator:
        operator.resolve_refusal("already belongs to a node", *node.init_command)


def test_join_over_a_member(node: SiteMachine, new: SiteMachine) -> None:
    node.stop()
    with node.operate() as operator:
        operator.resolve_refusal("already belongs to cluster", "cluster", "join", new.address)


def test_init_over_the_configuration_of_a_member(node: SiteMachine, new: SiteMachine) -> None:
    new.must("join", node.address)
    new.discard_data()
    with new.operate(HOST=node.address) as operator:
        operator.resolve_refusal("belongs to a member", *new.init_command)


def test_bootstrap_with_peers(node: SiteMachine, new: SiteMachine) -> None:
    new.must("join", node.address)
    with new.operate({"start all the nodes": lambda: ["server"]}) as operator:
        operator.resolve_refusal("raft.peers names", "cluster", "bootstrap")


@pytest.mark.parametrize("has_config", [False, True], ids=["init", "bootstrap"])
def test_new_cluster_while_a_member_dials_this_machine(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, *, has_config: bool
) -> None:
    new.join(node)
    site.add_machine().join(node)
    former_id = node.get("/v1/status")["member_id"]
    node.stop()
    shutil.rmtree(node.data_dir if has_config else node.directory)
    site.constants["heroctl_core.raft.network.callers._LISTEN_S"] = DEADLINE_S
    init = (*node.init_command, "--kit", "new.kit", "--key-file", site.kit)
    command = ("cluster", "bootstrap") if has_config else init
    # On a slow machine, the cluster has already removed the member.
    remove = partial(new.run, "cluster", "remove", former_id, "--yes")
    with node.operate({"on a voter: heroctl cluster remove": remove}) as operator:
        operator.resolve_refusal("is dialing this machine", *command)


def test_recovery_on_a_node_that_waits_for_its_cluster(node: SiteMachine, new: SiteMachine) -> None:
    new.must("join", node.address)
    node.kill()
    new.start()
    with new.operate({"stop its server": new.stop}) as operator:
        operator.resolve_refusal("waits for its cluster", *new.recover_command)


@pytest.mark.parametrize(
    ("option", "refusal", "phrase"),
    [
        ("--cluster", "with the cluster", "correct the command"),
        ("--backup", "with the destination", "correct --backup"),
        ("--key-file", "without key", "pass the cluster's recovery kit"),
    ],
    ids=["cluster", "destination", "key"],
)
def test_if_needed_with_another_value(
    site: OperatedSite, node: SiteMachine, option: str, refusal: str, phrase: str
) -> None:
    node.must("key", "generate", "other")
    value = site.directory / "elsewhere" if option == "--backup" else "other"
    command = [*node.init_command, "--if-needed", "--key-file", site.kit]
    with node.operate({phrase: lambda: command}) as operator:
        operator.resolve_refusal(refusal, *command, option, value)


def test_task_on_a_paused_cluster(node: SiteMachine) -> None:
    node.must("snapshot", "restore", "--latest", "--online", "--paused", *YES)
    with node.operate() as operator:
        operator.resolve_refusal("no task can run", "task", "run", "report")


@pytest.mark.long
@pytest.mark.parametrize("option", ["--name", "--address", "--advertise"])
def test_if_needed_for_another_node(node: SiteMachine, new: SiteMachine, option: str) -> None:
    command = [*node.init_command, "--if-needed"]
    value = "other" if option == "--name" else new.address
    with node.operate({"correct the command": lambda: command}) as operator:
        operator.resolve_refusal("is already set up with the", *command, option, value)


@pytest.mark.long
@pytest.mark.parametrize(("name", "refusal"), [("other", "cluster demo"), ("demo", "cluster id")])
def test_join_if_needed_with_another_cluster(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, name: str, refusal: str
) -> None:
    new.must("init", "--cluster", name, "--address", new.address, "--key-file", site.kit)
    new.start()
    command = ["join", "--if-needed"]
    with node.operate({"correct the command": lambda: [*command, node.address]}) as operator:
        operator.resolve_refusal(f"with the {refusal}", *command, new.address)


@pytest.mark.long
def test_join_if_needed_after_a_removal(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    new.join(node)
    site.add_machine().join(node)
    member_id = new.get("/v1/status")["member_id"]
    new.kill()
    wait(lambda: not node.run("cluster", "remove", member_id, "--yes").returncode, every_s=0.2)
    with new.operate({"move its data directory aside": new.discard_data}) as operator:
        operator.resolve_refusal("has no member at", "join", node.address, "--if-needed")
