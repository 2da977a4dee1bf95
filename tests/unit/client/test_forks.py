"""What a child inherits from a client or a node, also if it was forked from C, as by uWSGI."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import sysconfig
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from heroctl_core import Client
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.paths import ROOT
from tests.harness.polling import wait

pytestmark = pytest.mark.process

# Free-threaded Python itself hangs or crashes in some children of libc's fork() if the parent has
# other threads, even idle ones. It needs the interpreter's fork hooks, which os.fork() runs.
IS_FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
C_FORK = "os.fork" if IS_FREE_THREADED else "ctypes.PyDLL(None).fork"
# A child of libc's fork() hangs if another thread had asked for the GIL. The programs therefore
# run in a process of their own, with a switch interval that never elapses. It also hangs if another
# thread was just releasing the GIL, so they fork only while the others sleep.
PROGRAM = """
import ctypes, os, signal, sys
from heroctl_core import Client
from tests.harness.polling import wait
from tests.harness.process_state import are_other_threads_asleep
sys.setswitchinterval(1000)
cp = Client(sys.argv[1])
{before}
wait(are_other_threads_asleep)
if (pid := {fork}()) == 0:
    signal.alarm(60)
    {child}
    os._exit(0)
assert os.waitpid(pid, 0)[1] == 0
{after}
"""
# What is done before the fork, in the child, and afterwards in the parent.
SCENARIOS = {
    "connection": (
        "cp.settings.put('a', 1); (pool,) = cp._calls._pools.values(); (own,) = pool.idle",
        "cp.settings.get('a'); assert own not in cp._calls._get_pool(own.node).idle",
        "cp.settings.get('a'); assert pool.idle == [own]",
    ),
    "cache": (
        "cache = cp.settings.follow()",
        "cp.settings.put('a', 1); assert 'a' in cache; cache.close()",
        "cache.wait(cp.settings.put('b', 1).revision, 30)",
    ),
    "callback": (
        "seen = []; cache = cp.settings.follow(on_change=lambda name, _: seen.append(name))",
        "cp.settings.put('a', 1); wait(lambda: seen)",
        "wait(lambda: seen)",
    ),
    "watch": (
        "watch = cp.watch('settings/'); stream = watch._stream",
        "cp.settings.put('a', 1); next(iter(watch)); assert watch._stream is not stream",
        "assert next(iter(watch)).name == 'a' and watch._stream is stream",
    ),
    "held lock": (
        "lock = cp.lock('a', ttl_s=120)",
        "assert not lock.is_held",
        "lock.check()",
    ),
    "released lock": (
        "lock = cp.lock('a', ttl_s=120)",
        "lock.release()",
        "cp.locks.get('a')",
    ),
    "new lock": (
        "cp.lock('a').release()",
        "cp.lock('a').release(); cp.lock('b'); assert str(os.getpid()) in cp.locks.get('b').holder",
        "",
    ),
    "closing": (
        """member = cp.groups.join('g', ttl_s=120); lock = cp.lock('e', ttl_s=120)
election = cp.elect('e', print); loop = cp.control('c', print, keys=list)""",
        "election.close(); member.leave(); loop.close(); cp.close()",
        "assert len(cp.groups.members('g')) == 1",
    ),
}


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        yield node


def run_program(served: ServedNode, fork: str, before: str, child: str, after: str) -> None:
    program = PROGRAM.format(fork=fork, before=before, child=child, after=after)
    command = [sys.executable, "-c", program, f"unix:{served.socket}"]
    subprocess.run(command, cwd=ROOT, check=True, timeout=120)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_child_of_a_c_fork_leaves_the_parent_alone(served: ServedNode, scenario: str) -> None:
    run_program(served, C_FORK, *SCENARIOS[scenario])


def test_callback_runs_in_a_child_that_never_calls_the_library(served: ServedNode) -> None:
    before = SCENARIOS["callback"][0] + "; from subprocess import run"
    writer = "import heroctl_core, sys; heroctl_core.Client(sys.argv[1]).settings.put('a', 1)"
    child = f"run([sys.executable, '-c', {writer!r}, sys.argv[1]]); wait(lambda: seen)"
    run_program(served, "os.fork", before, child, "")


def test_greenlet_in_a_child_takes_no_change_from_the_parents_stream(served: ServedNode) -> None:
    """Under gevent, the cache's thread survives the fork while it waits on the connection."""
    program = """
from gevent import monkey; monkey.patch_all()
import os, sys, heroctl_core
cp = heroctl_core.Client(sys.argv[1])
cache = cp.settings.follow(on_change=lambda *_: None)
if os.fork() == 0:
    cache.wait(cp.settings.put("a", 1).revision, 30)
    os._exit(0)
# This keeps the parent's greenlet from reading.
assert monkey.get_original("os", "waitpid")(-1, 0)[1] == 0
cache.wait(cp.settings.put("b", 1).revision, 30)
assert set(cache) == {"a", "b"}
"""
    subprocess.run(
        [sys.executable, "-c", program, f"unix:{served.socket}"], check=True, timeout=120
    )


def run_in_child(action: Callable[[], object]) -> int:
    if (pid := os.fork()) == 0:
        signal.alarm(60)
        try:
            action()
        except BaseException:  # noqa: BLE001
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return os.waitpid(pid, 0)[1]


def test_callback_that_forks_is_not_resumed_in_its_child(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[object] = []
    statuses: list[int] = []
    monkeypatch.setattr("_thread.start_new_thread", lambda *call: started.append(call))

    def start_process(*_: object) -> None:
        statuses.append(run_in_child(lambda: started and sys.exit()))

    with Client(f"unix:{served.socket}") as cp, cp.settings.follow(on_change=start_process):
        cp.settings.put("a", 1)
        assert wait(lambda: statuses) == [0]


def test_child_of_a_c_fork_cannot_release_a_directory(served: ServedNode, tmp_path: Path) -> None:
    before = f"""
from pathlib import Path
from heroctl_core.base.files.directory_locks import describe_lock_holder, lock_dir
(directory := Path({str(tmp_path)!r}, "locked")).mkdir()
lock = lock_dir(directory)
"""
    run_program(served, C_FORK, before, "lock.release()", "assert describe_lock_holder(directory)")


def test_child_of_a_c_fork_cannot_read_a_frozen_node(served: ServedNode, tmp_path: Path) -> None:
    before = f"""
import pytest
from heroctl_core import ControlPlane, UsageError
node = ControlPlane.open(data_dir={str(tmp_path / "own")!r})
def read():
    with pytest.raises(UsageError, match="not to its fork"):
        node.settings.list(consistency="stale")
"""
    run_program(served, C_FORK, before, "read()", "node.close()")


def test_lock_works_in_a_child_that_gevent_patches_after_the_fork(served: ServedNode) -> None:
    """gunicorn does this with `--preload --worker-class gevent`."""
    child = "from gevent import monkey; monkey.patch_all(); cp.lock('b').release()"
    run_program(served, "os.fork", "cp.lock('a').release()", child, "assert not cp.locks.list()")


def test_node_works_if_gevent_patches_after_the_imports(tmp_path: Path) -> None:
    program = """
import signal, sys, heroctl_core.services.extensions.call_queue, heroctl_core.raft.requests.reply
from gevent import monkey; monkey.patch_all()
signal.alarm(60)
extension = heroctl_core.Extension("a", lambda *_: {})
with heroctl_core.ControlPlane.open(data_dir=sys.argv[1], extensions=[extension]) as cp:
    cp.settings.put("a", 1)
    cp.extensions["a"].call(b"")
"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True, timeout=120)
