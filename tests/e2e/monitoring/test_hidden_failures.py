"""Failures inside the process that a node's status must not hide."""

from __future__ import annotations

import errno
import os
import socket
import threading
from pathlib import Path

import pytest

from heroctl_cli.console import web
from heroctl_core import ControlPlane
from heroctl_core.base.files.file_limit import AcceptFailures
from heroctl_core.base.threads.periodic import PeriodicRunner
from heroctl_core.errors import LogFault, NodeFault
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.server import status
from tests.harness.injectors.crash_disk import CrashDisk
from tests.harness.polling import wait

TOO_MANY_FILES = OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def read_warnings(plane: ControlPlane) -> str:
    return "\n".join(plane.status().to_json()["warnings"])


def test_a_node_whose_raft_thread_is_blocked_is_not_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status, "STALLED_AFTER_S", 0.5)
    released = threading.Event()
    with ControlPlane.open(data_dir=tmp_path) as plane:
        plane._runtime.call(released.wait)
        try:
            wait(lambda: "the Raft thread has been blocked" in read_warnings(plane), 30)
            wait(lambda: not plane.status().is_ready, 30)
        finally:
            released.set()
        wait(lambda: plane.status().is_ready)


def test_status_shows_that_alerts_cannot_be_evaluated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ControlPlane.open(data_dir=tmp_path) as plane:
        evaluation = plane.alerts._threads[0]
        with monkeypatch.context() as broken:
            broken.setattr("heroctl_core.alerts.rules.evaluate_rules", None)
            evaluation.run_all()
            assert "Alerts._evaluate fails with TypeError" in read_warnings(plane)
        evaluation.run_all()
        assert "Alerts._evaluate" not in read_warnings(plane)


def test_a_periodic_failure_is_logged_only_when_it_changes(
    caplog: pytest.LogCaptureFixture,
) -> None:
    errors = [KeyError("a"), KeyError("a"), KeyError("a"), KeyError("b")]

    def fail() -> None:
        raise errors.pop(0)

    runner = PeriodicRunner(fail)
    while errors:
        runner.run_all()
    assert len([record for record in caplog.records if "fail failed" in record.message]) == 2


def test_the_console_warns_when_it_cannot_accept(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: socket.socket) -> None:
        raise TOO_MANY_FILES

    failures = AcceptFailures()
    monkeypatch.setattr(web, "accept_failures", failures)
    monkeypatch.setattr(web, "_ACCEPT_PAUSE_S", 0)
    monkeypatch.setattr(socket.socket, "accept", fail)
    with (
        web._ConsoleServer(0) as server,
        socket.create_connection(("127.0.0.1", server.server_port)),
    ):
        server.handle_request()
    assert "the console cannot accept connections" in failures.list_warnings()[0]


def test_the_open_file_limit_is_not_taken_for_a_disk_failure(tmp_path: Path) -> None:
    disk = CrashDisk()
    log = RaftLog.create(tmp_path / "log", segment_bytes=8192, disk=disk)
    disk.fail["create"] = TOO_MANY_FILES
    log.append(bytes(10_000), 2, 1)
    with pytest.raises(NodeFault, match="Too many open files") as failure:
        log.sync()
    assert not isinstance(failure.value, LogFault)  # that would demand a reboot
    log.close()
