"""What an operator is told to do after a restore: which nodes start, in which order, and how."""

from __future__ import annotations

from dataclasses import replace

from test_recovery_plan import (
    ARCHIVE,
    FAR,
    FOREIGN,
    NEW_DISK,
    PRESENT,
    RESTORED,
    SERVING,
    UP,
    plan,
    refusal,
)

from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.plan import OTHERS_DESTROYED_STEP


def test_next_steps_name_every_node_in_order() -> None:
    """This node first, then the others by name."""
    assert plan().next_steps == (
        "on node-1, first: sudo systemctl start heroctl-server",
        "on node-1: heroctl status # wait for a leader",
        "on node-2, then: sudo systemctl start heroctl-server",
        "on node-3, then: sudo systemctl start heroctl-server",
        OTHERS_DESTROYED_STEP,
    )


def test_where_no_unit_runs_the_nodes_nobody_is_sent_to_systemd() -> None:
    """As with `heroctl dev`, or in a container."""
    made = plan(peers=(SERVING,), options=RestoreOptions(has_unit=False))
    assert made.next_steps[0] == "on node-1, first: heroctl server --config FILE"
    assert "systemctl" not in f"{made.next_steps} {made.refusals}"


def test_a_node_in_another_program_is_started_by_that() -> None:
    """There is no server.yaml, or the server does not know the extension."""
    only = Configuration({PRESENT.member_id: MemberSpec("node-1", "", voter=True)})
    alone = replace(PRESENT, members=only, fence=only)
    assert plan(present=alone).next_steps == (
        "on node-1, first: start the service that embeds the node",
    )
    made = plan(replace(ARCHIVE, counts={"ext-flags": 3}), peers=(UP,))
    assert made.next_steps[0] == "on node-1, first: start the service that embeds the node"
    assert made.next_steps[1] == "on node-1: heroctl status # wait for a leader"
    assert "stop them first: stop the service that embeds the node" in refusal(made)


def test_what_becomes_of_each_node() -> None:
    """The others follow a restore of their cluster, and none of another one."""
    here = "gets the restored state and is the only voter until others join"
    joins = "quarantines its data and joins as a new member"
    assert plan().nodes == {"node-1": here, "node-2": joins, "node-3": joins}
    foreign = plan(FOREIGN, options=RestoreOptions(confirm_cluster=FAR))
    assert (
        foreign.nodes["node-2"] == "stays in its old cluster until its data directory is moved away"
    )
    assert "on node-2, then: move its data directory away, sudo" in foreign.next_steps[2]
    assert plan(present=NEW_DISK).nodes == {"node-1": here}


def test_a_node_that_runs_is_not_told_to_start() -> None:
    """It restored itself, so there is nothing to start but the others."""
    assert plan(present=replace(PRESENT, runs=True)).next_steps == (
        "on node-1: heroctl status # wait for a leader",
        "on node-2, then: sudo systemctl start heroctl-server",
        "on node-3, then: sudo systemctl start heroctl-server",
        OTHERS_DESTROYED_STEP,
    )
    again = plan(present=replace(RESTORED, runs=True), options=RestoreOptions(force_bootstrap=True))
    assert "| check it with heroctl status. To restore anyway" in refusal(again)
