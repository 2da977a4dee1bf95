"""Continuous backup on one node: what is cut, sent, put on record, and when a snapshot comes."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from sending import Sending, asked, compared, put, started

from heroctl_core.backup.names import build_segment_name, parse_segment_name
from heroctl_core.catalogue.access_control.authorization import LEADER
from heroctl_core.catalogue.backup_records import UploadedChanges
from heroctl_core.config import model
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.errors import StorageUnavailable
from heroctl_core.snapshot.change_segment import SegmentHeader
from heroctl_core.state import journal
from heroctl_core.state.backups import PAUSED
from heroctl_core.state.cluster_commands import CommitRestore, StageRows
from tests.harness.memory_node import KEY
from tests.harness.polling import wait


@pytest.fixture
def node(tmp_path: Path) -> Sending:
    return Sending(tmp_path)


def test_a_change_is_at_every_destination_after_the_interval(node: Sending) -> None:
    """The same bytes; and nothing is sent while nothing changes."""
    put(node, "a", "b")
    node.go()
    put(node, "c")
    node.go(3)
    assert len(node.ranges()) == 1, "the interval is not over"
    node.go(7)
    node.go(100)
    first, second = node.pieces()
    assert [key for step in first.steps for _, key, _ in step.changes] == ["a", "b"]
    assert [key for step in second.steps for _, key, _ in step.changes] == ["c"]
    assert second.head.after == first.head.revision
    assert node.changes["near"]._objects == node.changes["far"]._objects
    assert second.real_ms == second.time_ms, "not when it was cut: a restore would show another age"


def test_it_says_what_would_be_lost(node: Sending) -> None:
    """Everything before the first snapshot; then the age of the oldest change that is not there."""
    put(node, "a")
    made_ms = node.clock.time_ms()
    node.go()
    assert node.exposure().sent_ms == 0, "no snapshot, so pieces are of no use"
    node.save()
    node.go()
    assert node.exposure().waiting_since_ms is None
    node.clock.advance(1)
    put(node, "b")
    lost_ms = node.clock.time_ms()
    node.go(4)
    assert node.exposure().waiting_since_ms == lost_ms > made_ms
    assert node.exposure().seconds_at(node.clock.time_ms()) == 4
    node.go(6)
    assert node.exposure().waiting_since_ms is None
    assert node.exposure().sent_revision == node.ranges()[-1][1]


def test_a_new_leader_goes_on_from_the_record(node: Sending) -> None:
    """Which is older than what was sent; nothing is left out, and no snapshot is needed."""
    known = started(node)
    put(node, "c")
    node.go()
    put(node, "d")
    last = node.ranges()[-1][1]
    node.spool.drop(lambda _: True)  # the old leader's disk is not here
    node.begin()
    node.go()
    assert node.ranges()[-1][0] == known < last < node.ranges()[-1][1]
    changed = [key for step in node.pieces()[-1].steps for _, key, _ in step.changes]
    assert changed == ["c", "d"] and not asked(node)
    put(node, "e")
    node.go()
    assert node.ranges()[-1][0] == node.ranges()[-2][1]


def test_what_a_node_has_on_its_disk_is_sent_after_its_restart(node: Sending) -> None:
    """Even when its memory does not reach back as far."""
    started(node)
    node.changes["far"].failures["put"] = StorageUnavailable("far: no answer")
    for name in "cde":
        put(node, name)
        node.go()
    node.node.replicator.machine.journal = None
    node.changes["far"].failures.clear()
    node.begin()
    node.go()
    assert node.ranges("far") == node.ranges("near")
    assert not asked(node)


def test_a_restart_without_changes_needs_no_snapshot(node: Sending) -> None:
    """Revisions go on without rows that are sent, so only their fingerprints show that nothing was
    missed."""
    started(node)
    node.node.backups.change("key/x", lambda _: {"seen": 1})
    node.node.replicator.machine.journal = None
    node.begin()
    node.go()
    assert not asked(node)
    put(node, "c")
    node.go()
    assert node.ranges()[-1][0] == node.ranges()[-2][1]


def test_a_snapshot_comes_when_memory_does_not_reach_back(node: Sending) -> None:
    """Once, from the leader's next look on; with it the changes make a state again."""
    started(node)
    node.node.replicator.machine.journal = None
    put(node, "lost")
    node.begin()
    node.go()
    assert asked(node) and node.exposure().waiting_since_ms is not None
    node.save()
    put(node, "c")
    node.go()
    assert node.exposure().waiting_since_ms is None
    assert node.newest.revision >= node.ranges()[-1][0]
    node.go(600)
    assert len(node.backups.runs()) == 2


def test_a_snapshot_comes_after_a_restore_into_the_cluster(node: Sending) -> None:
    """What the rows are now is in no change; nothing has to be written before it comes."""
    started(node)
    write = node.node.jobs._writer.write
    write(StageRows("r", "", []), LEADER)
    write(CommitRestore("r", 0, 0, {}, paused=False), LEADER)
    node.go()
    assert asked(node)
    epochs = {each.epoch for each in node.names()}
    node.save()
    put(node, "c")
    node.go()
    assert epochs == {1} and node.names()[-1].epoch == 2
    assert node.exposure().waiting_since_ms is None


def test_a_restore_of_the_same_rows_begins_anew_too(node: Sending, tmp_path: Path) -> None:
    """Also where a node started after it: no restore adds later changes to an earlier snapshot."""
    started(node)
    write, view = node.node.jobs._writer.write, node.node.replicator.machine.view()
    write(StageRows("r", "", []), LEADER)
    write(StageRows("r", "jobs", [[*row] for row in view.tables["jobs"].items()]), LEADER)
    prints = {"jobs": view.fingerprint("jobs").to_bytes(32)}
    write(CommitRestore("r", 0, 0, prints, paused=False), LEADER)
    node.node.replicator.machine.journal = None
    node.begin()
    node.go()
    assert asked(node)
    node.save()
    put(node, "later")
    node.go()
    assert node.restored("near", tmp_path) == compared(node.node.replicator.machine.view())


def test_a_snapshot_comes_when_no_key_opens_a_former_keyring(node: Sending, tmp_path: Path) -> None:
    """It was wrapped anew since the last snapshot, and the old key is gone: nothing else would ever
    be sent."""
    keyring, old = node.node._keyring, BackupKey(bytes(range(1, 33)))
    keyring._keys = [old]
    started(node)
    node.node.secrets.put("pw", b"x")
    keyring._keys = [KEY, old]
    node.node.rotation.begin()
    keyring._keys, keyring._last = [KEY], None
    node.begin()
    node.go()
    assert asked(node)
    node.save()
    put(node, "later")
    node.go()
    assert node.restored("near", tmp_path) == compared(node.node.replicator.machine.view())


def test_nothing_is_sent_while_the_cluster_rests(node: Sending) -> None:
    """After a restore that paused it; then everything comes."""
    started(node)
    count = len(node.ranges())
    node.backups.change(PAUSED, lambda _: {"since_ms": 1})
    put(node, "c")
    node.go(100)
    assert len(node.ranges()) == count
    node.backups.change(PAUSED, lambda _: None)
    node.go()
    assert len(node.ranges()) == count + 1 and not asked(node)


def test_many_changes_do_not_wait_for_the_interval(
    node: Sending, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They would fill the memory; the thread that cuts is woken."""
    started(node)
    monkeypatch.setattr(journal, "FULL_BYTES", 10_000)
    monkeypatch.setattr(journal, "_STEP_BYTES", 1000)
    node.node.replicator.machine.journal = None
    node.begin()
    node.go()
    count = len(node.ranges())
    node.cutter.wakeup.clear()
    for number in range(100):
        put(node, f"x{number}")
        if node.cutter.wakeup.is_set():
            node.cutter.wakeup.clear()
            node.go(0)
    node.go()
    assert len(node.ranges()) >= count + 3
    assert all(a[1] == b[0] for a, b in pairwise(node.ranges()))
    assert sum(len(piece.steps) for piece in node.pieces()) == 102


def test_a_running_node_begins_and_ends_it(tmp_path: Path) -> None:
    """When its configuration says so: then the first changes are there within seconds, and
    afterwards nothing is noted any more."""
    key, near = tmp_path / "key", tmp_path / "near"
    generate_key_file(key)
    near.mkdir()
    storage = (model.Storage("local", "near", path=near),)
    with ControlPlane.open(data_dir=tmp_path / "state", key_file=key) as plane:
        machine, before = plane._runtime.machine, plane.config
        assert machine.journal is None
        backup = replace(before.backup, enabled=True, storage=storage)
        backup = replace(backup, continuous=model.Continuous(every_s=10))
        plane.reload(replace(before, backup=backup))
        plane.jobs.put("web", {})

        def is_sent() -> bool:
            outlook = plane._node_backups.lag_summary
            return outlook is not None and any(each.sent_revision for each in outlook.exposures)

        wait(lambda: is_sent() and [*(near / "changes").glob("*.piece")])
        last = plane.jobs.put("web", {}).revision
        plane.reload(before)
        names = (parse_segment_name(path.name) for path in (near / "changes").glob("*.piece"))
        assert max(says.revision for says in names if says) >= last, "the end sends what there is"
        plane.jobs.put("web", {})
        assert machine.journal is None


def test_a_former_leader_keeps_no_pieces_that_everybody_has(node: Sending) -> None:
    """The next one has sent them, and says so on record."""
    started(node)
    put(node, "c")
    node.go()
    assert node.spool.segments
    for place in node.stores:
        node.backups.change(f"changes/{place}", lambda _: UploadedChanges(0, 10**6, 0))
    node.node.replicator.go_read_only()
    node.go()
    assert not node.spool.segments and not [*(node.folder / "unsent").iterdir()]


def test_pieces_of_one_moment_are_sent_in_their_order(node: Sending) -> None:
    """Also after a restart. The state's time stands still while a new leader's clock is behind."""
    folder = node.folder / "unsent"
    for revision in range(9, 0, -1):
        head = SegmentHeader("a" * 32, ((1, "r"),), 1, revision - 1, revision)
        (folder / f"5-9-{build_segment_name(head, f'{revision:064x}')}").touch()
    node.begin()
    assert [piece.revision for piece in node.spool.segments] == [*range(1, 10)]
