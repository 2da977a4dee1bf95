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

class Report:
    def __del__(self):
        has_waited = bool(started)
        requests.put(True)
        print(has_waited, results.get(), start_thread())

from heroctl_core.base.threads import starts as thread_starts, library_threads as threads

atexit.register(id, Report())  # This is released after the library's entry.
thread_starts._EXIT_TIMEOUT_S = 600
requests, results, started, is_starting = queue.Queue(), queue.Queue(), [], threading.Event()
threads.create_library_thread(serve, name="node").start()
is_starting.wait()
"""

WORKING_PROGRAM = """
import atexit, threading

def start_from_library_thread():
    def start():
        print(thread_starts.try_start(threading.Thread(target=int)))
    thread = threads.create_library_thread(start, name="node")
    thread.start()
    thread.join()

atexit.register(start_from_library_thread)  # Being registered first, this runs last.

from heroctl_core.base.threads import starts as thread_starts, library_threads as threads
"""

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.version_info[:3] >= (3, 11, 6), reason="this Python exits safely"),
]


def run_program(program):
    command = [sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=True)


def test_no_thread_is_starting_when_python_finalizes():
    result = run_program(PROGRAM)
    assert result.stdout == "True False True\n", result.stderr


@pytest.mark.parametrize("ending", ["", "atexit._clear(); start_from_library_thread()"])
def test_threads_start_until_the_last_atexit_function_has_run(ending):
    result = run_program(WORKING_PROGRAM + ending)
    assert result.stdout == "True\n", result.stderr
