"""Follow the advice after a machine was lost, emptied, rolled back or recovered twice."""

from __future__ import annotations

import re
import shutil
import socket
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import yaml

from heroctl_core import outline
from heroctl_core.backup.naming.names import build_archive_name
from tests.harness.operators.operated_site import (
    HOUR_S,
    YES,
    OperatedSite,
    SiteMachine,
    corrupt,
    move_away,
)
from tests.harness.paths import ROOT
from tests.harness.polling import wait

pytestmark = pytest.mark.long

RESUME = ("cluster", "resume", "--others-destroyed")
LATEST = ("snapshot", "restore", "--latest")
STOP = "stop the heroctl server process"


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


def recover(machine: SiteMachine, *options: object) -> None:
    machine.must(*machine.recover_command, *YES, *options)
    machine.start()


def test_unconfirmed_recovery(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    site.constants["heroctl_core.alerts.backup_rules.UNCONFIRMED_MS"] = 0
    node.kill()
    recover(new)
    with new.operate() as operator:
        operator.resolve_alert("backup_blocked")
        assert operator.commands == [" ".join(RESUME)]  # The kit has proved that a copy exists.


def test_automatic_recovery_without_its_destination(site: OperatedSite, node: SiteMachine) -> None:
    site.constants["heroctl_core.alerts.backup_rules.RECOVERY_WAIT_S"] = 3.0
    site.constants["heroctl_core.alerts.alerts.STARTUP_GRACE_S"] = 0
    site.constants["heroctl_core.recovery.automatic.rules.SILENCE_S"] = 0
    config = yaml.safe_load(node.config_file.read_text())
    config["cluster"]["recover"] = True
    storage = {"type": "local", "path": str(site.store)}
    config["backup"] |= {"enabled": True, "storage": storage, "continuous": {"every_s": 10}}
    node.config_file.write_text(yaml.safe_dump(config))
    node.restart()
    wait(lambda: list(site.store.glob("claims/*.alive")))
    node.discard_data()
    unmounted = site.store.rename(site.directory / "unmounted")
    node.start()

    def mount() -> None:
        unmounted.rename(site.store)
        wait(lambda: list(site.store.glob("*-g2-*.tar.gz")))

    with node.operate({"mount its disk": mount}) as operator:
        operator.resolve_alert("recovery_blocked")


def test_recovery_with_the_nodes_own_key_proves_no_copy(node: SiteMachine) -> None:
    node.discard_data()
    recover(node, "--key-file", node.key_file, "--others-destroyed")
    with node.operate() as operator:
        operator.resolve_alert("key_not_copied")


def test_run_before_the_confirmation(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    site.constants["heroctl_core.client.blocking.backup_procedures._START_TIMEOUT_S"] = 0.5
    node.kill()
    recover(new)
    with new.operate() as operator:
        operator.resolve_refusal("no leader started", "backup", "run")


def test_rolled_back_machine(site: OperatedSite, node: SiteMachine) -> None:
    roll_back = node.take_image()
    node.write("second")
    node.must("backup", "run")
    node.write("third")
    roll_back()
    with node.operate() as operator:
        operator.resolve_alert("changes_wrong")


def test_flush_on_a_rolled_back_machine(node: SiteMachine) -> None:
    roll_back = node.take_image()
    node.write("second")
    roll_back()
    node.write("after-rollback", flush=False)
    wait(lambda: "changes_wrong" in node.run("status", "-o", "json").stdout)
    refused = node.run("backup", "flush")
    assert refused.returncode == 10
    assert "snapshot restore --latest" in refused.stderr and "--accept-older" in refused.stderr


def test_run_on_a_rolled_back_machine_with_new_writes(
    site: OperatedSite, node: SiteMachine
) -> None:
    roll_back = node.take_image()
    node.write("second")
    node.must("backup", "run")
    roll_back()
    node.write("after-rollback", flush=False)
    with node.operate() as operator:
        operator.resolve_refusal("local-1", "backup", "run")
        node.must(
            "snapshot", "restore-object", node.find_safety_copy(), "setting/after-rollback", "--yes"
        )


def test_writes_that_the_recovery_did_not_see(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    before = set(site.list_segments())
    node.write("second")
    node.kill()
    hidden = [move_away(path) for path in set(site.list_segments()) - before]
    new.must(*new.recover_command, *YES, "--others-destroyed")
    for bring_back in hidden:
        bring_back()
    new.start()
    with new.operate() as operator:
        operator.resolve_alert("restore_missed_writes")


def test_old_cluster_that_still_runs(node: SiteMachine, new: SiteMachine) -> None:
    node.write("second", flush=False)
    with new.operate({STOP: node.stop}) as operator:
        operator.resolve_refusal("running with a quorum", *new.recover_command)


def test_other_service_at_the_old_address(node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    host, _, port = node.address.partition(":")
    with new.operate() as operator, socket.create_server((host, int(port))):
        operator.resolve_refusal("cannot be asked", *new.recover_command)


def test_old_cluster_that_wrote_after_the_recovery(node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    new.must(*new.recover_command, *YES)
    node.start()
    node.skip_time(60)
    node.write("second")
    node.kill()
    new.start()
    with new.operate({"stop both": new.stop}, situation="stop both") as operator:
        operator.resolve_refusal("was not destroyed", *RESUME)


def test_two_recoveries(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    new.must(*new.recover_command, *YES)
    winner = site.add_machine()
    recover(winner, "--others-destroyed")
    winner.wait_for_snapshot()
    winner.write("second")
    new.start()
    with new.operate(
        {"move its data directory": new.discard_data}, HOST=winner.address
    ) as operator:
        operator.resolve_refusal("was recovered twice", *RESUME)


@pytest.mark.parametrize("is_claim_in_plan", [True, False])
def test_discarded_attempt(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, *, is_claim_in_plan: bool
) -> None:
    node.kill()
    restore = partial(new.must, *new.recover_command, *YES, "--others-destroyed")
    if not is_claim_in_plan:
        restore()
    attempt = site.add_machine()
    recover(attempt, "--paused", "--others-destroyed")
    wait(lambda: attempt.get("/v1/status")["fencing"] == "serving", every_s=0.1)
    attempt.kill()
    if is_claim_in_plan:
        restore()
    new.start()
    with new.operate({"stop this node": new.stop}, situation="permanently gone") as operator:
        operator.resolve_warning("has claimed")


def test_confirmation_without_the_destination(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.kill()
    new.must(*new.recover_command, *YES, "--others-destroyed")
    with new.operate({"restore access": move_away(site.store)}) as operator:
        new.start()
        operator.resolve_warning("cannot be ruled out")


@pytest.fixture
def emptied(site: OperatedSite) -> SiteMachine:
    """Return a machine with a handwritten server.yaml that has lost its data directory."""
    machine = site.add_machine()
    machine.must("key", "generate", site.kit)
    machine.install_key()
    start_empty_cluster(machine)
    machine.write("first")
    machine.discard_data()
    return machine


def start_empty_cluster(machine: SiteMachine) -> None:
    """Create a cluster while the backup disk is not mounted, so that no backups prevent it."""
    mount = move_away(machine.site.store)
    machine.site.store.mkdir()
    machine.must("cluster", "bootstrap")
    machine.site.store.rmdir()
    mount()
    machine.start()
    machine.wait_for_snapshot()


def test_start_without_a_data_directory(emptied: SiteMachine) -> None:
    with emptied.operate(situation="permanently gone") as operator:
        operator.resolve_refusal("is empty", "server")


def test_start_without_a_data_directory_or_backup_disk(
    site: OperatedSite, emptied: SiteMachine
) -> None:
    mount = move_away(site.store)
    with emptied.operate({"mount": mount}, situation="after a loss") as operator:
        operator.commands_max += 1  # The restore is repeated once the disk is mounted.
        operator.resolve_refusal("is empty", "server")


def test_empty_cluster_over_earlier_backups(emptied: SiteMachine) -> None:
    start_empty_cluster(emptied)
    with emptied.operate() as operator:
        operator.resolve_warning("--latest --online")


def test_two_clusters_with_one_name(site: OperatedSite, emptied: SiteMachine) -> None:
    earlier_id = site.list_snapshots()[0].name.split("-")[-2]
    start_empty_cluster(emptied)
    emptied.discard_data()
    ids = re.compile(rf"(?<=[:,] ){earlier_id}|(?<=also hold )\S+")
    with emptied.operate(
        situation="export the other", accepted_loss="--accept-older", ID=ids, FILE="other.tar.gz"
    ) as operator:
        # At a terminal, the restore asks whether the old machines are destroyed.
        command = (*LATEST, "--key-file", site.kit, "--others-destroyed")
        operator.resolve_refusal("clusters called", *command)
        if not (site.directory / "other.tar.gz").exists():
            operator.resolve_alert("timeline_conflict")


def test_latest_without_a_data_directory(node: SiteMachine) -> None:
    node.discard_data()
    with node.operate() as operator:
        operator.resolve_refusal("destination", *LATEST)


def test_init_over_earlier_backups(node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    with new.operate() as operator:
        operator.resolve_refusal("already has backups", *new.init_command, "--kit", "new.kit")


def test_recovery_on_a_machine_with_a_node(node: SiteMachine) -> None:
    node.write("second", flush=False)
    node.kill()
    with node.operate({"start its server": lambda: ["server"]}) as operator:
        operator.resolve_refusal("already belongs to a node", *node.recover_command)


def test_recovery_over_other_settings(node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    new.write_config()
    with new.operate({"move it aside": partial(move_away, new.config_file)}) as operator:
        operator.resolve_refusal("has other settings", *new.recover_command)


def test_recovery_with_the_wrong_key(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.kill()
    new.must("key", "generate", "other.key")
    with new.operate(FILE=site.kit) as operator:
        operator.resolve_refusal("needs key", *new.recover_command, "--key-file", "other.key")


@pytest.mark.parametrize("has_copy", [True, False])
def test_recovery_across_a_gap(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, *, has_copy: bool
) -> None:
    node.write("second")
    segment = site.list_segments()[-1]
    node.write("third")
    node.kill()
    put_back = move_away(segment)
    if has_copy:
        scenario = new.operate({"put the change segments back": put_back})
    else:
        site.writes -= {"second", "third"}
        scenario = new.operate(accepted_loss="--allow-older")
    with scenario as operator:
        operator.resolve_refusal("changes are missing", *new.recover_command)


def test_recovery_with_a_damaged_snapshot(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.kill()
    [snapshot] = site.list_snapshots()
    put_back = partial(snapshot.write_bytes, snapshot.read_bytes())
    corrupt(snapshot)
    with new.operate({"another copy": put_back}) as operator:
        operator.resolve_refusal("is intact", *new.recover_command)


def test_rehearsal_that_was_meant_as_a_recovery(node: SiteMachine, new: SiteMachine) -> None:
    node.kill()
    recover(new, "--rehearsal")

    def start_over() -> list[object]:
        new.kill()
        shutil.rmtree(new.directory)
        return [*new.recover_command]

    with new.operate(
        {"restore into an empty data directory without --rehearsal": start_over}
    ) as operator:
        operator.resolve_refusal("is a rehearsal", "backup", "run")


def fork_history(node: SiteMachine, new: SiteMachine) -> None:
    """Recover the cluster while it is only switched off, write to the copy, and switch back."""
    node.kill()
    recover(new, "--others-destroyed")
    new.wait_for_snapshot()
    new.write("on-the-copy")
    new.kill()
    node.start()
    node.write("second", flush=False)
    node.skip_time(HOUR_S)
    node.run("backup", "run")


def test_old_cluster_that_returns_after_a_recovery(node: SiteMachine, new: SiteMachine) -> None:
    fork_history(node, new)
    other = re.compile(r"also hold (\S+)")
    with node.operate(accepted_loss="--accept-older", ID=other, FILE="other.tar.gz") as operator:
        operator.resolve_alert("timeline_conflict")
        node.must("snapshot", "restore-object", "other.tar.gz", "setting/on-the-copy", "--yes")


def test_recovery_from_conflicting_timelines(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    fork_history(node, new)
    node.kill()
    site.writes.remove("on-the-copy")  # Only one timeline can continue.
    third = site.add_machine()
    with third.operate(ID=re.compile(r"\w+-g1-\w+")) as operator:
        operator.resolve_refusal("conflicting timelines", *third.recover_command)


def test_recovery_from_a_former_destination(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    moved = site.directory / "moved"
    moved.mkdir()
    node.share_backups(
        storage=[{"type": "local", "path": str(path)} for path in (site.store, moved)]
    )
    node.must("backup", "run")
    node.share_backups(storage={"type": "local", "path": str(moved)})
    node.must("backup", "run")
    node.write("second")
    node.kill()
    with new.operate({"mount its disk": move_away(moved)}) as operator:
        operator.resolve_refusal("moved", *new.recover_command)


@pytest.fixture
def pair(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> Path:
    """Let `new` join, and return a snapshot with a write that the cluster has since deleted."""
    new.must("join", node.address)
    new.start()
    wait(lambda: [each["role"] for each in new.get("/v1/status")["members"]] == ["voter"] * 2)
    path = site.directory / "saved.tar.gz"
    node.must("snapshot", "save", path)
    with node.connect() as client:
        client.settings.delete("first")
    return path


def test_restore_while_another_node_runs(node: SiteMachine, new: SiteMachine, pair: Path) -> None:
    node.kill()
    wait(lambda: not new.get("/v1/status")["has_quorum"], every_s=0.1)
    with node.operate({STOP: new.stop}, situation="If those are") as operator:
        operator.resolve_refusal("nodes of this cluster are running", "snapshot", "restore", pair)


def test_undo_after_another_node_has_joined(
    node: SiteMachine, new: SiteMachine, pair: Path
) -> None:
    node.write("first")
    node.write("second")
    node.site.close()
    node.must("snapshot", "restore", pair, *YES)
    node.start()
    new.start()
    wait(lambda: [each["role"] for each in node.get("/v1/status")["members"]] == ["voter"] * 2)
    node.site.close()
    with node.operate(situation="If those are") as operator:
        operator.resolve_refusal("joined the restored generation", "snapshot", "undo-restore")


def test_overridden_attempt_that_returns(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.kill()
    recover(new, "--paused", "--others-destroyed")
    wait(lambda: new.get("/v1/status")["fencing"] == "serving", every_s=0.1)
    new.kill()
    winner = site.add_machine()
    recover(winner)
    winner.must(*RESUME)
    winner.write("second")
    new.start()
    with new.operate(
        {"move its data directory": new.discard_data}, HOST=winner.address
    ) as operator:
        operator.resolve_refusal("declared this recovery destroyed", "cluster", "resume")


def test_file_restore_on_a_new_machine(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.must("snapshot", "save", "saved.tar.gz")
    node.kill()
    sample = (ROOT / "examples/deploy/server.yaml").read_text()
    new.directory.mkdir()
    new.config_file.write_text(sample.replace("/etc/heroctl", str(new.directory)))
    shutil.copy(site.kit, new.key_file)
    options = ("--data-dir", new.data_dir, "--address", new.address, *YES)
    with new.operate() as operator:
        operator.resolve_refusal("may still exist", "snapshot", "restore", "saved.tar.gz", *options)


def test_recovery_with_a_damaged_newest_snapshot(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.write("second", flush=False)
    node.must("backup", "run")
    node.kill()
    snapshot = site.list_snapshots()[-1]
    put_back = partial(snapshot.write_bytes, snapshot.read_bytes())
    corrupt(snapshot)
    segments = [move_away(path) for path in site.list_segments()]
    with new.operate(
        {"another copy": lambda: all(each() for each in (put_back, *segments))}
    ) as operator:
        operator.resolve_refusal("that snapshot has revision", *new.recover_command)


def test_recovery_turns_backups_on_again(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    node.share_backups(enabled=False, continuous=None)
    node.must("snapshot", "save", "last.tar.gz")
    node.kill()
    saved = outline(site.directory / "last.tar.gz")
    head = saved.manifest.header
    position = head.cluster_name, head.cluster_id, 1, head.revision, head.created_ms
    shutil.copy(
        site.directory / "last.tar.gz", site.store / build_archive_name(*position, saved.sha256)
    )
    recover(new, "--others-destroyed")
    wait(lambda: [*site.store.glob("*-g2-*.tar.gz")], every_s=0.1)


def move_backups(node: SiteMachine) -> None:
    moved = node.site.directory / "moved"
    moved.mkdir()
    node.share_backups(storage={"type": "local", "path": str(moved)})
    node.must("backup", "run")


def has_move_alert(node: SiteMachine) -> bool:
    return any(alert["name"] == "backup_moved" for alert in node.get("/v1/status")["alerts"])


@pytest.mark.parametrize("is_mount_point", [False, True])
def test_move_marker_is_retried_after_a_restart(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, is_mount_point: bool
) -> None:
    bring_back = move_away(site.store)
    if is_mount_point:
        site.store.mkdir()
    move_backups(node)
    wait(lambda: has_move_alert(node), every_s=0.1)
    node.write("second")
    node.stop()
    if is_mount_point:
        site.store.rmdir()
    bring_back()
    node.start()
    wait(lambda: [*site.store.glob("*.moved")] and not has_move_alert(node), every_s=0.1)
    node.kill()
    assert "moved away" in new.run(*new.recover_command, *YES).stderr


@pytest.mark.parametrize("begins_with_old_kit", [False, True])
def test_move_away_from_a_lost_destination(
    site: OperatedSite, node: SiteMachine, begins_with_old_kit: bool
) -> None:
    move_away(site.store)
    move_backups(node)
    wait(lambda: has_move_alert(node), every_s=0.1)
    new_kit = site.directory / "new-kit"
    with node.operate(FILE=new_kit) as operator:
        if begins_with_old_kit:
            operator.resolve_refusal("this kit is outdated", "key", "confirm", site.kit)
        else:
            operator.resolve_alert("backup_moved")
        site.kit = new_kit
        site.store = site.directory / "moved"


def test_move_through_a_restart(site: OperatedSite) -> None:
    """The node no longer knows the old destination, so only a new kit helps."""
    node = site.add_machine()
    node.must("key", "generate", site.kit)
    node.install_key()
    node.must("cluster", "bootstrap")
    node.start()
    node.wait_for_snapshot()
    node.must("key", "confirm", site.kit)
    node.stop()
    site.store = site.directory / "moved"
    site.store.mkdir()
    node.install_key()
    node.start()
    with node.operate(FILE=site.directory / "new-kit") as operator:
        operator.resolve_alert("backup_moved")
