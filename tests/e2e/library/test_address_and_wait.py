"""`ControlPlane.address` and `ControlPlane.wait` of a real node."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core import AsyncClient, Client, ControlPlane
from heroctl_core.errors import LogFault, NodeFault, OutcomeUnknown, UsageError
from heroctl_core.raft.log.disk import Disk
from tests.harness.polling import DEADLINE_S

WAITING_PROGRAM = """
import signal
from heroctl_core import ControlPlane

signal.signal(signal.SIGINT, signal.default_int_handler)
cp = ControlPlane.open(data_dir="state")
signal.signal(signal.SIGTERM, lambda *_: cp.close())
signal.signal(signal.SIGALRM, lambda *_: print("waiting", flush=True))
try:
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    cp.wait()
    print("closed")
except KeyboardInterrupt:
    print("interrupted at revision", cp.settings.put("a", 1).revision)
"""


def test_async_client_reaches_standalone_node_after_change_of_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write(address: str) -> None:
        async with AsyncClient(address) as client, client.lock("migration"):
            await client.settings.put("greeting", "Hello")

    socket_path = tmp_path / "state/heroctl.sock"
    monkeypatch.chdir(tmp_path)
    with ControlPlane.open(data_dir="state") as cp:
        assert not socket_path.exists()
        monkeypatch.chdir(tmp_path.parent)
        assert cp.address == f"unix:{socket_path}"
        asyncio.run(write(cp.address))
        assert cp.settings.get("greeting").value == "Hello"
    assert not socket_path.exists()


def test_threads_that_race_for_address_share_one_socket(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path) as cp, ThreadPoolExecutor(4) as pool:
        barrier = threading.Barrier(4)

        def read_address(_: int) -> str:
            barrier.wait(DEADLINE_S)
            return cp.address

        [address] = set(pool.map(read_address, range(4)))
        with Client(address) as client:
            assert client.status().node == cp.status().node


def test_address_of_closed_node_opens_no_socket(tmp_path: Path) -> None:
    cp = ControlPlane.open(data_dir=tmp_path)
    cp.close()
    assert not Path(cp.address.removeprefix("unix:")).exists()


def test_fork_can_neither_wait_nor_open_the_socket(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path) as cp:
        if (pid := os.fork()) == 0:
            exit_code = 1
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(int(DEADLINE_S))
                with pytest.raises(UsageError, match="fork"):
                    cp.wait()
                with pytest.raises(UsageError, match="fork"):
                    _ = cp.address
                exit_code = 0
            finally:
                os._exit(exit_code)
        assert os.waitpid(pid, 0)[1] == 0


def test_wait_returns_once_directory_can_be_opened_again(tmp_path: Path) -> None:
    cp = ControlPlane.open(data_dir=tmp_path)
    has_started = threading.Event()
    has_returned = threading.Event()

    def lead(_lock: object) -> None:
        has_started.set()
        cp.wait()
        has_returned.set()

    cp.elect("leader", lead)
    assert has_started.wait(DEADLINE_S)
    closer = threading.Thread(target=cp.close)
    closer.start()
    cp.wait()
    ControlPlane.open(data_dir=tmp_path).close()
    closer.join()
    assert has_returned.wait(DEADLINE_S)


def test_wait_closes_node_and_raises_its_fault(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_disk: Disk, _fd: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    cp = ControlPlane.open(data_dir=tmp_path)
    with ThreadPoolExecutor(1) as pool, cp:
        waiting = pool.submit(cp.wait)
        with monkeypatch.context() as broken, pytest.raises(OutcomeUnknown):
            broken.setattr(Disk, "sync_data", fail)
            cp.settings.put("a", 1)
        assert isinstance(waiting.exception(DEADLINE_S), LogFault)
        assert waiting.exception() is cp.fault
        with pytest.raises(NodeFault, match="may be inconsistent after a failed write"):
            ControlPlane.open(data_dir=tmp_path)
    with pytest.raises(LogFault):
        cp.wait()


@pytest.mark.parametrize(
    ("number", "output"), [(signal.SIGTERM, "closed"), (signal.SIGINT, "interrupted at revision")]
)
def test_signals_work_during_wait(tmp_path: Path, number: int, output: str) -> None:
    command = [sys.executable, "-c", WAITING_PROGRAM]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "waiting\n"
            process.send_signal(number)
            assert process.wait(DEADLINE_S) == 0
            assert process.stdout.read().startswith(output)
        finally:
            process.kill()
