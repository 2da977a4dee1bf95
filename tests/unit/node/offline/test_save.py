"""Offline save and restore of a data directory whose log cannot be applied."""

from __future__ import annotations

import json
from base64 import b64encode
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core import ControlPlane
from heroctl_core.base.codec import pack
from heroctl_core.errors import NodeFault, OutcomeUnknown, RecoveryError, StateDefect
from heroctl_core.node.offline.restore import open_restore, open_undo
from heroctl_core.node.offline.save import save_offline
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.recovery.applying import execution
from heroctl_core.recovery.applying import restore as preparation
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.state.commands import DeleteJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.rules import RULES
from tests.harness.backups.restores import LATER, files_of, probe_no_peers, restore
from tests.harness.backups.stopped_nodes import KEY, T0, VOTERS, StoppedNode, job, rows
from tests.harness.simulation.simulator import World

PUT_JOB = encode(Envelope(b"h" * 16, T0 + 100, "root", "test", job("half", 1)))
UNKNOWN_COMMAND = pack([99, 1, bytes(16), 1, "a", "b", []])
BAD_ENTRIES = {
    "undecodable": b"\x00\xc1",
    "wrong structure": b"\x00" + pack([T0, 7]),
    "invalid membership": b"\x02\xc1",
    "fails after its first command": b"\x00" + pack([T0 + 100, [PUT_JOB, UNKNOWN_COMMAND]]),
}


def break_log(node: StoppedNode, entry: bytes = BAD_ENTRIES["undecodable"]) -> int:
    """Append a committed bad entry and a good one after it; return the bad one's index."""
    log = RaftLog.open(next(node.path.glob("generations/*/log")))
    index = log.last_index + 1
    log.append(entry, index, log.term)
    log.sync()
    log.close()
    node.write(job("later", 1))
    return index


def read_rows(archive: Path, directory: Path) -> dict[tuple[str, str], bytes]:
    """Restore `archive` into a new directory and return its rows."""
    restore(archive, LocalSettings(directory, [KEY]))
    return rows(StoppedNode(directory).view())


def overflow_stack(*_: object, **__: object) -> None:
    raise RecursionError("maximum recursion depth exceeded")


@pytest.mark.parametrize("entry", BAD_ENTRIES.values(), ids=BAD_ENTRIES)
def test_save_ends_before_the_failed_entry(node: StoppedNode, tmp_path: Path, entry: bytes) -> None:
    expected = rows(node.view())
    revision = node.view().revision
    index = break_log(node, entry)
    files = files_of(node.path)
    saved = save_offline(node.local(), tmp_path / "rescue.tar.gz", clock=node.clock)
    assert saved.snapshot.revision == revision
    assert f"log entry {index} and 1 later entry" in str(saved.snapshot.warning)
    assert read_rows(tmp_path / "rescue.tar.gz", tmp_path / "new") == expected
    assert files_of(node.path) == files


def test_save_command_reports_what_it_left_out(
    node: StoppedNode,
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node.write(DeleteJob("db", None))
    monkeypatch.setitem(RULES, DeleteJob.kind, overflow_stack)
    key_file = tmp_path / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    command = ["snapshot", "save", str(tmp_path / "rescue.tar.gz"), "--overwrite"]
    command += ["--data-dir", str(node.path), "--key-file", str(key_file)]
    assert run(command) == 0
    assert "the last entry that applies" in capfd.readouterr().err
    assert run([*command, "-o", "json"]) == 0
    result = json.loads(capfd.readouterr().out)
    assert result["counts"]["jobs"] == 2
    assert "the last entry that applies" in result["warning"]
    assert result["unapplied"] == {
        "first_index": 7,
        "last_index": 7,
        "error": "log index 7 cannot be applied: RecursionError: maximum recursion depth exceeded",
    }


@pytest.mark.slow
@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("entry", BAD_ENTRIES.values(), ids=BAD_ENTRIES)
def test_restore_replaces_a_log_that_cannot_be_applied(
    node: StoppedNode, archive: Path, tmp_path: Path, entry: bytes, *, force: bool
) -> None:
    archived = rows(node.view())
    node.write(job("new", 1))
    before = rows(node.view())
    index = break_log(node, entry)
    (old,) = node.path.glob("generations/*")
    old_files = files_of(old)
    if force:  # The archive was saved without a quorum, and before the last write that applies.
        with pytest.raises(RecoveryError, match="this node may have writes"):
            restore(archive, node.local(), RestoreOptions(force_bootstrap=True))
        archive, archived = node.save(tmp_path / "emergency.tar.gz"), before
    report = restore(archive, node.local(), RestoreOptions(force_bootstrap=force))
    assert rows(node.view()) == archived
    assert files_of(old) == old_files
    assert any(f"log entry {index} " in warning for warning in report.plan.warnings)
    assert str(report.no_safety_copy).endswith(f"kept for inspection in generations/{old.name}")
    assert report.safety_copy is not None
    assert read_rows(report.safety_copy, tmp_path / "new") == before
    assert report.plan.parent.voters >= set(list(VOTERS)[1:])
    assert report.plan.present.known_index == index + 1
    assert any("stops at the same log entry" in step for step in report.plan.next_steps)


@pytest.mark.parametrize(
    "step", [(execution, "write_view"), (preparation, "compute_target_data_loss")]
)
def test_restore_proceeds_when_the_present_rows_cannot_be_processed(
    node: StoppedNode, archive: Path, monkeypatch: pytest.MonkeyPatch, step: tuple[object, str]
) -> None:
    archived = rows(node.view())
    node.write(job("new", 1))
    (old,) = node.path.glob("generations/*")
    monkeypatch.setattr(*step, overflow_stack)
    report = restore(archive, node.local())
    assert rows(node.view()) == archived
    assert report.safety_copy is None
    assert str(report.no_safety_copy).startswith("RecursionError")
    assert str(report.no_safety_copy).endswith(f"kept for inspection in generations/{old.name}")
    assert old.exists()


def test_undo_refuses_to_bring_back_part_of_a_state(node: StoppedNode, archive: Path) -> None:
    break_log(node)
    report = restore(archive, node.local())
    with (
        pytest.raises(RecoveryError, match="cannot be restored completely") as refusal,
        open_undo(node.local(), RestoreOptions(), probe=probe_no_peers, clock=LATER),
    ):
        pass
    assert str(report.safety_copy) in str(refusal.value.hint)


@pytest.mark.process
def test_node_names_the_way_out_and_serves_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data_dir = tmp_path / "data"
    key_file = tmp_path / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    monkeypatch.setitem(RULES, DeleteJob.kind, overflow_stack)
    with ControlPlane.open(data_dir=data_dir, key_file=key_file) as plane:
        plane.jobs.put("web", {"image": "shop/web:1"})
        with pytest.raises((OutcomeUnknown, NodeFault)):
            plane.jobs.delete("web")
    with pytest.raises(StateDefect, match="cannot be applied: RecursionError") as failure:
        ControlPlane.open(data_dir=data_dir, key_file=key_file)
    assert "heroctl snapshot save FILE" in str(failure.value.hint)

    local = LocalSettings(data_dir, [KEY])
    rescue = tmp_path / "rescue.tar.gz"
    save_offline(local, rescue)
    with open_restore(rescue, local, RestoreOptions(), probe=probe_no_peers) as prepared:
        prepared.execute()
    with ControlPlane.open(data_dir=data_dir, key_file=key_file) as plane:
        assert plane.jobs.get("web").spec == {"image": "shop/web:1"}
        plane.jobs.put("db", {"image": "shop/db:1"})


def test_no_command_of_a_failed_entry_is_acknowledged(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(seed=1, voters=1)
    for _ in range(200):
        world.step()
    (node,) = world.nodes
    monkeypatch.setitem(RULES, DeleteJob.kind, overflow_stack)
    now_ms = node.time_ms()
    put = node.propose(encode(Envelope(b"h" * 16, now_ms, "a", "b", job("half", 1))), b"h" * 16)
    node.propose(encode(Envelope(b"d" * 16, now_ms, "a", "b", DeleteJob("web", None))), b"d" * 16)
    with pytest.raises(StateDefect):
        for _ in range(200):
            node.run_iteration()
    node.stop(lambda: NodeFault("stopped"))
    assert node.machine.get("jobs", "half") is not None
    assert isinstance(put.exception(0), OutcomeUnknown)
