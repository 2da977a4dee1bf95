"""An embedded node among the threads and forks of its program: every call ends, and so does it."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster_fixture import DEADLINE_S

from heroctl_core.control_plane import ControlPlane
from heroctl_core.errors import (
    HeroctlError,
    NodeFault,
    UsageError,
)
from heroctl_core.raft import calls
from heroctl_core.state.commands import PutJob
from heroctl_core.state.extensions import Extension
from heroctl_core.state.outcome import Applied, Outcome


def put(name: str) -> PutJob:
    return PutJob(name, b"\x80", {})


def test_close_may_be_called_twice_and_ends_every_call(tmp_path: Path) -> None:
    """Afterwards a write says that the node is closed; what was read last is still readable."""
    plane = ControlPlane.open(data_dir=tmp_path)
    plane.jobs.put("web", {"replicas": 3})
    plane.close()
    plane.close()
    with pytest.raises(NodeFault, match="this node is closed"):
        plane.jobs.put("web", {})
    with pytest.raises(NodeFault, match="this node is closed"):
        plane.jobs.get("web")
    assert plane.jobs.get("web", consistency="stale").spec == {"replicas": 3}
    status = plane.status()
    assert status.raft.role == "stopped"
    assert not status.is_ready


def test_close_may_be_called_by_several_threads(tmp_path: Path) -> None:
    """As by the one that serves and the one that was told to stop. When it returns the folder is
    free; only a hook, for which the others wait, does not wait for them."""
    together = threading.Barrier(4)

    def close(_: object = None) -> None:
        together.wait(DEADLINE_S)
        plane.close()

    hooked = Extension("hooked", lambda *_: {}, on_mode_change=close)
    plane = ControlPlane.open(data_dir=tmp_path, socket=True, extensions=[hooked])
    with ThreadPoolExecutor(3) as pool:
        for closer in [pool.submit(close) for _ in range(3)]:
            closer.result(DEADLINE_S)
    ControlPlane.open(data_dir=tmp_path).close()


def test_close_ends_the_writes_that_are_under_way(tmp_path: Path) -> None:
    """Each is applied, or its future fails; none waits for its deadline, and what was applied is
    there after a restart."""
    plane = ControlPlane.open(data_dir=tmp_path)
    futures: dict[str, Future[Outcome]] = {}
    going = threading.Event()

    def write(thread: int) -> None:
        number = 0
        while True:
            name = f"job-{thread}-{number}"
            futures[name] = plane.submit(put(name))
            number += 1
            if number == 200:
                going.set()
            failed = futures[name].done() and futures[name].exception() is not None
            if failed or number == 20_000:
                return

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write, thread) for thread in range(4)]
        assert going.wait(DEADLINE_S)
        assert isinstance(next(iter(futures.values())).result(DEADLINE_S), Applied)
        plane.close()
        for writer in writers:
            writer.result(DEADLINE_S)
    ends = {name: future.exception(timeout=0) for name, future in futures.items()}
    assert all(error is None or isinstance(error, HeroctlError) for error in ends.values())
    assert not any("within" in str(error) for error in ends.values()), "it waited for its deadline"
    assert None in ends.values()
    with ControlPlane.open(data_dir=tmp_path) as again:
        there = {job.name for job in again.jobs.list()}
    assert {name for name, error in ends.items() if error is None} <= there


def test_a_callback_cannot_stop_the_engine(tmp_path: Path) -> None:
    """It runs on the engine's thread. What waits there would wait for itself, and with it the whole
    node, which takes no part in the cluster meanwhile; what does not wait works."""
    plane = ControlPlane.open(data_dir=tmp_path)
    plane.jobs.put("web", {})
    said: Future[list[object]] = Future()

    def call_back(_: Future[Outcome]) -> None:
        found: list[object] = [plane.jobs.get("web", consistency="stale").name]
        for call in (lambda: plane.jobs.put("x", {}), lambda: plane.jobs.get("web"),
                     plane.jobs.list, plane.close):  # fmt: skip
            try:
                call()
            except UsageError as error:
                found.append(str(error))
        said.set_result([*found, plane.submit(put("later"))])

    asked = threading.Event()
    plane._runtime.call(lambda: asked.wait(DEADLINE_S))
    plane.submit(put("api")).add_done_callback(call_back)
    asked.set()
    name, *refused, later = said.result(DEADLINE_S)
    assert (name, refused) == (
        "web",
        ["a future's callback cannot wait for the node, because it runs on the engine thread"] * 4,
    )
    assert isinstance(later, Future)
    assert isinstance(later.result(DEADLINE_S), Applied)
    plane.close()


def test_a_thread_may_have_the_number_of_an_engine_that_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The system gives it to the next one; that is no callback, and may close the node."""
    plane = ControlPlane.open(data_dir=tmp_path)
    number = plane._runtime._thread.ident
    plane.close()
    monkeypatch.setattr(calls, "get_ident", lambda: number)
    with pytest.raises(NodeFault, match="closed"):
        plane.jobs.list()
    plane.close()


def test_calls_of_many_threads_all_end(tmp_path: Path) -> None:
    """Also the reads, and the ones that come while the node closes."""
    plane = ControlPlane.open(data_dir=tmp_path)
    plane.jobs.put("web", {})
    started = threading.Barrier(9)

    def call(thread: int) -> None:
        started.wait(DEADLINE_S)
        while True:
            try:
                plane.jobs.get("web") if thread % 2 else plane.jobs.list()
            except NodeFault:
                return

    with ThreadPoolExecutor(8) as pool:
        callers = [pool.submit(call, thread) for thread in range(8)]
        started.wait(DEADLINE_S)
        plane.close()
        for caller in callers:
            caller.result(DEADLINE_S)  # NoLeader, had it waited for its deadline


MAIN_THREAD_ENDS = """
import pathlib, sys, threading
from heroctl_core import ControlPlane
from heroctl_core.raft import compaction
compaction.DUMP_AFTER_ENTRIES = 20

def serve(plane):
    threading.main_thread().join()
    with plane:
        while not list(pathlib.Path(sys.argv[1]).rglob("dumps/*.dump")):
            plane.jobs.put("web", {})
        print(len(plane.jobs.list()))

threading.Thread(target=serve, args=[ControlPlane.open(data_dir=sys.argv[1])]).start()
"""


def test_it_goes_on_when_the_main_thread_has_ended(tmp_path: Path) -> None:
    """Other threads may still serve: the log is written and cut for them as before."""
    command = [sys.executable, "-c", MAIN_THREAD_ENDS, tmp_path / "node"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert (done.stdout, done.stderr) == ("1\n", "")


def test_a_fork_is_told_so(tmp_path: Path) -> None:
    """In the child every call names the fork and the way out, its end closes nothing of the
    parent's, and it does not hold the folder when the parent has gone."""
    plane = ControlPlane.open(data_dir=tmp_path)
    plane.jobs.put("web", {})
    read_end, write_end = os.pipe()
    stay, leave = os.pipe()
    child = os.fork()
    if child == 0:  # nothing may return from here
        try:
            os.close(leave)
            said = []
            for call in (lambda: plane.jobs.put("x", {}), lambda: plane.jobs.get("web"),
                         lambda: plane.jobs.get("web", consistency="stale"),
                         lambda: plane.jobs.list()):  # fmt: skip
                try:
                    call()
                    said.append("it went through")
                except HeroctlError as error:
                    said.append(f"{type(error).__name__}: {error} – {error.hint}")
            plane.close()
            os.write(write_end, "\n".join(said).encode())
            os.close(write_end)
            os.read(stay, 1)  # until the parent has seen enough
        finally:
            os._exit(0)
    os.close(write_end)
    os.close(stay)
    with os.fdopen(read_end) as told:
        said = told.read().splitlines()
    assert len(said) == 4
    for line in said:
        assert line.startswith("UsageError: this control plane belongs to process")
        assert f"not to its fork {child}" in line
        assert "open it after forking" in line
    plane.jobs.put("web", {"after": "the fork"})
    plane.close()
    with ControlPlane.open(data_dir=tmp_path) as again:  # while the child still lives
        assert [job.name for job in again.jobs.list()] == ["web"]
    os.close(leave)
    os.waitpid(child, 0)


def test_forked_workers_open_their_own(tmp_path: Path) -> None:
    """As under a server that forks its workers, whose parent has a node too: each has a folder of
    its own, and its end disturbs nobody."""
    with ControlPlane.open(data_dir=tmp_path / "parent") as plane:
        workers = []
        for number in range(2):
            if (worker := os.fork()) == 0:  # nothing may return from here
                code = 1
                try:
                    with ControlPlane.open(data_dir=tmp_path / f"worker-{number}") as own:
                        own.jobs.put("web", {"of": number})
                        code = 0 if own.jobs.get("web").spec == {"of": number} else 2
                finally:
                    os._exit(code)
            workers.append(worker)
        assert [os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]) for worker in workers] == [0, 0]
        plane.jobs.put("web", {})
    with ControlPlane.open(data_dir=tmp_path / "worker-1") as again:
        assert again.jobs.get("web").spec == {"of": 1}
