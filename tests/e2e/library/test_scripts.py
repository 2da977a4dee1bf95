"""A program that opens a sole node, writes and closes still takes and deletes its backups."""

from __future__ import annotations

import itertools
import logging
import math
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core import ControlPlane, SnapshotHooks, TypedExtension, generate_key_file, restore
from heroctl_core.backup.conflicts import collisions
from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.continuous import final_upload, sender, service
from heroctl_core.backup.naming.names import parse_archive_name, parse_segment_name
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.backup.runs import due_work
from heroctl_core.backup.runs.run import Runner
from heroctl_core.backup.runs.scheduler import RunPlanner
from heroctl_core.backup.storage.parallel import call_in_parallel
from heroctl_core.base.clock import DAY_MS
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import NodeFault, NotApplied, OutcomeUnknown, PartialCopy
from heroctl_core.locks import stop_timeout
from heroctl_core.node import runner
from heroctl_core.node.restores import confirmation
from heroctl_core.raft.consensus import core_callbacks
from heroctl_core.raft.interface import Mode
from heroctl_core.recovery.automatic.sign_of_life import open_sign
from tests.harness.clock import AdjustableClock
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.servers.s3_server import s3_server

IDLE_LIMIT_S = 2.0  # A shortened time for which `close` waits without progress.


class Script:
    """A daily program. Its backup threads do nothing before `close`, as on a slow machine."""

    def __init__(self, directory, monkeypatch):
        self.directory = directory
        today_ms = time.time_ns() // 1_000_000 // DAY_MS * DAY_MS
        self.clock = AdjustableClock(today_ms + DAY_MS // 2)  # No snapshot is scheduled at noon.
        self.is_closing = False
        self.runs = 0
        generate_key_file(directory / "key")
        (directory / "backups").mkdir()
        finish = due_work.DueWork.finish
        run_due = RunPlanner.run_due

        def finish_and_notify(work, has_time):
            self.is_closing = True
            finish(work, has_time)

        def run_when_closing(planner):
            return run_due(planner) if self.is_closing else None

        monkeypatch.setattr(due_work.DueWork, "finish", finish_and_notify)
        monkeypatch.setattr(RunPlanner, "run_due", run_when_closing)
        monkeypatch.setattr(Retention, "prune_due", lambda _: None)

    def open(self, days_later=1, *, recover=False, keeps_disk=True, **arguments):
        self.runs += 1
        self.clock.set_time_ms(self.clock.time_ms() + days_later * DAY_MS)
        data_dir = self.directory / f"disk{0 if keeps_disk else self.runs}"
        self.is_closing = recover and not data_dir.exists()  # `open` then waits for a snapshot.
        backup = {
            "storage": [str(self.directory / "backups")],
            "retention_days": 3,
            "continuous": {"keep_days": 2},
        }
        key = self.directory / "key"
        options = {"recover": recover, "wait_s": DEADLINE_S, "_clock": self.clock, **arguments}
        return ControlPlane.open(data_dir=data_dir, key_file=key, backup=backup, **options)

    def run(self, *arguments, **options):
        with self.open(*arguments, **options) as cp:
            cp.settings.put(f"runs/{self.runs}", True)

    def list_objects(self, pattern="*.tar.gz", directory="backups"):
        return sorted(path.name for path in (self.directory / directory).glob(pattern))


@pytest.fixture
def script(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.WARNING, "heroctl.backup")
    for step in ("DUE_WORK_ENDS", "UPLOAD_ENDS", "RECOVER_UPLOAD_ENDS", "TRANSFER_ENDS"):
        monkeypatch.setattr(runner, f"_{step}_S", DEADLINE_S)
    monkeypatch.setattr(runner, "_THREADS_END_S", DEADLINE_S)
    monkeypatch.setattr(due_work, "_READ_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(service, "_CLOSE_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(final_upload, "_LAST_ROUND_S", DEADLINE_S)
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.05)
    return Script(tmp_path, monkeypatch)


def list_warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "heroctl.backup"]


@pytest.mark.parametrize("recover", [False, True])
def test_script_with_its_disk_stores_each_due_snapshot_and_deletes_old_ones(
    script, caplog, recover
):
    stored = []
    for _ in range(5):
        script.run(recover=recover)
        stored.append(script.list_objects()[-1])
    assert len({*stored}) == 5
    assert stored[0] not in script.list_objects()
    assert script.list_objects(directory="disk0/backups") == script.list_objects()
    assert len(script.list_objects("changes/*.piece")) <= 3
    assert list_warnings(caplog) == []


def test_script_without_a_disk_deletes_old_snapshots_segments_and_claims(script, caplog):
    counts = []
    for _ in range(8):
        script.run(recover=True, keeps_disk=False)
        counts.append(len(script.list_objects("**/heroctl-*")))
    assert counts[-1] <= counts[-3] + 1
    assert len(script.list_objects("claims/*.claim")) <= 5
    assert [text for text in list_warnings(caplog) if "closing" in text] == []
    with script.open(recover=True, keeps_disk=False) as cp:
        assert len(cp.settings.list("runs/")) == 8


def test_close_with_nothing_due_lists_no_snapshots(script, monkeypatch):
    script.run()
    monkeypatch.setattr(TimelineSurveyor, "check_before_deleting", check := Mock())
    before = script.list_objects()
    script.run(0)
    assert not check.called and script.list_objects() == before


def test_final_sign_follows_the_snapshot_that_is_taken_while_closing(script):
    with script.open(recover=True, keeps_disk=False) as cp:
        script.is_closing = False
        script.clock.set_time_ms(script.clock.time_ms() + DAY_MS)
        cp.settings.put("a", 1)
    [sealed] = (script.directory / "backups/claims").glob("*.alive")
    final = open_sign(
        sealed.read_bytes(), "heroctl", [load_key_file(script.directory / "key")]
    ).final
    _, newest = script.list_objects()
    assert final.revision == parse_archive_name(newest).revision


def test_periodic_tasks_cannot_write_after_the_last_upload(script, monkeypatch):
    def check_threads(*_):
        for tasks in (cp._wiring.periodic_tasks, cp._wiring.reseal_task):
            stopped.append(tasks._stopped.is_set())

    stopped = []
    with script.open(recover=True) as cp:
        monkeypatch.setattr(due_work.DueWork, "finish", check_threads)
    assert stopped == [True, True]


def test_closing_deletes_expired_metrics_and_tokens(script):
    with script.open() as cp:
        cp.metrics.append("cpu", [(script.clock.time_ms(), 1.0)])
        cp.acl.tokens.put("short", expires_ms=script.clock.time_ms() + DAY_MS)
    script.run(9)
    with script.open(0) as cp:
        assert cp.acl.tokens.list() == []
        assert not [*cp._runtime.call(cp._runtime.machine.view).result().items("metrics", "cpu")]


def test_hanging_destination_gets_no_time_for_due_work(script, monkeypatch, caplog):
    may_continue = threading.Event()
    script.run()
    monkeypatch.setattr(sender, "upload_and_confirm", lambda *_: may_continue.wait(DEADLINE_S))
    monkeypatch.setattr(runner, "_UPLOAD_ENDS_S", 0.5)
    try:
        with pytest.raises(PartialCopy, match="its last writes are not confirmed at"):
            script.run()
    finally:
        may_continue.set()
    assert not script.is_closing  # The due work has not begun.
    assert "before its due snapshot is stored" in caplog.text


def slow_down_uploads(monkeypatch, is_complete):
    """Make each segment's upload send bytes until `is_complete`, and `close` wait only for that."""
    upload = sender.upload_and_confirm
    sent_bytes = itertools.count(step=final_upload._PROGRESS_BYTES)

    def upload_slowly(*arguments):
        wait(is_complete)
        return upload(*arguments)

    monkeypatch.setattr(sender, "upload_and_confirm", upload_slowly)
    monkeypatch.setattr(final_upload, "count_sent_bytes", lambda _: next(sent_bytes))
    monkeypatch.setattr(runner, "_UPLOAD_ENDS_S", IDLE_LIMIT_S)
    monkeypatch.setattr(runner, "_RECOVER_UPLOAD_ENDS_S", IDLE_LIMIT_S)


@pytest.mark.parametrize("recover", [False, True])
def test_close_waits_for_an_upload_that_makes_progress(script, monkeypatch, recover):
    script.run(recover=recover)
    segments = script.list_objects("*.piece", "backups/changes")
    with script.open(0, recover=recover) as cp:
        ends_s = math.inf
        slow_down_uploads(monkeypatch, lambda: time.monotonic() > ends_s)
        with suppress(OutcomeUnknown):  # With `recover`, the write waits for the same upload.
            cp.within(1).settings.put("slow", True)
        wait(lambda: cp.settings.get_value("slow", False))
        ends_s = time.monotonic() + 2 * IDLE_LIMIT_S
    assert script.list_objects("*.piece", "backups/changes") != segments


def test_close_waits_while_the_storage_library_is_imported(script, monkeypatch):
    script.run()
    ends_s = math.inf
    numbers = itertools.count()
    upload_and_confirm = sender.upload_and_confirm

    def import_module():
        monkeypatch.setitem(sys.modules, f"slow_library_{next(numbers)}", math)
        return time.monotonic() > ends_s

    def upload_after_imports(*arguments):
        wait(import_module)
        return upload_and_confirm(*arguments)

    monkeypatch.setattr(runner, "_UPLOAD_ENDS_S", IDLE_LIMIT_S)
    monkeypatch.setattr(sender, "upload_and_confirm", upload_after_imports)
    with script.open(0) as cp:
        cp.settings.put("slow", True)
        ends_s = time.monotonic() + 2 * IDLE_LIMIT_S


def test_progress_does_not_extend_close_beyond_the_stop_timeout(script, monkeypatch):
    may_continue = threading.Event()
    script.run()
    slow_down_uploads(monkeypatch, may_continue.is_set)
    monkeypatch.setattr(stop_timeout, "_MINIMUM_S", runner._STOP_RESERVE_S + 1)
    try:
        with pytest.raises(PartialCopy, match="its last writes are not confirmed at"):
            script.run(0)
    finally:
        may_continue.set()


def test_close_stores_every_write_that_another_thread_was_told_of(script):
    script.run()
    revisions = []

    def write_until_refused():
        with pytest.raises(NodeFault):
            while True:
                revisions.append(cp.settings.put("busy", len(revisions)).revision)

    with ThreadPoolExecutor(1) as pool:
        with script.open(0) as cp:
            writer = pool.submit(write_until_refused)
            wait(lambda: revisions)
        writer.result()
    newest = script.list_objects("*.piece", "backups/changes")[-1]
    assert parse_segment_name(newest).revision >= revisions[-1]


def test_writes_that_cannot_be_checked_are_reported(script, monkeypatch):
    busy = NotApplied("the engine did not respond")
    monkeypatch.setattr(final_upload.FinalUpload, "_list_behind", Mock(side_effect=busy))
    with pytest.raises(PartialCopy, match="may not be stored: the engine did not respond"):
        script.run()


def test_unconfirmed_restore_fails_only_a_script_that_writes(script):
    script.run()
    [snapshot] = (script.directory / "backups").glob("*.tar.gz")
    trial = script.directory / "disk2"
    restore(snapshot, data_dir=trial, key_file=script.directory / "key", confirm_cluster="heroctl")
    arguments = {"key_file": script.directory / "key", "backup": script.directory / "backups"}
    listen = f"127.0.0.1:{find_free_ports(1)[0]}"
    with ControlPlane.open(data_dir=trial, listen=listen, **arguments) as cp:
        assert cp.status().raft.fencing == "unconfirmed"
    with (
        pytest.raises(PartialCopy, match="cluster resume --others-destroyed"),
        ControlPlane.open(data_dir=trial, listen=listen, **arguments) as cp,
    ):
        cp.settings.put("trial", True)


def test_script_that_only_reads_logs_no_warning(script, caplog):
    script.run()
    for days_later in (0, 0, 1, 0):
        script.open(days_later).close()
    assert list_warnings(caplog) == []


def test_silent_destination_does_not_hold_up_the_snapshot_of_a_closing_node(script, monkeypatch):
    may_continue = threading.Event()

    def check_hanging_destination(_check, _names):
        call_in_parallel({"dead": lambda: may_continue.wait(2 * DEADLINE_S)})

    monkeypatch.setattr(collisions.CollisionCheck, "_check_responding", check_hanging_destination)
    monkeypatch.setattr(collisions, "_CLOSING_TIMEOUT_S", 0)
    try:
        script.run()
    finally:
        may_continue.set()
    assert script.list_objects()


AT_EXIT = """
import atexit, sys, threading
from heroctl_core import ControlPlane
from heroctl_core.backup.continuous import service
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.node import runner

def load_boto3_at_exit(storage, get_client=S3Storage._client.fget):
    threading.main_thread().join()
    return get_client(storage)

S3Storage._client = property(load_boto3_at_exit)
runner._DUE_WORK_ENDS_S = runner._UPLOAD_ENDS_S = service._CLOSE_TIMEOUT_S = 600
cp = ControlPlane.open(data_dir="state", key_file="key", backup=sys.argv[1])
atexit.register(cp.close)
cp.settings.put("a", 1)
"""


def test_script_that_closes_in_an_atexit_function_reaches_a_bucket(tmp_path):
    generate_key_file(tmp_path / "key")
    # A first start would load boto3 in `open`, to look for earlier backups.
    ControlPlane.open(data_dir=tmp_path / "state", key_file=tmp_path / "key").close()
    with s3_server(tmp_path) as server:
        command = [sys.executable, "-c", AT_EXIT, f"s3://{server.storage().bucket}/prod/"]
        environment = os.environ | server.build_environment()
        options = {"cwd": tmp_path, "env": environment, "timeout": DEADLINE_S, "text": True}
        result = subprocess.run(command, capture_output=True, check=True, **options)
    assert [*tmp_path.glob("buckets/*/prod/*.tar.gz")], result.stderr


def test_retention_that_outlasts_the_close_is_reported_and_continued(script, monkeypatch, caplog):
    for _ in range(4):
        script.run()
    before = script.list_objects()
    with monkeypatch.context() as patch:
        patch.setattr(Retention, "prune_before_closing", lambda *_: None)
        script.run()
    [warning] = list_warnings(caplog)
    assert "before retention has finished" in warning and "heroctl snapshot prune" in warning
    assert before[0] in script.list_objects()
    script.run(0)
    assert before[0] not in script.list_objects()
    assert list_warnings(caplog) == [warning]


def test_snapshot_that_is_postponed_is_only_logged(script, monkeypatch, caplog):
    may_continue = threading.Event()
    script.run()
    monkeypatch.setattr(Runner, "finish", lambda *_: may_continue.wait(DEADLINE_S))
    monkeypatch.setattr(runner, "_DUE_WORK_ENDS_S", 0.5)
    try:
        script.run()
    finally:
        may_continue.set()
    assert "before its due snapshot is stored" in caplog.text


def test_signal_during_the_due_work_ends_it_and_keeps_the_writes(script, monkeypatch, caplog):
    script.run(recover=True)
    cp = script.open(recover=True)
    revision = cp.settings.put("last", 1).revision
    with monkeypatch.context() as patch:
        patch.setattr(due_work.DueWork, "finish", finish := Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            cp.close()
    assert finish.call_count == 1
    segments = map(parse_segment_name, script.list_objects("changes/*.piece"))
    assert any(segment.after < revision <= segment.revision for segment in segments)
    assert "before its due snapshot" in caplog.text
    script.run(0, recover=True)  # The directory has been released.


def open_extension(before_save):
    return TypedExtension(
        "visits", lambda rows, value, stamp: {"n": value}, before_save=before_save
    )


@pytest.mark.parametrize("recover", [False, True])
def test_closing_node_calls_before_save_once_and_stores_its_rows(script, caplog, recover):
    values = []
    visits = open_extension(lambda: visits.bind(cp).call(values.pop()))
    options = {"recover": recover, "keeps_disk": not recover, "extensions": [visits]}
    for days_later in (1, 0):  # No snapshot is due in the second run.
        with script.open(days_later, **options) as cp:
            values.append(days_later)
    assert script.list_objects() and list_warnings(caplog) == []
    with script.open(0, **options) as cp:
        assert visits.bind(cp).get("n") == 0
        values.append(None)


def test_close_does_not_save_the_data_from_before_a_restore(tmp_path):
    """Without `after_restore`, a program learns of restored rows only at its next start."""
    values = ["good"]
    visits = open_extension(lambda: visits.bind(cp).call(values[-1]))
    generate_key_file(tmp_path / "key")
    options = {"data_dir": tmp_path / "state", "key_file": tmp_path / "key", "extensions": [visits]}
    archive = tmp_path / "good.tar.gz"
    with pytest.raises(PartialCopy, match="no after_restore"), ControlPlane.open(**options) as cp:
        cp.snapshot.save(archive)
        values.append("bad")
        cp.snapshot.restore(archive, confirm_cluster="heroctl")
    with ControlPlane.open(**options) as cp:
        assert visits.bind(cp).get("n") == "good"
    with ControlPlane.open(**options) as cp:
        cp.snapshot.restore(archive, confirm_cluster="heroctl")
        cp.snapshot.save(tmp_path / "later.tar.gz")  # This has already replaced the rows.


@pytest.mark.parametrize("hangs", [False, True])
def test_close_stores_the_other_rows_and_raises_if_before_save_fails(script, monkeypatch, hangs):
    may_return = threading.Event()

    def write_rows():
        if not hangs:
            raise OSError("the database is closed")
        may_return.wait(DEADLINE_S)

    if hangs:
        monkeypatch.setattr(runner, "CLOSE_TIMEOUT_S", 0.05)
    cause = "has not returned within" if hangs else "failed: OSError.'the database is closed"
    with pytest.raises(PartialCopy, match=f"extension visits, because before_save {cause}"):
        script.run(extensions=[open_extension(write_rows)])
    may_return.set()
    assert script.list_objects()


def test_last_before_save_follows_that_of_a_running_snapshot(script):
    has_begun = threading.Event()
    values = ["old"]

    def write_rows():
        value = values[-1]
        if not has_begun.is_set():
            has_begun.set()
            wait(lambda: cp._wiring.hooks.closing_save.unsaved)
        visits.bind(cp).call(value)

    visits = open_extension(write_rows)
    with script.open(extensions=[visits]) as cp:
        script.is_closing = True
        assert has_begun.wait(DEADLINE_S)
        values.append("new")
    with script.open(0, extensions=[visits := open_extension(lambda: None)]) as cp:
        assert visits.bind(cp).get("n") == "new"


def test_snapshot_of_a_closing_node_has_the_data_of_snapshot_hooks(script, caplog):
    data = [b"first"]
    loaded = []
    hooks = SnapshotHooks(
        "shop", serialize=lambda: data[-1], deserialize=loaded.append, on_disk=False
    )
    with script.open(extensions=[hooks]):
        data.append(b"last")
    [name] = script.list_objects()
    options = {"data_dir": script.directory / "new", "key_file": script.directory / "key"}
    restore(Path(script.directory, "backups", name), confirm_cluster="heroctl", **options)
    caplog.clear()
    ControlPlane.open(**options, extensions=[hooks]).close()
    assert loaded == [b"last"] and "outdated" not in caplog.text


def test_first_run_with_a_new_destination_stores_its_writes(tmp_path):
    generate_key_file(tmp_path / "key")
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
        with ControlPlane.open(
            data_dir=tmp_path / "state", key_file=tmp_path / "key", backup=tmp_path / name
        ) as cp:
            cp.settings.put(name, True)
        assert any((tmp_path / name).glob("*.tar.gz"))


def test_node_that_writes_right_after_its_election_uploads_that_write(tmp_path, monkeypatch):
    monkeypatch.setattr(core_callbacks, "APPLY_SLICE_S", -1.0)  # Apply one entry per iteration.
    generate_key_file(tmp_path / "key")
    (tmp_path / "backups").mkdir()
    options = {"key_file": tmp_path / "key", "backup": tmp_path / "backups"}
    [port] = find_free_ports(1)
    for run in range(3):
        with ControlPlane.open(
            data_dir=tmp_path / "state", listen=f"127.0.0.1:{port}", bootstrap=not run, **options
        ) as cp:
            cp.settings.put("run", run)
            assert cp.status().mode is Mode.NORMAL  # Only then does a closing node upload.
