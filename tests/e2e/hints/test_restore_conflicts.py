"""Follow the advice when a restore meets another change, or data that it cannot apply."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core import CallStamp, ControlPlane, Extension, TableView
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.snapshot.manifest import SECTIONS
from tests.harness.injectors.breakpoints import Breakpoint
from tests.harness.operators.operated_site import YES, OperatedSite, SiteMachine
from tests.harness.polling import wait

pytestmark = pytest.mark.long

RESTORE = ("snapshot", "restore")
PROMPT = "heroctl_cli.backups.restores.read_confirmation"
REVIEW = "heroctl_cli.backups.restores.confirm_restore"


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


@pytest.fixture
def archive(site: OperatedSite, node: SiteMachine) -> Path:
    """Save a snapshot, and then delete a write that only a restore can bring back."""
    path = site.directory / "saved.tar.gz"
    node.must("snapshot", "save", path)
    with node.connect() as client:
        client.settings.delete("first")
    return path


def do_nothing() -> None:
    """Take no step before the operator repeats the command."""


def wait_for_quorum(machine: SiteMachine, *, expected: bool) -> None:
    wait(lambda: machine.get("/v1/status")["has_quorum"] == expected, every_s=0.1)


def test_forced_bootstrap_on_a_node_that_has_not_joined(
    node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    new.must("join", node.address)
    node.kill()
    new.start()
    with new.operate() as operator:
        new.must(*RESTORE, archive, "--force-bootstrap", *YES)
        operator.resolve_warning("UNCONFIRMED")


def test_quorum_that_returns_during_a_forced_bootstrap(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    new.join(node)
    site.close()
    # The first call is for the plan.
    opened = Breakpoint(site, "heroctl_core.node.restores.lifecycle._open_restore_archive", call=2)
    node.start()
    with (
        node.operate() as operator,
        opened.interleave(lambda: (new.start(), node.write("first", flush=False))),
    ):
        operator.resolve_refusal("has a quorum again", *RESTORE, archive, "--force-bootstrap", *YES)


def test_plan_that_a_restart_discards(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    new.join(node)
    site.close()
    node.start()
    with (
        node.operate({"run the restore again": do_nothing, "Start them": new.start}) as operator,
        Breakpoint(site, REVIEW).interleave(node.restart),
    ):
        command = (*RESTORE, archive, "--force-bootstrap", *YES)
        operator.resolve_refusal("no longer has restore plan", *command)


def test_state_that_changes_after_the_plan(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    def write_with_a_brief_quorum() -> None:
        new.start()
        node.write("second", flush=False)
        new.kill()
        wait(lambda: node.get("/v1/status")["mode"] == "READ_ONLY", every_s=0.1)

    new.join(node)
    site.close()
    node.start()
    with (
        node.operate({"run it again": do_nothing, "Start them": new.start}) as operator,
        Breakpoint(site, REVIEW).interleave(write_with_a_brief_quorum),
    ):
        command = (*RESTORE, archive, "--force-bootstrap", *YES)
        operator.resolve_refusal("changed since this plan", *command)
        node.must("snapshot", "restore-object", node.find_safety_copy(), "setting/second", "--yes")


def test_directory_that_is_filled_after_the_plan(
    site: OperatedSite, node: SiteMachine, archive: Path
) -> None:
    node.discard_data()
    command = (*RESTORE, archive, *YES, "--others-destroyed")
    with (
        node.operate({"run the restore again": do_nothing}) as operator,
        Breakpoint(site, REVIEW).interleave(partial(node.must, *command)),
    ):
        operator.resolve_refusal("was empty when the restore was planned", *command)


@pytest.mark.parametrize(
    ("step", "options"),
    [(REVIEW, ["--verbose"]), ("heroctl_cli.backups.online_restore._fetch_epoch", [])],
    ids=["with a plan", "without a plan"],
)
def test_restore_that_another_one_overtakes(
    site: OperatedSite, node: SiteMachine, archive: Path, step: str, options: list[str]
) -> None:
    node.must("snapshot", "save", "other.tar.gz")
    overtake = partial(node.must, *RESTORE, "other.tar.gz", "--online", *YES)
    with (
        node.operate({"run it again": do_nothing}) as operator,
        Breakpoint(site, step).interleave(overtake),
    ):
        operator.resolve_refusal(
            "after this restore began", *RESTORE, archive, "--online", *YES, *options
        )


def test_restore_while_another_one_runs(
    site: OperatedSite, node: SiteMachine, archive: Path
) -> None:
    node.must("snapshot", "save", "other.tar.gz")
    staged = Breakpoint(site, "heroctl_core.recovery.applying.execution.write_view")
    node.restart()
    wait_for_quorum(node, expected=True)
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(node.must, *RESTORE, "other.tar.gz", "--online", *YES)
        staged.wait_until_reached()
        manual_steps = {"wait for it to finish": lambda: (staged.release(), other.result())}
        with node.operate(manual_steps) as operator:
            operator.resolve_refusal("another restore into", *RESTORE, archive, "--online")


def test_forced_bootstrap_while_another_one_runs(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    new.join(node)
    site.close()
    staged = Breakpoint(site, "heroctl_core.recovery.applying.execution.write_view")
    node.start()
    command = (*RESTORE, archive, "--force-bootstrap", *YES)
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(node.must, *command)
        staged.wait_until_reached()
        manual_steps = {
            "wait until it is done": lambda: (staged.release(), other.result()),
            "Start them": new.start,
        }
        with node.operate(manual_steps) as operator:
            operator.resolve_refusal("another restore into this node", *command)


def test_undo_to_an_incomplete_generation(node: SiteMachine, archive: Path) -> None:
    node.write("first")
    node.write("second")
    node.stop()
    with closing(RaftLog.open(next(node.data_dir.glob("generations/*/log")))) as log:
        log.append(b"\x00\xc1", log.last_index + 1, log.term)  # This entry cannot be decoded.
        log.sync()
    node.must(*RESTORE, archive, *YES)
    with node.operate() as operator:
        operator.resolve_refusal("cannot be restored completely", "snapshot", "undo-restore")


def set_flag(rows: TableView, payload: bytes, stamp: CallStamp) -> dict[str, bytes | None]:
    return {"flag": payload or None}


def restart_with_extension(node: SiteMachine, version: int) -> None:
    open_node = partial(
        ControlPlane.open, extensions=[Extension("flags", set_flag, version=version)]
    )
    node.site.constants["heroctl_cli.commands.server.ControlPlane"] = SimpleNamespace(
        open=open_node
    )
    node.restart()


def test_rows_of_a_newer_extension(site: OperatedSite, node: SiteMachine) -> None:
    node.stop()
    path = site.directory / "saved.tar.gz"
    newer = Extension("flags", set_flag, version=2)
    with ControlPlane.open(node.config_file, extensions=[newer]) as plane:
        plane.extensions["flags"].call(b"on")
        plane.snapshot.save(path)
        plane.extensions["flags"].call(b"")
        plane.settings.delete("first")
    restart_with_extension(node, 1)
    upgrade = partial(restart_with_extension, node, 2)
    with node.operate({"start the node with version 2": upgrade}) as operator:
        operator.resolve_refusal("were written by version 2", *RESTORE, path, "--online")


def test_archive_of_a_newer_format(site: OperatedSite, node: SiteMachine, archive: Path) -> None:
    """An older release is imitated by lowering the newest format that it reads."""
    node.stop()
    newest_format = "heroctl_core.snapshot.manifest.FORMAT"
    site.constants[newest_format] = 0
    with node.operate({"install heroctl": partial(site.constants.pop, newest_format)}) as operator:
        operator.resolve_refusal("written by heroctl", *RESTORE, archive)


@pytest.mark.parametrize(
    ("constant", "value", "refusal"),
    [
        ("manifest.SECTIONS", {}, "is not known to this heroctl"),
        ("manifest.SECTIONS", dict.fromkeys(SECTIONS, 0), "has schema version"),
        ("change_segment.FORMAT", 0, "reads format 0"),
        ("file_keys._WRAPPED_BYTES", {"older": 40}, "the file key is wrapped by"),
    ],
    ids=["section", "schema", "segment", "key"],
)
def test_backups_of_a_newer_release(
    node: SiteMachine, new: SiteMachine, constant: str, value: object, refusal: str
) -> None:
    node.kill()
    constants = node.site.constants
    name = f"heroctl_core.snapshot.{constant}"
    constants[name] = value
    phrases = ("install heroctl", "install the heroctl release")
    with new.operate(dict.fromkeys(phrases, lambda: constants.pop(name))) as operator:
        operator.resolve_refusal(refusal, *new.recover_command)


def type_cluster_name(_question: str, expected: str, **_: object) -> str:
    return expected


def test_losses_that_change_at_the_prompt(
    site: OperatedSite, node: SiteMachine, archive: Path
) -> None:
    site.constants[PROMPT] = type_cluster_name
    with (
        node.operate({"run it again": do_nothing}) as operator,
        Breakpoint(site, REVIEW).interleave(partial(node.write, "second")),
    ):
        operator.resolve_refusal("changed since this plan", *RESTORE, archive, "--online")
        node.must("snapshot", "restore-object", node.find_safety_copy(), "setting/second", "--yes")


def test_too_many_writes(site: OperatedSite, node: SiteMachine, archive: Path) -> None:
    site.constants[PROMPT] = type_cluster_name
    site.constants["heroctl_core.recovery.applying.execution._SWITCH_ATTEMPTS"] = 1
    compared = Breakpoint(site, "heroctl_core.recovery.applying.execution.check_losses_unchanged")
    node.restart()
    wait_for_quorum(node, expected=True)
    with (
        node.operate({"stop the busiest writers": do_nothing}) as operator,
        compared.interleave(partial(node.write, "first", flush=False)),
    ):
        operator.resolve_refusal("too many writes", *RESTORE, archive, "--online")


def test_interrupted_staging(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    def lose_quorum() -> None:
        new.kill()
        wait_for_quorum(node, expected=False)

    def regain_quorum() -> None:
        new.start()
        wait_for_quorum(node, expected=True)

    begun = Breakpoint(site, "heroctl_core.recovery.applying.online_target.replace_shared_config")
    node.restart()
    new.join(node)
    with (
        node.operate({"bring the missing nodes back": regain_quorum}) as operator,
        begun.interleave(lose_quorum),
    ):
        operator.resolve_refusal("was interrupted", *RESTORE, archive, "--online", *YES)


def test_forced_bootstrap_that_is_not_serving_yet(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, archive: Path
) -> None:
    new.join(node)
    site.close()
    site.constants["heroctl_core.node.restores.lifecycle._SERVING_TIMEOUT_S"] = 0
    node.start()
    with node.operate({"Start them": new.start}) as operator:
        operator.resolve_refusal("still not serving", *RESTORE, archive, "--force-bootstrap")


def test_forced_bootstrap_that_ends_contested(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    third = site.add_machine()
    new.join(node)
    third.join(node)
    node.must("snapshot", "save", "saved.tar.gz")
    site.close()
    staged = Breakpoint(site, "heroctl_core.recovery.applying.execution.write_view")
    node.start()

    def form_quorum() -> None:
        new.start()
        third.start()
        new.write("second", flush=False)

    remove = partial(new.run, "cluster", "remove", node.get("/v1/status")["member_id"], "--yes")
    manual_steps = {"on a voter: heroctl cluster remove": remove}
    with (
        node.operate(manual_steps, accepted_loss="yield", FILE="given-up.tar.gz") as operator,
        staged.interleave(form_quorum),
    ):
        operator.resolve_refusal("CONTESTED", *RESTORE, "saved.tar.gz", "--force-bootstrap", *YES)
