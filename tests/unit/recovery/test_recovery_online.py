"""A restore into a cluster that goes on: one embedded node, and what becomes of failures."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from stopped_nodes import KEY, StoppedNode, rows

from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import (
    CommandRejected,
    Damaged,
    EpochChanged,
    FileFault,
    NotApplied,
    RecoveryError,
)
from heroctl_core.recovery import execution
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.online_target import RunningClusterTarget
from heroctl_core.snapshot.archive import open_archive, outline
from heroctl_core.state.cluster_commands import AbortRestore, StageRows
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Rejected
from heroctl_core.state.staging import ABANDONED_MS
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator

ROOT = Actor("root", operator=True, source="test")


@pytest.fixture
def source(tmp_path: Path) -> StoppedNode:
    """Another cluster, whose archive is restored."""
    return StoppedNode(tmp_path / "source").begin().fill()


@pytest.fixture
def archive(source: StoppedNode, tmp_path: Path) -> Path:
    return source.save(tmp_path / "snap.tar.gz")


@pytest.fixture
def plane(tmp_path: Path) -> Iterator[ControlPlane]:
    """A running node with a job and a secret of its own, and the same backup key."""
    key_file = tmp_path / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    with ControlPlane.open(data_dir=tmp_path / "node", key_file=key_file) as plane:
        plane.jobs.put("mine", {"image": "mine:1"})
        plane.secrets.put("mine", b"own")
        yield plane


def confirmed(archive: Path, **more: bool) -> RestoreOptions:
    """The operator's word that an archive of another cluster is meant."""
    return RestoreOptions(
        confirm_cluster=outline(archive).manifest.header.cluster_id, by="root", **more
    )


def test_the_archives_rows_in_place_of_all(
    plane: ControlPlane, source: StoppedNode, archive: Path
) -> None:
    """Secrets open, also those that are written afterwards; the cluster keeps its id and its
    generation, and a watcher is told that the state is another one. A safety copy has the former
    state."""
    before, watch = plane.status(), plane.watch("jobs/")
    report = plane.lifecycle.restore_online(archive, confirmed(archive, paused=True), ROOT)
    restored = plane.view()
    assert rows(restored) == {**rows(source.view()), **_of_backups(restored)}
    assert plane.secrets.get("db-password").value == b"hunter2"
    plane.secrets.put("later", b"new")
    assert plane.secrets.get("later").value == b"new"
    after = plane.status()
    assert (after.raft.cluster_id, after.generation) == (before.raft.cluster_id, before.generation)
    assert (after.epoch, after.is_paused) == (before.epoch + 1, True)
    with pytest.raises(EpochChanged):
        next(iter(watch))
    copy = report.to_json()["safety_copy"]
    plane.lifecycle.restore_online(Path(copy), RestoreOptions(), ROOT)
    assert [job.name for job in plane.jobs.list()] == ["mine"]
    assert plane.secrets.get("mine").value == b"own"


def _of_backups(view: object) -> dict[tuple[str, str], bytes]:
    """The cluster's own records, which are in no archive."""
    found = {("backups", key): row for key, row in view.items("backups")}  # type: ignore[attr-defined]
    assert ("backups", "paused") in found  # a slow test also has the record of the node's settings
    return found


def test_a_section_is_left_out(plane: ControlPlane, archive: Path) -> None:
    """Its rows neither come back nor stay."""
    plane.metrics.append("cpu", [(plane.status().raft.mode_since_ms, 1.0)])
    options = replace(confirmed(archive), without=("metrics",))
    report = plane.lifecycle.restore_online(archive, options, ROOT).to_json()
    assert report["without"] == {"metrics": 0}
    assert plane.view().count("metrics") == 0
    assert plane.view().count("jobs") == 2


def test_who_may_and_what_is_asked_first(plane: ControlPlane, archive: Path) -> None:
    """The right restore on snapshot; and the archive's id where it is of another cluster. A dry run
    changes nothing."""
    with pytest.raises(CommandRejected, match="may not restore snapshot"):
        plane.lifecycle.restore_online(archive, RestoreOptions(), Actor("ci"))
    with pytest.raises(RecoveryError, match="the archive is from another cluster"):
        plane.lifecycle.restore_online(archive, RestoreOptions(), ROOT)
    revision = plane.revision
    plan = plane.lifecycle.restore_online(archive, confirmed(archive, dry_run=True), ROOT)
    assert plan.to_json()["nodes"] == {"node-1": "switches to the restored state and keeps running"}
    assert plane.revision == revision


def test_a_secret_under_way_is_never_kept_closed(plane: ControlPlane, archive: Path) -> None:
    """Sealed by the former keyring and applied after the restore, it is refused."""
    late = plane.secrets.put_command("late", b"value")
    plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    outcome = plane.submit(late).result()
    assert isinstance(outcome, Rejected)
    assert (outcome.reason, plane.status().rows["secrets"]) == ("conflict", 1)


Acts = list[Callable[[], object]]


def before_each(monkeypatch: pytest.MonkeyPatch, step: str) -> Acts:
    """What is done just before this step of a restore, one of them each time."""
    acts: Acts = []
    inner = getattr(RunningClusterTarget, step)

    def late(*args: object) -> object:
        if acts:
            acts.pop(0)()
        return inner(*args)

    monkeypatch.setattr(RunningClusterTarget, step, late)
    return acts


@pytest.fixture
def at_the_end(monkeypatch: pytest.MonkeyPatch) -> Acts:
    """What is done just before the rows are put in place."""
    return before_each(monkeypatch, "switch")


@pytest.mark.parametrize("step", ["refresh_state", "switch"])
def test_every_write_before_it_is_counted_and_kept(
    plane: ControlPlane, archive: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """While the rows are sent, and after the safety copy, which has it in the end. Each restore has
    an id and a report of its own."""
    ids, acts = set(), before_each(monkeypatch, step)
    for number in range(2):
        acts.append(partial(plane.jobs.put, "last", {"number": number}))
        report = plane.lifecycle.restore_online(archive, confirmed(archive), ROOT).to_json()
        (jobs,) = (loss for loss in report["lost"] if loss["kind"] == "jobs")
        assert "last" in jobs["names"]["dropped"]
        with open_archive(Path(report["safety_copy"]), [KEY]) as copy:
            assert "last" in dict(copy.records("jobs"))
        assert report["restore_id"] in report["report"]
        told = json.loads(Path(report["report"]).read_text())
        assert "last" in told["facts"]["jobs lost, changed, returned"]
        ids.add(report["restore_id"])
    assert len(ids) == 2


def test_nothing_is_replaced_without_a_safety_copy(plane: ControlPlane, archive: Path) -> None:
    """No generation stays in the folder here: the copy is the only way back."""
    backups = plane.config.node.data_dir / "backups"
    backups.rename(backups.with_name("aside"))
    backups.write_text("in the way")
    with pytest.raises(FileFault) as caught:
        plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    assert "nothing was changed" in str(caught.value.hint)
    assert [job.name for job in plane.jobs.list()] == ["mine"]
    backups.unlink()
    backups.with_name("aside").rename(backups)
    plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    assert plane.status().rows["jobs"] == 2


def test_a_state_that_cannot_be_saved_is_replaced(
    plane: ControlPlane, archive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The restore may be the very way to be rid of a secret that does not open."""

    def refuse(*_: object, **__: object) -> None:
        raise Damaged("secret mine: tag mismatch")

    monkeypatch.setattr(execution, "write_view", refuse)
    report = plane.lifecycle.restore_online(archive, confirmed(archive), ROOT).to_json()
    assert report["safety_copy"] is None
    assert "tag mismatch" in report["no_safety_copy"]
    assert plane.status().rows["jobs"] == 2


def test_a_restore_test_leaves_no_report(plane: ControlPlane, archive: Path) -> None:
    """In a staging cluster nothing may tell of production."""
    options = confirmed(archive)
    report = plane.lifecycle.restore_online(archive, options, ROOT, keys=[KEY]).to_json()
    assert report["report"] is None
    assert not (plane.config.node.data_dir / "reports").exists()


def test_a_node_that_did_not_see_the_end_says_so(
    plane: ControlPlane, archive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It got the restored state from the leader as a whole: no number is exact then."""
    monkeypatch.setattr(StateMachine, "take_replaced_view", lambda *_: None)
    report = plane.lifecycle.restore_online(archive, confirmed(archive), ROOT).to_json()
    assert report["safety_copy"]
    assert "which are not counted" in report["no_safety_copy"]
    assert "which are not counted" in report["evidence"]["facts"]["state before"]


def test_a_refused_restore_says_what_to_do(
    plane: ControlPlane, archive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That of who refused it: to run it again helps nobody while a voter has the older release."""

    def refuse(*_: object) -> None:
        raise NotApplied("this write needs command schema 9", hint="upgrade node n2")

    monkeypatch.setattr(plane._runtime, "propose", refuse)
    with pytest.raises(NotApplied, match="anything was changed: this write needs") as refused:
        plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    assert refused.value.hint == "upgrade node n2"


def test_nothing_is_lost_that_the_shown_plan_does_not_say(
    plane: ControlPlane, archive: Path, at_the_end: Acts
) -> None:
    """Up to the very entry that puts the rows in place. A status that was observed and samples of
    metrics are nothing that anybody wrote."""

    def confirm() -> dict[str, Any]:
        options = confirmed(archive)
        shown = plane.lifecycle.restore_online(archive, replace(options, dry_run=True), ROOT)
        plan = replace(options, plan=shown.to_json()["restore_id"])
        return plane.lifecycle.restore_online(archive, plan, ROOT).to_json()

    def write() -> None:
        plane.jobs.put("late", {"image": "late:1"})
        plane.settings.put("late", 1)

    at_the_end.append(write)
    wanted = "^jobs and settings changed since this plan was made"
    with pytest.raises(CommandRejected, match=wanted) as caught:
        confirm()
    assert caught.value.exit_code == 14
    assert "--yes --confirm-cluster" in str(caught.value.hint)
    assert [job.name for job in plane.jobs.list()] == ["late", "mine"]
    now_ms = plane.status().raft.mode_since_ms
    at_the_end.append(lambda: plane.jobs.put_status("late", {"running": 1}))
    at_the_end.append(lambda: plane.metrics.append("cpu", [(now_ms, 1.0)]))
    (jobs,) = (loss for loss in confirm()["lost"] if loss["kind"] == "jobs")
    assert jobs["names"]["dropped"] == ["late", "mine"]


def test_who_is_always_written_needs_another_yes(
    plane: ControlPlane, archive: Path, at_the_end: Acts
) -> None:
    """A plan is not compared for ever, and a node does not remember every plan."""
    shown = plane.lifecycle.restore_online(archive, confirmed(archive, dry_run=True), ROOT)
    plan = replace(confirmed(archive), plan=shown.to_json()["restore_id"])
    at_the_end += [partial(plane.jobs.put_status, "mine", {"n": n}) for n in range(99)]
    with pytest.raises(CommandRejected, match="too many writes to compare"):
        plane.lifecycle.restore_online(archive, plan, ROOT)
    with pytest.raises(CommandRejected, match="this node no longer has restore plan x"):
        plane.lifecycle.restore_online(archive, replace(plan, plan="x"), ROOT)
    assert [job.name for job in plane.jobs.list()] == ["mine"]


def test_one_at_a_time(plane: ControlPlane, archive: Path) -> None:
    """While another one sends its rows, the second is refused and disturbs nothing."""
    plane.submit(StageRows("other", "", [])).result()
    with pytest.raises(CommandRejected, match="another restore into this cluster") as caught:
        plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    assert re.search(
        r"a node is sending it, .* arrived \d s ago.* after 60 s", str(caught.value.hint)
    )
    assert [job.name for job in plane.jobs.list()] == ["mine"]
    plane.submit(AbortRestore("other")).result()
    plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    assert [job.name for job in plane.jobs.list()] == ["db", "web"]


def test_a_node_that_was_killed_in_a_restore_can_begin_anew(
    plane: ControlPlane, archive: Path
) -> None:
    """At once: what it sent before its start it does not send any more."""
    name = f"archive of before {plane.status().raft.member_id}"
    plane.submit(StageRows(name, "", [])).result()
    plane.lifecycle.restore_online(archive, confirmed(archive), ROOT)
    assert [job.name for job in plane.jobs.list()] == ["db", "web"]


def test_the_leader_forgets_what_was_abandoned(caplog: pytest.LogCaptureFixture) -> None:
    """A minute after the last row came, and its log says so."""
    clock = ManualClock(time_ms=1_790_000_000_000)
    replicator, keyring = InMemoryReplicator(clock), Keyring.create()
    catalogue = Catalogue(replicator, lambda: keyring)
    catalogue.submit(StageRows("r", "", []), ROOT).result()
    clock.advance(ABANDONED_MS / 1000 - 1)
    catalogue.restores.drop_abandoned()
    assert replicator.machine.active_restore is not None
    clock.advance(1)
    catalogue.restores.drop_abandoned()
    assert replicator.machine.active_restore is None
    assert "the restore of r was interrupted" in caplog.text
