"""With `recover=True`, a `close` that a signal interrupts still stores the last writes."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core.backup.continuous import service as continuous_service
from heroctl_core.backup.continuous.final_upload import FinalUpload
from heroctl_core.node import runner
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_service import open_service

# The task writes after the upload with which `close` begins, and never ends.
WORKER = """
import signal, sys, threading, heroctl_core
from tests.harness.polling import wait

signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
with heroctl_core.connect(**{arguments!r}) as cp:
    cp.backups.flush()
    started = threading.Event()

    @cp.task("report", every=1, grace_s=600)
    def report():
        revision = cp.settings.put("row/first", 1).revision
        started.set()
        wait(lambda: min(cp.continuous_backup.position().stored.values()) >= revision)
        cp.settings.put("row/last", 1)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
        threading.Event().wait()

    started.wait()
"""


@pytest.fixture
def service(tmp_path, monkeypatch):
    # Only the last upload may store a write that follows the start of `close`.
    monkeypatch.setattr(continuous_service, "_HURRIED_EVERY_S", 3600)
    monkeypatch.setattr(runner, "_RECOVER_UPLOAD_ENDS_S", DEADLINE_S)
    signal.signal(signal.SIGUSR1, lambda *_: sys.exit())
    with open_service(tmp_path, monkeypatch) as opened:
        yield opened


def write_after_the_first_upload(service, node):
    wait(lambda: not service.list_lost())
    service.write(node)


@pytest.mark.parametrize("has_other_closer", [False, pytest.param(True, marks=pytest.mark.long)])
def test_signal_ends_the_wait_for_a_task_but_not_the_upload(service, has_other_closer):
    node = service.open()
    service.store_first_write(node)
    started = threading.Event()
    may_end = threading.Event()
    main_thread = threading.get_ident()

    @node.task("report", every=1, grace_s=2 * DEADLINE_S)
    def report():
        service.write(node)
        started.set()
        write_after_the_first_upload(service, node)
        if has_other_closer:
            wait(lambda: sys._current_frames()[main_thread].f_code.co_filename == runner.__file__)
        signal.pthread_kill(main_thread, signal.SIGUSR1)
        may_end.wait(DEADLINE_S)

    assert started.wait(DEADLINE_S)
    if has_other_closer:
        threading.Thread(target=node.close, daemon=True).start()
        wait(lambda: node._is_closing)
    try:
        with pytest.raises(SystemExit):
            node.close()
        assert not service.list_lost()
        assert node._wiring.backups.find_final_revision() is None  # The task still has its lock.
    finally:
        may_end.set()


def test_time_in_a_hook_does_not_shorten_the_upload(service, monkeypatch):
    node = service.open()
    service.store_first_write(node)
    service.write(node)
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() - 2 * DEADLINE_S)

    def wait_long_for_a_hook():
        write_after_the_first_upload(service, node)
        clock.monotonic = time.monotonic
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(runner, "time", clock)
        patch.setattr(node, "_close_locks", lambda on_overrun: clock.monotonic())
        patch.setattr(node._wiring.hooks, "close", wait_long_for_a_hook)
        node.close()
    assert not service.list_lost()


def test_upload_resumes_after_one_signal_but_not_after_two(service, monkeypatch):
    node = service.open()
    attempts = []

    def interrupt(_, until_s):
        attempts.append(until_s)
        signal.raise_signal(signal.SIGUSR1)

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(FinalUpload, "_wait_for_destinations", interrupt)
        node.close()
    assert len(attempts) == 2
    node.close()
    service.open(data_dir=node.config.node.data_dir)


def test_interrupted_client_of_connect_flushes(service):
    arguments = service.build_arguments()
    try:
        command = [sys.executable, "-c", WORKER.format(arguments=arguments)]
        assert subprocess.run(command, check=False, cwd=ROOT, timeout=DEADLINE_S).returncode == 3
    finally:  # The end of a container kills the node.
        node_log = Path(arguments["data_dir"], "workers", "node.log").read_text()
        os.kill(int(re.findall(r"pid (\d+)", node_log)[-1]), signal.SIGKILL)
    service.acknowledged |= {"row/first", "row/last"}
    assert not service.list_lost()
