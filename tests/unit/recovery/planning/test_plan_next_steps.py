"""Tests for the next steps that a restore plan lists."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.recovery.facts import RestoreOptions, StoredEnds, TimelineEnd
from heroctl_core.recovery.planning.plan import (
    OTHERS_DESTROYED_STEP,
    declare_others_destroyed,
    make_plan,
)
from tests.harness.backups.restore_plans import (
    ARCHIVE,
    FAR,
    FOREIGN,
    NEW_DISK,
    PRESENT,
    RESTORED,
    SERVING,
    UP,
    get_refusal,
    plan,
)


def test_next_steps_name_every_node_in_order() -> None:
    assert plan().next_steps == (
        "on node-1, first: sudo systemctl start heroctl-server",
        "on node-1, wait for a leader: heroctl status",
        "on node-2, then: sudo systemctl start heroctl-server",
        "on node-3, then: sudo systemctl start heroctl-server",
        OTHERS_DESTROYED_STEP,
    )


def test_steps_avoid_systemctl_without_a_unit() -> None:
    restore_plan = plan(peers=(SERVING,), options=RestoreOptions(has_unit=False))
    assert restore_plan.next_steps[0] == "on node-1, first: heroctl server --config FILE"
    assert "systemctl" not in f"{restore_plan.next_steps} {restore_plan.refusals}"


def test_only_the_restored_node_is_started_with_the_known_configuration_file() -> None:
    steps = plan(options=RestoreOptions(has_unit=False, _config_file="/srv/n 1.yaml")).next_steps
    assert steps[0] == "on node-1, first: heroctl server --config '/srv/n 1.yaml'"
    assert steps[2] == "on node-2, then: heroctl server --config FILE"


def test_stopped_development_cluster_is_started_with_one_command() -> None:
    options = RestoreOptions(force_bootstrap=True, _dev_command="heroctl dev")
    start, resume = plan(options=options).next_steps
    assert start.endswith(": heroctl dev")
    assert resume.endswith(": env -u HEROCTL_ADDR heroctl cluster resume --others-destroyed")
    assert declare_others_destroyed(plan(options=options)).next_steps == (start,)
    assert start not in plan(peers=(UP,), options=options).next_steps


def test_embedded_node_is_started_by_its_service() -> None:
    only = Configuration({PRESENT.member_id: MemberSpec("node-1", "", voter=True)})
    alone = replace(PRESENT, members=only, fence=only)
    assert plan(present=alone).next_steps == (
        "on this machine, first: start the service that embeds the node",
    )
    restore_plan = plan(replace(ARCHIVE, counts={"ext-flags": 3}), peers=(UP,))
    assert restore_plan.next_steps[0] == "on node-1, first: start the service that embeds the node"
    assert restore_plan.next_steps[1] == "on node-1, wait for a leader: heroctl status"
    assert "stop them first: stop the service that embeds the node" in get_refusal(restore_plan)


def test_empty_embedded_node_without_peers_may_be_standalone() -> None:
    steps = plan(present=NEW_DISK, options=RestoreOptions(in_service=True)).next_steps
    assert steps[0].endswith("heroctl cluster resume --others-destroyed --data-dir DIR")
    assert steps[-1].startswith("only if the cluster has other nodes, on each of them: start")


def test_running_peers_are_not_to_be_started() -> None:
    steps = plan(peers=(replace(UP, cluster_id=""),)).next_steps
    assert [step.partition(",")[0] for step in steps if ", then: " in step] == [
        f"on {name}" for name in ("node-2", "node-3") if name != UP.name
    ]
    for peer in (UP, replace(UP, cluster_id="")):
        peers = [replace(peer, name=name) for name in ("node-2", "node-3")]
        steps = plan(peers=peers, options=RestoreOptions(force_bootstrap=True)).next_steps
        assert not [step for step in steps if ", then: " in step]
        assert OTHERS_DESTROYED_STEP in steps


@pytest.mark.parametrize("declaration", ["force_bootstrap", "others_destroyed"])
def test_members_that_were_given_up_are_not_named(declaration: str) -> None:
    steps = plan(options=RestoreOptions(**{declaration: True})).next_steps
    assert [step for step in steps if ", then: " in step] == [
        "on each other node that is not running, then: sudo systemctl start heroctl-server"
    ]


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [([UP.address], []), ([UP.address, "other:1"], ["on each other node that is not running"])],
)
def test_empty_node_asks_to_start_only_peers_that_do_not_run(
    addresses: list[str], expected: list[str]
) -> None:
    peers = [replace(UP, cluster_id="")]
    steps = make_plan(
        ARCHIVE,
        NEW_DISK,
        peers,
        RestoreOptions(),
        restore_id="0" * 16,
        now_ms=0,
        peer_addresses=addresses,
    ).next_steps
    assert [step.partition(",")[0] for step in steps if ", then: " in step] == expected


def test_plan_describes_what_happens_to_each_node() -> None:
    here = "gets the restored state and is the only voter until others join"
    joins = "quarantines its data and joins as a new member"
    assert plan().nodes == {"node-1": here, "node-2": joins, "node-3": joins}
    foreign = plan(FOREIGN, options=RestoreOptions(confirm_cluster=FAR))
    assert (
        foreign.nodes["node-2"] == "stays in its old cluster until its data directory is moved away"
    )
    assert "on node-2, then: move its data directory away, sudo" in foreign.next_steps[2]
    assert plan(present=NEW_DISK).nodes == {"node-1": here}


def test_running_node_has_no_start_step() -> None:
    assert plan(present=replace(PRESENT, runs=True)).next_steps == (
        "on node-1, wait for a leader: heroctl status",
        "on node-2, then: sudo systemctl start heroctl-server",
        "on node-3, then: sudo systemctl start heroctl-server",
        OTHERS_DESTROYED_STEP,
    )
    again = plan(present=replace(RESTORED, runs=True), options=RestoreOptions(force_bootstrap=True))
    assert "| check it with heroctl status. To restore anyway" in get_refusal(again)


def test_only_the_first_copy_under_a_new_name_needs_no_declaration() -> None:
    staging = replace(NEW_DISK, cluster_name="staging")
    first = plan(present=staging)
    assert first.receipt()["others_destroyed"] and OTHERS_DESTROYED_STEP not in first.next_steps
    for stored in (StoredEnds((TimelineEnd(2, 9, 0),)), StoredEnds(warnings=("far is down",))):
        again = make_plan(
            ARCHIVE, staging, (), RestoreOptions(), restore_id="b", now_ms=0, stored=stored
        )
        assert again.receipt()["others_destroyed"] is False
    assert plan(present=NEW_DISK).receipt()["others_destroyed"] is False
