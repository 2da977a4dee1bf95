"""Online restore in the state machine: rows are staged, then committed atomically."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.errors import StateDefect
from heroctl_core.state.acl_commands import DeletePolicy, PutPolicy, PutToken
from heroctl_core.state.cluster_commands import (
    AbortRestore,
    CommitRestore,
    PutBackupRecord,
    StageRows,
)
from heroctl_core.state.command_kinds import Command, to_operation
from heroctl_core.state.commands import AppendMetrics, PutJob, PutKeyring
from heroctl_core.state.envelope import VERSION, Envelope, encode
from heroctl_core.state.extensions import Extension
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.rows import BACKUPS
from heroctl_core.state.staging import ABANDONED_MS, collect_user_data_fingerprints
from heroctl_core.state.view import View

T0 = 1_780_000_000_000
RULE = {"resource": "job", "name": "*", "actions": ["read"], "effect": "allow"}
_ids = count(1)


def apply(machine: StateMachine, command: Command, time_ms: int = T0) -> Outcome:
    envelope = Envelope(next(_ids).to_bytes(16), time_ms, "root", "test", command)
    return machine.apply(encode(envelope), Stamp(1, time_ms))


def make_machine(*commands: Command) -> StateMachine:
    machine = StateMachine()
    for command in commands:
        assert isinstance(apply(machine, command), Applied)
    return machine


def job(name: str) -> PutJob:
    return PutJob(name, pack_canonical({"image": name}), {})


def archive_view() -> View:
    """Return the contents of an archive: two jobs, a policy and a token that uses it."""
    token = PutToken("ci", "ci", b"h" * 32, ["readers"])
    return make_machine(job("a"), job("b"), PutPolicy("readers", [RULE]), token).view()


def running_machine() -> StateMachine:
    """Return a state machine with a job, a keyring and a backup record."""
    return make_machine(job("x"), PutKeyring(b"wrapped"), PutBackupRecord("run/1", b"\x80"))


def stage(machine: StateMachine, view: View, restore: str = "r") -> None:
    """Begin a restore and stage each row in its own command."""
    assert isinstance(apply(machine, StageRows(restore, "", [])), Applied)
    for kind, key, row in view.rows():
        assert isinstance(apply(machine, StageRows(restore, kind, [[key, row]])), Applied)


def commit(view: View, restore: str = "r", revision: int = 0) -> CommitRestore:
    kinds = [kind for kind in view.kinds if view.count(kind)]
    fingerprints = {kind: view.fingerprint(kind).to_bytes(32) for kind in kinds}
    return CommitRestore(restore, revision, T0, fingerprints)


def reload_from_dump(machine: StateMachine) -> StateMachine:
    """Return the state machine of a node that installed a Raft snapshot of `machine`."""
    state = machine.dump()
    other = StateMachine()
    view = state.view
    rows = [(kind, key, row) for kind in view.kinds for key, row in view.items(kind)]
    other.load_dump(
        rows,
        state.requests.to_bytes(),
        state.audit.to_bytes(),
        revision=view.revision,
        epoch=view.epoch,
        time_ms=view.time_ms,
    )
    return other


def test_old_state_serves_until_the_commit() -> None:
    """The keyring and backup records are kept if the archive has none."""
    machine = running_machine()
    view = archive_view()
    stage(machine, view)
    assert machine.get("jobs", "x") is not None
    assert machine.get("jobs", "a") is None
    assert isinstance(apply(machine, job("meanwhile")), Applied)
    epoch = machine.epoch
    history = machine.history
    assert apply(machine, commit(view, revision=1000)) == Applied(1001)
    assert (machine.epoch, machine.revision) == (epoch + 1, 1001)
    assert machine.history is not history
    for kind in ("jobs", "acl", "ingress"):
        assert dict(machine.view().items(kind)) == dict(view.items(kind))
        assert machine.fingerprint(kind) == view.fingerprint(kind)
    assert machine.count("keyring") == machine.count(BACKUPS) == 1
    assert find_violations(machine.view()) == []
    used = apply(machine, DeletePolicy("readers"))
    assert isinstance(used, Rejected)
    assert "is used by token ci" in used.message


def test_node_joining_during_restore_converges() -> None:
    """The staged rows are part of the Raft snapshot."""
    machine = running_machine()
    view = archive_view()
    stage(machine, view)
    late = reload_from_dump(machine)
    command = encode(Envelope(next(_ids).to_bytes(16), T0, "root", "test", commit(view)))
    assert late.apply(command, Stamp(9, T0)) == machine.apply(command, Stamp(9, T0))
    assert late.fingerprints() == machine.fingerprints()
    assert late.audit.head() == machine.audit.head()


def test_aborted_restore_leaves_no_trace() -> None:
    machine = running_machine()
    view = archive_view()
    before = machine.fingerprints()
    stage(machine, view)
    assert machine.active_restore == ("r", T0)
    assert isinstance(apply(machine, AbortRestore("r")), Applied)
    assert machine.fingerprints() == before
    assert machine.active_restore is None
    late = apply(machine, StageRows("r", "jobs", [["a", b"x"]]))
    assert isinstance(late, Rejected)
    assert late.reason == "conflict"


def test_duplicate_rows_and_incomplete_commits_are_rejected() -> None:
    machine = running_machine()
    view = archive_view()
    apply(machine, StageRows("r", "", []))
    row = view.get("jobs", "a")
    assert row is not None
    assert isinstance(apply(machine, StageRows("r", "jobs", [["a", row]])), Applied)
    twice = apply(machine, StageRows("r", "jobs", [["a", row]]))
    assert isinstance(twice, Rejected)
    missing = apply(machine, commit(view))
    assert isinstance(missing, Rejected)
    assert "some rows of the archive were not received" in missing.message
    assert machine.get("jobs", "x") is not None


def test_commit_is_rejected_if_one_row_of_a_table_is_missing() -> None:
    """Every table is staged, so only the fingerprints show that a row was lost."""
    machine = running_machine()
    view = archive_view()
    apply(machine, StageRows("r", "", []))
    for kind, key, row in view.rows():
        if (kind, key) != ("jobs", "b"):
            assert isinstance(apply(machine, StageRows("r", kind, [[key, row]])), Applied)
    outcome = apply(machine, commit(view))
    assert isinstance(outcome, Rejected)
    assert "some rows of the archive were not received" in outcome.message
    assert machine.get("jobs", "x") is not None


@pytest.mark.parametrize(("later_ms", "taken"), [(ABANDONED_MS - 1, False), (ABANDONED_MS, True)])
def test_second_restore_starts_only_if_the_first_is_abandoned(later_ms: int, taken: bool) -> None:
    machine = running_machine()
    stage(machine, archive_view())
    outcome = apply(machine, StageRows("other", "", []), T0 + later_ms)
    assert isinstance(outcome, Applied) == taken
    restoring = machine.active_restore
    assert restoring is not None
    assert restoring[0] == ("other" if taken else "r")


def test_conditional_commit_conflicts_with_concurrent_writes() -> None:
    """Metric samples do not conflict. Commands from before the condition existed have none."""
    machine = running_machine()
    view = archive_view()
    stage(machine, view)
    conditional = replace(commit(view), seen=collect_user_data_fingerprints(machine.view().tables))
    assert isinstance(apply(machine, job("meanwhile")), Applied)
    refused = apply(machine, conditional)
    assert isinstance(refused, Rejected)
    assert (refused.reason, "the state changed while" in refused.message) == ("conflict", True)
    again = replace(conditional, seen=collect_user_data_fingerprints(machine.view().tables))
    assert isinstance(apply(machine, AppendMetrics([["cpu", {}, [[T0, 1.0]]]])), Applied)
    number, body = to_operation(commit(view))
    for missing in (1, 2):
        late = reload_from_dump(machine)
        older = pack([number, VERSION, b"o" * 16, T0, "root", "test", body[:-missing]])
        assert isinstance(late.apply(older, Stamp(9, T0)), Applied)
        assert late.fingerprint("jobs") == view.fingerprint("jobs")
    assert isinstance(apply(machine, again), Applied)
    assert machine.fingerprint("jobs") == view.fingerprint("jobs")


@pytest.mark.parametrize("versions", [5, ["ext-flags"], {"ext-flags": "1"}, {b"ext-flags": 1}])
def test_malformed_extension_versions_are_rejected(versions: Any) -> None:
    """An exception would stop every node, and again on each restart."""
    machine = running_machine()
    view = archive_view()
    machine.register([Extension("flags", lambda *_: {})])
    stage(machine, view)
    refused = apply(machine, replace(commit(view), versions=versions))
    assert isinstance(refused, Rejected)
    assert (refused.reason, machine.get("jobs", "x") is None) == ("invalid", False)


def test_restore_of_a_newer_extension_version_changes_nothing() -> None:
    """The node keeps serving the old state until it has stopped."""
    archive = StateMachine()
    machine = running_machine()
    archive.load([("ext-flags", "dark", b"on")], revision=1, epoch=1, time_ms=T0)
    machine.register([Extension("flags", lambda *_: {})])
    stage(machine, archive.view())
    before = machine.fingerprints()
    with pytest.raises(StateDefect, match="written by version 2, this node has version 1"):
        apply(machine, replace(commit(archive.view()), versions={"ext-flags": 2}))
    assert machine.fingerprints() == before


def test_replaced_state_is_captured_on_request() -> None:
    """The captured view includes the last write and can be taken only once."""
    machine = running_machine()
    view = archive_view()
    stage(machine, view)
    machine.capture_view_on_restore("r")
    assert isinstance(apply(machine, job("last")), Applied)
    before = machine.view()
    assert isinstance(apply(machine, commit(view)), Applied)
    replaced = machine.take_replaced_view("r")
    assert replaced is not None
    assert list(replaced.rows()) == list(before.rows())
    assert (replaced.revision, replaced.epoch) == (before.revision, before.epoch)
    assert machine.take_replaced_view("r") is None
    stage(machine, view)
    assert isinstance(apply(machine, commit(view)), Applied)
    assert machine.take_replaced_view("r") is None, "nobody awaited this one"


def test_staged_rows_share_the_memory_of_equal_live_rows_also_after_a_restart() -> None:
    machine = make_machine(job("a"), job("b"))
    rows = [["a", machine.get("jobs", "a")], ["b", machine.get("jobs", "a")]]
    apply(machine, StageRows("restore", "", []))
    apply(machine, StageRows("restore", "jobs", rows))
    restarted = StateMachine()
    copies = [(kind, key, bytes(bytearray(row))) for kind, key, row in machine.view().rows()]
    restarted.load(copies, revision=machine.revision, epoch=1, time_ms=T0)
    for view in (machine.view(), restarted.view()):
        assert view.get("staged-jobs", "a") is view.get("jobs", "a")
        assert view.get("staged-jobs", "b") == view.get("jobs", "a") != view.get("jobs", "b")
