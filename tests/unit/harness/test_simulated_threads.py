"""Simulated threads share their process with real threads that earlier tests have left."""

import _thread
import threading
import time

import pytest

from tests.harness.polling import DEADLINE_S
from tests.harness.simulation.threads import simulate_threads


@pytest.mark.slow
def test_wait_of_a_real_thread_does_not_advance_simulated_time() -> None:
    has_started = threading.Event()
    never = threading.Event()
    is_running = _thread.allocate_lock()
    is_running.acquire()

    def wait_briefly() -> None:
        has_started.wait()
        never.wait(0.001)
        is_running.release()

    threading.Thread(target=wait_briefly, daemon=True).start()
    with simulate_threads("real thread"):
        before = time.time_ns()
        has_started.set()
        assert is_running.acquire(timeout=DEADLINE_S)
        assert time.time_ns() == before
