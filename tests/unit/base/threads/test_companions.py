"""A node's threads share a few companions, which end with the node."""

import math
import os
import subprocess
import sys
import threading
from io import BytesIO
from weakref import WeakSet

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.threads import companions
from heroctl_core.base.threads.cancellation import cancellation_scope, raise_if_cancelled
from heroctl_core.base.threads.companions import borrow_companion, run_on_companion
from heroctl_core.base.threads.deadlines import deadline_scope, limit_wait
from heroctl_core.base.threads.pool import DaemonThreadPool
from heroctl_core.errors import Interrupted
from tests.harness.polling import DEADLINE_S, wait


@pytest.fixture(autouse=True)
def ignore_other_nodes(monkeypatch):
    monkeypatch.setattr(companions, "_keepers", WeakSet())
    monkeypatch.setattr(companions, "_idle", [])


@pytest.fixture
def keeper(request):
    companions.keep_companions(request)
    yield request
    companions.release_companions(request)


def call_on_new_node_thread(function, *arguments):
    with DaemonThreadPool(1) as pool:
        return pool.submit(function, *arguments).result()


def test_successive_threads_share_one_companion(keeper):
    first = call_on_new_node_thread(run_on_companion, threading.current_thread)
    assert call_on_new_node_thread(run_on_companion, threading.current_thread) is first
    companions.release_companions(keeper)
    assert not first.is_alive()


def test_concurrent_borrowers_do_not_wait_for_each_other(keeper):
    with borrow_companion() as first, borrow_companion() as second:
        assert first is not second


def test_companion_that_is_returned_after_the_node_closed_ends(keeper):
    with borrow_companion() as companion:
        companions.release_companions(keeper)
        thread = companion.submit(threading.current_thread).result()
    assert wait(lambda: not thread.is_alive())


def test_companion_of_an_interrupted_borrower_is_not_lent_again(keeper):
    with pytest.raises(KeyboardInterrupt), borrow_companion() as first:
        raise KeyboardInterrupt
    with borrow_companion() as second:
        assert second is not first


def test_thread_of_the_host_does_its_own_work(keeper):
    assert run_on_companion(threading.current_thread) is threading.current_thread()


def test_work_keeps_the_deadline_of_its_caller(keeper):
    def work():
        with deadline_scope(DEADLINE_S):
            return run_on_companion(lambda: limit_wait(math.inf))

    assert call_on_new_node_thread(work) <= DEADLINE_S


def test_work_on_a_companion_can_be_cancelled(keeper):
    def cancel():
        if "companion" in threading.current_thread().name:
            raise Interrupted("cancelled")

    def work():
        with cancellation_scope(cancel):
            run_on_companion(raise_if_cancelled)

    with pytest.raises(Interrupted):
        call_on_new_node_thread(work)


@pytest.mark.process
def test_snapshots_reuse_a_companion_until_the_node_closes(tmp_path):
    others = set(threading.enumerate())

    def list_companions():
        return {each for each in threading.enumerate() if "companion" in each.name} - others

    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key") as plane:
        for number in range(15):
            plane.settings.put(f"row/{number}", os.urandom(90_000).hex())
        plane.snapshot.save(tmp_path / "first")
        first = list_companions()
        plane.snapshot.save(tmp_path / "second")
        assert first and list_companions() == first
    assert not list_companions()


@pytest.mark.process
def test_task_saves_to_an_open_file_on_its_own_thread(tmp_path):
    writers = set()

    class RecordingFile(BytesIO):
        def write(self, data):
            writers.add(threading.current_thread())
            return super().write(data)

    def save():
        plane.snapshot.save(RecordingFile())
        return threading.current_thread()

    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key") as plane:
        for number in range(3):
            plane.settings.put(f"row/{number}", os.urandom(90_000).hex())
        caller = call_on_new_node_thread(save)
    assert writers == {caller}


@pytest.mark.process
def test_companion_from_the_thread_pool_of_gevent_is_not_lent_again():
    program = """
from gevent import get_hub, monkey
monkey.patch_all()
from heroctl_core.base.threads import companions
def borrow():
    with companions.borrow_companion() as companion:
        return companion.submit(int).result()
companions.keep_companions(borrow)
get_hub().threadpool.apply(borrow)
borrow()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=DEADLINE_S)
