"""Follow the advice while a restored generation is unconfirmed or contested."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core.raft.generations import rules
from tests.harness.injectors.breakpoints import Breakpoint
from tests.harness.operators.operated_site import YES, OperatedSite, SiteMachine, move_away
from tests.harness.polling import wait

pytestmark = pytest.mark.long

RESUME = ("cluster", "resume")
CONFIRM = (*RESUME, "--others-destroyed")
YIELD = ("cluster", "yield")
SAVED = "given-up.tar.gz"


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


def wait_for_fencing(machine: SiteMachine, state: str) -> None:
    wait(lambda: machine.get("/v1/status")["fencing"] == state, every_s=0.1)


def get_name(machine: SiteMachine) -> str:
    return str(machine.get("/v1/status")["node"])


def bring_back(machine: SiteMachine, setting: str) -> None:
    """Restore a write from the snapshot that the advice saved before giving it up."""
    machine.must("snapshot", "restore-object", SAVED, f"setting/{setting}", "--yes")


@pytest.mark.parametrize("situation", ["to keep that cluster", "stop both"])
def test_earlier_recovery_that_continued(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, situation: str
) -> None:
    node.kill()
    earlier = site.add_machine()
    earlier.must(*earlier.recover_command, *YES, "--others-destroyed")
    earlier.start()
    earlier.wait_for_snapshot()
    earlier.kill()
    new.must(*new.recover_command, *YES)
    earlier.start()
    earlier.write("second")
    earlier.kill()
    new.start()
    manual_steps = {
        "move its data directory": lambda: (new.discard_data(), earlier.start()),
        "stop both": new.stop,
    }
    with new.operate(manual_steps, situation=situation, HOST=earlier.address) as operator:
        operator.resolve_refusal("was recovered twice", *CONFIRM)


def test_claim_that_is_found_too_late(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.kill()
    discard_attempt(site)
    new.must(*new.recover_command, *YES)
    first_check = Breakpoint(site, "heroctl_core.recovery.applying.confirmation.find_objection")
    new.start()
    with new.operate() as operator, first_check.interleave(move_away(site.store)):
        operator.resolve_refusal("was found too late", *CONFIRM)


def test_resume_of_a_healthy_cluster(node: SiteMachine) -> None:
    with node.operate() as operator:
        operator.resolve_refusal("nothing to resume", *RESUME)


def test_resume_of_an_unconfirmed_recovery(node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    new.must(*new.recover_command, *YES)
    new.start()
    with new.operate() as operator:
        operator.resolve_refusal("nothing to resume", *RESUME)


def test_resume_on_a_node_that_has_not_joined(node: SiteMachine, new: SiteMachine) -> None:
    new.must("join", node.address)
    node.stop()
    new.start()
    with new.operate({"start the other nodes": node.start}) as operator:
        operator.resolve_refusal("has not joined", *RESUME)


def test_waiting_for_former_voters(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    third = site.add_machine()
    new.join(node)
    third.join(node)
    node.must("snapshot", "save", "saved.tar.gz")
    site.close()
    node.must("snapshot", "restore", "saved.tar.gz", *YES)
    node.start()
    with node.operate({"Start them": lambda: (new.start(), third.start())}) as operator:
        operator.resolve_warning("backups wait for 2 former members")


@pytest.fixture
def contested(node: SiteMachine, new: SiteMachine) -> SiteMachine:
    """Return a recovered node that has accepted a write, and has then met the old cluster."""
    node.kill()
    new.must(*new.recover_command, *YES, "--name", "recovered")
    new.start()
    new.write("on-the-copy", flush=False)
    new.stop()
    node.start()
    wait(lambda: node.get("/v1/status")["has_quorum"], every_s=0.1)
    node.site.constants["heroctl_core.alerts.alerts.STARTUP_GRACE_S"] = 0
    new.start()
    del node.site.constants["heroctl_core.alerts.alerts.STARTUP_GRACE_S"]
    wait_for_fencing(new, "contested")
    return new


def delete_uploads_since_recovery(recovered: SiteMachine) -> None:
    """Leave the destination as if the old cluster had not reached it since the recovery."""
    site = recovered.site
    recovered_ns = recovered.config_file.stat().st_mtime_ns
    for path in (*site.list_snapshots(), *site.list_segments()):
        if path.stat().st_mtime_ns > recovered_ns:
            path.unlink()


def test_contested_recovery(node: SiteMachine, contested: SiteMachine) -> None:
    node.write("second")
    with contested.operate(accepted_loss="yield", FILE=SAVED) as operator:
        operator.resolve_alert("contested")
        bring_back(contested, "on-the-copy")


@pytest.mark.parametrize(
    ("refusal", "command"),
    [
        ("is still running", RESUME),
        ("no reachable nodes", (*YIELD, "unknown")),
        ("nothing to yield to", (*YIELD, "recovered")),
    ],
    ids=["resume", "unknown", "itself"],
)
def test_refusal_on_a_contested_node(
    node: SiteMachine, contested: SiteMachine, refusal: str, command: tuple[str, ...]
) -> None:
    node.write("second")
    restore_id = re.compile(r"ids are (\w+)")
    with contested.operate(accepted_loss="yield", FILE=SAVED, ID=restore_id) as operator:
        operator.resolve_refusal(refusal, *command)
        bring_back(contested, "on-the-copy")


@pytest.mark.parametrize("has_uploaded", [False, True])
def test_contested_recovery_that_is_kept(
    node: SiteMachine, contested: SiteMachine, has_uploaded: bool
) -> None:
    def stop_old_cluster() -> None:
        node.kill()
        if not has_uploaded:
            delete_uploads_since_recovery(contested)

    def join_restored_cluster() -> None:
        contested.start()
        node.join(contested)
        if has_uploaded:  # One more command gives up the writes, which SAVED still has.
            operator.commands_max += 1
            operator.situation = operator.accepted_loss = "--accept-older"
            operator.follow_alert("restore_missed_writes")

    node.skip_time(60)  # An upload within a second of the restore would not count.
    node.write("second")
    manual_steps = {
        f"run on {get_name(node)}: heroctl snapshot save FILE": partial(
            node.must, "snapshot", "save", SAVED
        ),
        "stop it and its peers": stop_old_cluster,
        "stop this node and that cluster": contested.stop,
        "move their data directories away": node.discard_data,
        "on each of them: run heroctl join HOST --key-file KIT": join_restored_cluster,
    }
    with contested.operate(
        manual_steps, situation="keep the restore", FILE="kept.tar.gz"
    ) as operator:
        operator.resolve_warning("still serves the generation")
        assert any("snapshot restore" in line for line in operator.commands) == has_uploaded
        bring_back(contested, "second")


def test_yield_to_a_stopped_node(node: SiteMachine, contested: SiteMachine) -> None:
    def can_reach_other_node() -> bool:
        return "the restore ids are" in contested.run(*YIELD, "unknown", *YES).stderr

    def start_other_node() -> None:
        node.start()
        wait(can_reach_other_node, every_s=0.2)

    contested.must("snapshot", "save", SAVED)
    node.stop()
    wait(lambda: not can_reach_other_node(), every_s=0.2)
    with contested.operate(
        {"start that node": start_other_node}, accepted_loss="yield"
    ) as operator:
        operator.resolve_refusal("no reachable nodes", *YIELD, node.address)
        bring_back(contested, "on-the-copy")


def test_yield_with_the_wrong_cluster_name(node: SiteMachine, contested: SiteMachine) -> None:
    contested.must("snapshot", "save", SAVED)
    command = [*YIELD, node.address]
    manual_steps = {"on the right machine": lambda: command}
    with contested.operate(manual_steps, accepted_loss="yield") as operator:
        operator.resolve_refusal("but this is", *command, "--yes", "--confirm-cluster", "other")
        bring_back(contested, "on-the-copy")


def test_yield_on_the_confirmed_cluster(node: SiteMachine, contested: SiteMachine) -> None:
    with contested.operate(
        {"run on recovered": lambda: setattr(operator, "terminal", contested)},
        accepted_loss="yield",
        FILE=SAVED,
    ) as operator:
        operator.terminal = node
        operator.resolve_refusal("so it cannot yield", *YIELD, "recovered")
        bring_back(contested, "on-the-copy")


def test_waiting_for_a_silent_rival(
    site: OperatedSite, node: SiteMachine, contested: SiteMachine
) -> None:
    site.close()
    delete_uploads_since_recovery(contested)
    site.constants["heroctl_core.node.restores.generation_conflicts._DECISION_TIMEOUT_S"] = 3.0
    for name in ("PEERS_WAIT_S", "PARENT_VOTERS_WAIT_S"):
        site.constants[f"heroctl_core.raft.generations.rules.{name}"] = 0
    host, _, port = node.address.partition(":")
    with (
        contested.operate(situation="permanently lost") as operator,
        socket.create_server((host, int(port))),
    ):
        contested.start()
        operator.resolve_refusal("CONTESTED before this start", *RESUME)


def test_restore_on_two_members(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    new.join(node)
    site.add_machine().join(node)
    node.must("snapshot", "save", "saved.tar.gz")
    site.close()
    for machine in (node, new):
        machine.must("snapshot", "restore", "saved.tar.gz", *YES)
    new.start()
    new.write("on-the-copy", flush=False)
    node.start()
    for machine in (node, new):
        wait_for_fencing(machine, "contested")
    manual_steps = {
        f"then on {get_name(node)}": lambda: setattr(operator, "terminal", node),
        "Start them": site.machines[-1].start,
    }
    with new.operate(manual_steps, accepted_loss="yield", FILE=SAVED) as operator:
        operator.resolve_warning("neither descends from the other")
        bring_back(node, "on-the-copy")


def test_conflict_that_appears_during_a_resume(
    site: OperatedSite, node: SiteMachine, contested: SiteMachine
) -> None:
    site.constants["heroctl_core.raft.generations.operator_decisions.rules"] = SimpleNamespace(
        find_conflicting_node=overlook_conflict, HELLO_VALID_S=rules.HELLO_VALID_S
    )
    contested.restart()
    wait_for_fencing(contested, "contested")
    with contested.operate(accepted_loss="yield", FILE=SAVED) as operator:
        operator.resolve_refusal("contested: node", *RESUME)
        bring_back(contested, "on-the-copy")


def overlook_conflict(_: rules.RuleInputs) -> None:
    """Imitate a rival that is unreachable while a command checks for it."""


def test_yield_during_a_confirmation(
    site: OperatedSite, node: SiteMachine, contested: SiteMachine
) -> None:
    contested.must("snapshot", "save", SAVED)
    checked = Breakpoint(site, "heroctl_core.recovery.applying.confirmation.find_objection", call=2)
    contested.restart()
    wait_for_fencing(contested, "contested")
    bring_store_back = move_away(site.store)  # The old cluster's uploads would be an objection.

    def give_up() -> None:
        bring_store_back()
        contested.must(*YIELD, node.address, *YES)

    with contested.operate() as operator, checked.interleave(give_up):
        operator.resolve_refusal("met another cluster", *CONFIRM)
        bring_back(contested, "on-the-copy")


def test_split_brain(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    new.must(*new.recover_command, *YES, "--others-destroyed", "--paused")
    new.start()
    wait_for_fencing(new, "serving")
    new.write("on-the-copy", flush=False)
    new.stop()
    node.start()
    node.write("second")
    new.start()
    manual_steps = {"move their data directories away": new.discard_data}
    with new.operate(manual_steps, FILE=SAVED, HOST=node.address) as operator:
        operator.resolve_warning("SPLIT")
        bring_back(new, "on-the-copy")


def test_pending_join(site: OperatedSite, node: SiteMachine, contested: SiteMachine) -> None:
    contested.must("snapshot", "save", SAVED)
    left = Breakpoint(site, "heroctl_core.raft.generations.operator_decisions.yield_to_generation")
    contested.restart()
    wait_for_fencing(contested, "contested")
    with left.interleave(site.close):
        contested.run(*YIELD, node.address, *YES)
    contested.start()
    with contested.operate({"start that node": node.start}) as operator:
        operator.resolve_warning("has left its generation")
        bring_back(contested, "on-the-copy")


def discard_attempt(site: OperatedSite) -> None:
    """Leave the claim of a recovery that has stored no backup."""
    attempt = site.add_machine()
    attempt.must(*attempt.recover_command, *YES, "--paused", "--others-destroyed")
    attempt.start()
    wait_for_fencing(attempt, "serving")
    attempt.kill()


def test_claim_that_is_deleted(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    new.must(*new.recover_command, *YES)
    discard_attempt(site)
    [claim] = site.store.glob("claims/*")
    phrase = f"delete claims/{claim.name}"
    new.start()
    with new.operate({phrase: claim.unlink}, situation=phrase) as operator:
        operator.resolve_refusal("has claimed", *CONFIRM)


def test_claim_at_a_partly_readable_destination(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.kill()
    discard_attempt(site)
    new.must(*new.recover_command, *YES)
    changes = site.store / "changes"
    move_back = move_away(changes)
    changes.symlink_to(changes)  # Not even root can list this.
    new.start()
    with new.operate({"restore access": lambda: (changes.unlink(), move_back())}) as operator:
        operator.resolve_refusal("has claimed", *CONFIRM)


@pytest.mark.parametrize("action", ["upload", "delete", "rewrap"])
def test_change_of_a_destination_before_the_confirmation(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, action: str
) -> None:
    node.must("backup", "run")
    node.kill()
    new.must(*new.recover_command, *YES)
    new.start()
    wait_for_fencing(new, "unconfirmed")
    command = {
        "upload": ("snapshot", "save", SAVED, "--upload"),
        "delete": ("snapshot", "delete", site.list_snapshots()[0].name, "--yes"),
        "rewrap": ("snapshot", "rewrap", "--dest", "all"),
    }[action]
    with new.operate() as operator:
        operator.resolve_refusal("until it is confirmed", *command)
