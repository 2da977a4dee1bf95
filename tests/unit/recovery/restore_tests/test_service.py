"""Tests for starting and stopping a node's restore tests."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from threading import Barrier, BrokenBarrierError, Event, Thread, current_thread
from types import SimpleNamespace
from typing import cast

import pytest

from heroctl_core import ControlPlane
from heroctl_core.config.model import Backup, NamedCluster, RestoreTest, Storage
from heroctl_core.errors import OutcomeUnknown
from heroctl_core.node.backups import assembly
from heroctl_core.recovery.applying.online_target import StagingCluster
from heroctl_core.recovery.restore_tests import service
from heroctl_core.recovery.restore_tests.runner import RestoreTestRunner
from heroctl_core.recovery.restore_tests.service import RestoreTests
from heroctl_core.services.backup_records import backup_records
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState, Verdict
from heroctl_core.services.backup_records.declarations import RESTORE_TESTS
from tests.harness.in_memory.memory_node import MemoryNode
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.samples.prepared_backups import KEY, build_small_state, write_prepared_backup


def test_close_ends_a_restore_test_that_is_still_starting(tmp_path: Path) -> None:

    class Starting:
        def __init__(self) -> None:
            self.asked = Event()
            self.ended = Event()

        def run(self, *_: object) -> None:
            self.asked.wait()
            self.ended.wait(30)

        def close(self) -> None:
            if self.asked.is_set():
                self.ended.set()
            self.asked.set()

    node = MemoryNode(tmp_path)
    starting = Starting()
    tests = RestoreTests(
        node.replicator, node.backups, Backup(), lambda: cast(RestoreTestRunner, starting)
    )
    tests.start()
    tests.close()
    assert starting.ended.is_set()


def test_next_test_can_start_after_the_last_one_has_ended(tmp_path: Path) -> None:
    node = MemoryNode(tmp_path)
    threads: list[Thread] = []
    fake = SimpleNamespace(run=lambda *_: threads.append(current_thread()), close=lambda: None)
    runner = cast(RestoreTestRunner, fake)
    with closing(RestoreTests(node.replicator, node.backups, Backup(), lambda: runner)) as tests:
        tests.start()
        wait(lambda: threads)[0].join(DEADLINE_S)
        tests.start()
        assert wait(lambda: len(threads) == 2)


def test_next_test_can_start_as_soon_as_the_last_result_is_visible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first test's thread outlives its result until a caller waits for it."""
    node = MemoryNode(tmp_path)
    may_exit = Event()
    results = []
    join = Thread.join

    def record_and_linger(started_ms: int, *_: object) -> None:
        result = backup_records.RestoreTest(started_ms, started_ms, Verdict.PASSED)
        RESTORE_TESTS[result.name].write(node.backups, result)
        results.append(result)
        may_exit.wait(DEADLINE_S)

    def release_and_join(thread: Thread, timeout: float | None = None) -> None:
        may_exit.set()
        join(thread, timeout)

    monkeypatch.setattr(Thread, "join", release_and_join)
    monkeypatch.setattr(service, "_CLOSE_TIMEOUT_S", DEADLINE_S)
    runner = cast(RestoreTestRunner, SimpleNamespace(run=record_and_linger, close=may_exit.set))
    with closing(RestoreTests(node.replicator, node.backups, Backup(), lambda: runner)) as tests:
        tests.start()
        wait(tests.list)
        tests.start()
    assert len(results) == 2


def test_close_does_not_wait_for_the_staging_cluster(tmp_path: Path) -> None:
    (token := tmp_path / "token").write_text("let-me-test")
    token.chmod(0o600)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        cluster = NamedCluster(f"127.0.0.1:{listener.getsockname()[1]}", token)
        staging = StagingCluster("staging", cluster, [KEY])
        testing = pool.submit(
            staging.test_archive, write_prepared_backup(tmp_path, build_small_state())
        )
        taken, _ = listener.accept()
        with taken:
            assert taken.recv(1) == b"P"
            staging.close()
            assert isinstance(testing.exception(30), OutcomeUnknown)


@pytest.mark.process
def test_concurrent_callers_share_one_restore_test_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    both = Barrier(2)
    opened = assembly.open_restore_tests

    def open_slowly(*args: object) -> RestoreTests:
        with suppress(BrokenBarrierError):
            both.wait(0.2)
        return opened(*args)  # type: ignore[arg-type]

    monkeypatch.setattr(assembly, "open_restore_tests", open_slowly)
    with ControlPlane.open(data_dir=tmp_path) as plane:
        found: list[RestoreTests] = []
        threads = [Thread(target=lambda: found.append(plane._restore_tests)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert found[0] is found[1]


@pytest.mark.parametrize("is_readable", [False, True])
def test_scheduled_tests_wait_for_a_readable_destination(
    tmp_path: Path, *, is_readable: bool
) -> None:
    node = MemoryNode(tmp_path)
    has_run = Event()
    copy = Copy(CopyState.OK, 1, verified_ms=1 if is_readable else None)
    archive = Archive("a", "c", 1, 1, 1, 1, "ab", copies={"far": copy})
    node.backups._change_archive("a", lambda _: archive)
    block = Backup(storage=(Storage("local", "far"),), test_restore=RestoreTest(enabled=True))
    runner = SimpleNamespace(run=lambda *_: has_run.set(), close=lambda: has_run.wait(60))
    tests = RestoreTests(
        node.replicator, node.backups, block, lambda: cast(RestoreTestRunner, runner)
    )
    tests.begin_due()
    tests.close()
    assert has_run.is_set() is is_readable
