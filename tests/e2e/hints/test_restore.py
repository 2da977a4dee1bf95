"""Follow the advice of each refusal of a restore on a machine that has a node."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from tests.harness.operators.operated_site import (
    YES,
    OperatedSite,
    SiteMachine,
    corrupt,
    move_away,
)

RESTORE = ("snapshot", "restore")
LATEST = (*RESTORE, "--latest")
UNDO = ("snapshot", "undo-restore")
STOP = "stop the heroctl server process"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[OperatedSite]:
    with closing(OperatedSite(tmp_path)) as created:
        yield created


@pytest.fixture
def node(site: OperatedSite) -> SiteMachine:
    return site.create_cluster()


@pytest.fixture
def archive(site: OperatedSite, node: SiteMachine) -> Path:
    """Save a snapshot, and then delete a write that only a restore can bring back."""
    path = site.directory / "saved.tar.gz"
    node.must("snapshot", "save", path)
    with node.connect() as client:
        client.settings.delete("first")
    return path


def test_restore_while_the_node_runs(node: SiteMachine, archive: Path) -> None:
    with node.operate({STOP: node.stop}) as operator:
        operator.resolve_refusal("is in use", *RESTORE, archive)


def test_forced_bootstrap_with_a_quorum(node: SiteMachine, archive: Path) -> None:
    with node.operate() as operator:
        operator.resolve_refusal("has a quorum", *RESTORE, archive, "--force-bootstrap")


def test_repeated_forced_bootstrap(node: SiteMachine, archive: Path) -> None:
    node.stop()
    node.must(*RESTORE, archive, "--force-bootstrap", *YES)
    node.start()
    node.write("second", flush=False)
    node.stop()
    with node.operate() as operator:
        operator.resolve_refusal("was restored here", *RESTORE, archive, "--force-bootstrap")


@pytest.mark.parametrize(
    ("mistake", "refusal", "phrase"),
    [
        (("--expect-sha256", "0" * 64), "was expected", "not the expected file"),
        (("--without", "ext-shop"), "cannot apply --without", "remove it from --without"),
        (("--confirm-cluster", "other"), "but this is cluster", "on the right machine"),
    ],
    ids=["checksum", "section", "name"],
)
def test_wrong_option(
    node: SiteMachine, archive: Path, mistake: tuple[str, str], refusal: str, phrase: str
) -> None:
    command = [*RESTORE, archive, "--online"]
    with node.operate({phrase: lambda: command}, FILE=archive) as operator:
        operator.resolve_refusal(refusal, *command, *mistake)


def test_archive_of_another_cluster(site: OperatedSite, node: SiteMachine, archive: Path) -> None:
    node.discard_data()
    shutil.rmtree(site.store)
    site.store.mkdir()
    node.must(*node.init_command)
    with node.operate() as operator:
        operator.resolve_refusal("is from another cluster", *RESTORE, archive)


def test_unencrypted_archive(site: OperatedSite, node: SiteMachine) -> None:
    path = site.directory / "plain.tar.gz"
    node.must("snapshot", "save", path, "--unencrypted")
    with node.operate() as operator:
        operator.resolve_refusal("is not encrypted", *RESTORE, path, "--online")


def test_wrong_key(site: OperatedSite, node: SiteMachine, archive: Path) -> None:
    node.must("key", "generate", "other.key")
    node.stop()
    with node.operate(FILE=site.kit) as operator:
        operator.resolve_refusal("needs key", *RESTORE, archive, "--key-file", "other.key")


def test_damaged_file(node: SiteMachine, archive: Path) -> None:
    copy_again = partial(archive.write_bytes, archive.read_bytes())
    corrupt(archive)
    with node.operate({"another copy": copy_again}) as operator:
        operator.resolve_refusal("saved.tar.gz", *RESTORE, archive, "--online")


def test_paused_cluster(node: SiteMachine, archive: Path) -> None:
    node.must(*RESTORE, archive, "--online", "--paused", *YES)
    with node.operate() as operator:
        operator.resolve_refusal("the cluster is paused", "backup", "run")


def test_unmounted_destination(site: OperatedSite, node: SiteMachine) -> None:
    node.stop()
    with node.operate({"mount its disk": move_away(site.store)}) as operator:
        operator.resolve_refusal("store", *LATEST)


def test_empty_mount_point(site: OperatedSite, node: SiteMachine) -> None:
    node.stop()
    mount = move_away(site.store)
    site.store.mkdir()
    with node.operate({"mount its disk": mount}) as operator:
        operator.resolve_refusal("there is no snapshot of this cluster", *LATEST)


def test_lost_segment_that_the_running_cluster_still_has(
    site: OperatedSite, node: SiteMachine
) -> None:
    before = set(site.list_segments())
    node.write("second")
    lost = set(site.list_segments()) - before
    node.write("third")
    for path in lost:
        path.unlink()
    with node.operate(accepted_loss="acknowledge revisions_lost") as operator:
        operator.resolve_refusal("missing", *LATEST, "--online")


def test_revision_that_is_not_stored(node: SiteMachine) -> None:
    node.stop()
    with node.operate(accepted_loss="--allow-older") as operator:
        operator.resolve_refusal("is not stored", *RESTORE, "--before", 100_000)


def test_time_before_the_oldest_snapshot(node: SiteMachine) -> None:
    with node.operate() as operator:
        operator.resolve_refusal(
            "before the oldest", *RESTORE, "--online", "--at", "2020-01-01T00:00:00Z"
        )


def test_undo_while_the_node_runs(node: SiteMachine, archive: Path) -> None:
    node.write("first")
    node.write("second")
    node.stop()
    node.must(*RESTORE, archive, *YES)
    node.start()
    with node.operate({STOP: node.stop}) as operator:
        operator.resolve_refusal("is in use", *UNDO)


@pytest.mark.parametrize(
    ("was_restored_offline", "refusal"),
    [(False, "was not restored on this node"), (True, "an online restore followed")],
    ids=["first", "later"],
)
def test_undo_of_an_online_restore(
    node: SiteMachine, archive: Path, *, was_restored_offline: bool, refusal: str
) -> None:
    if was_restored_offline:
        node.stop()
        node.must(*RESTORE, archive, *YES)
        node.start()
    node.write("first", flush=False)
    node.write("second", flush=False)
    node.must(*RESTORE, archive, "--online", *YES)
    node.stop()
    with node.operate({"start the node": node.start}, FILE=node.find_safety_copy()) as operator:
        operator.resolve_refusal(refusal, *UNDO)


def test_second_undo(node: SiteMachine, archive: Path) -> None:
    node.stop()
    node.must(*RESTORE, archive, *YES)
    node.must(*UNDO, *YES)
    with node.operate(FILE=node.find_safety_copy()) as operator:
        operator.resolve_refusal("was already undone", *UNDO)


def test_undo_without_the_replaced_generation(node: SiteMachine, archive: Path) -> None:
    node.write("first")
    node.write("second")
    node.stop()
    node.must(*RESTORE, archive, *YES)
    [replaced] = node.data_dir.glob("*/1-*")
    shutil.rmtree(replaced)
    with node.operate() as operator:
        operator.resolve_refusal("is no longer on this node", *UNDO)


def test_undo_of_a_recovery(node: SiteMachine, archive: Path) -> None:
    node.kill()
    new = node.site.add_machine()
    new.must(*new.recover_command, *YES)
    with new.operate(FILE=archive) as operator:
        operator.resolve_refusal("was empty before the restore", *UNDO)


def test_lost_last_segment_that_the_running_cluster_still_has(
    site: OperatedSite, node: SiteMachine
) -> None:
    before = set(site.list_segments())
    node.write("second")
    for path in set(site.list_segments()) - before:
        path.unlink()
    with node.operate(accepted_loss="acknowledge revisions_lost") as operator:
        operator.resolve_refusal("the backups end at", *LATEST, "--online")


def test_rehearsal_over_a_real_node(site: OperatedSite, node: SiteMachine) -> None:
    node.stop()
    rehearsal = [*RESTORE, site.list_snapshots()[-1], "--rehearsal"]
    elsewhere = [*rehearsal, "--data-dir", site.directory / "rehearsal"]
    with node.operate({"its own server.yaml and data directory": lambda: elsewhere}) as operator:
        operator.resolve_refusal("needs an empty data directory", *rehearsal)


def test_real_restore_over_a_rehearsal(node: SiteMachine, archive: Path) -> None:
    node.discard_data()
    node.must(*RESTORE, archive, "--rehearsal", *YES)
    manual_steps = {"an empty data directory": node.discard_data}
    with node.operate(manual_steps, situation="for a real recovery") as operator:
        operator.resolve_refusal("belongs to a rehearsal", *RESTORE, archive)


@pytest.mark.long
@pytest.mark.parametrize(
    ("report", "refusal"),
    [("report.doc", "unsupported"), ("old.json", "already exists"), ("no/a.json", "not exist")],
    ids=["extension", "file", "directory"],
)
def test_unusable_report_path(node: SiteMachine, archive: Path, report: str, refusal: str) -> None:
    archive.with_name("old.json").touch()
    command = [*RESTORE, archive, "--online", "--report"]
    with node.operate({"choose another name": lambda: [*command, "new.json"]}) as operator:
        operator.resolve_refusal(refusal, *command, report)
        assert archive.with_name("new.json").exists()


@pytest.mark.long
@pytest.mark.parametrize("option", ["--latest", "--at"])
def test_newest_state_before_a_gap(site: OperatedSite, node: SiteMachine, option: str) -> None:
    before = set(site.list_segments())
    node.write("second")
    lost = set(site.list_segments()) - before
    node.write("third")
    node.kill()
    for path in lost:
        path.unlink()
    site.writes = {"first"}
    target = [option] if option == "--latest" else [option, datetime.now(UTC).isoformat()]
    with node.operate(situation="name the newest state") as operator:
        operator.resolve_refusal("missing", *RESTORE, *target)
