"""An exit waits for threads that are starting, after which the library's threads start no more."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.harness.polling import DEADLINE_S

PROGRAM = """
import atexit, queue, threading

def start_thread():
    return thread_starts.try_start(threading.Thread(target=int, daemon=True))

def serve():
    thread_starts.try_start(SlowThread(target=int, daemon=True))
    while requests.get():
        results.put(start_thread())

class SlowThread(threading.Thread):
    def start(self):
        is_starting.set()
        thread_starts._is_exiting.wait()
        sum(range(1_000_000))
        super().start()
        started.append(True)

@atexit.register  # Being registered first, this runs last.
def report():
    has_waited = bool(started)
    requests.put(True)
    print(has_waited, results.get(), start_thread())

from heroctl_core.base import thread_starts, threads

thread_starts._EXIT_TIMEOUT_S = 600
requests, results, started, is_starting = queue.Queue(), queue.Queue(), [], threading.Event()
threads.create_library_thread(serve, name="node").start()
is_starting.wait()
"""


@pytest.mark.process
@pytest.mark.skipif(sys.version_info[:3] >= (3, 11, 6), reason="this Python exits safely")
def test_no_thread_is_starting_when_python_finalizes():
    command = [sys.executable, "-c", PROGRAM]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=True)
    assert result.stdout == "True False True\n", result.stderr
