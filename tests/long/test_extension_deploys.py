"""Changed extensions are deployed to three processes under continuous load.

The callers use `Client` and never repeat a call that failed. A call in flight on a process that
stops, or made while too few are running, is repeated by the client with the same request id. It may
be slow, but it must return, and count exactly once.
"""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import product
from pathlib import Path
from threading import Event, Lock

import pytest

from heroctl_core import Client, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from tests.harness import deployed_service
from tests.harness.deployed_service import TABLES, Receipt, compute_totals, define, visit
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait

pytestmark = pytest.mark.long

NAMES = ("n0", "n1", "n2")
KEYS = ("ann", "bob")  # All callers share these rows, so every release changes what another wrote.
CALLS_PER_STEP = 20


class Deployment:
    """Three processes, and for each of them a caller with the same release."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        generate_key_file(folder / "key")
        self.peers = [f"127.0.0.1:{port}" for port in find_free_ports(len(NAMES))]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.releases: dict[str, str] = {}
        self.receipts: dict[tuple[str, str], list[Receipt]] = {
            row: [] for row in product(TABLES, KEYS)
        }
        self._served: Counter[str] = Counter()
        self._lock = Lock()
        self._stop = Event()
        self._pool = ThreadPoolExecutor(len(NAMES))
        self._callers: list[Future[None]] = []

    def start(self, name: str, release: str) -> None:
        listen = self.peers[NAMES.index(name)]
        arguments = [release, str(self.folder), name, listen, *self.peers]
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, "-m", deployed_service.__name__, *arguments], cwd=ROOT, stderr=log
            )
        self.releases[name] = release

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        assert self.processes[name].wait(DEADLINE_S) == 0
        del self.processes[name]

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def deploy(self, release: str) -> None:
        """Restart the running processes one at a time, and let each mix of releases serve calls."""
        for name in sorted(self.processes):
            self.stop(name)
            self.start(name, release)
            self.wait_until_all_serve()

    def connect(self, *names: str) -> Client:
        addresses = [f"unix:{self.folder / name}/heroctl.sock" for name in names]
        return Client(addresses).within(DEADLINE_S)

    def start_load(self) -> None:
        self._callers = [self._pool.submit(self._call_repeatedly, name) for name in NAMES]

    def _call_repeatedly(self, name: str) -> None:
        others = [other for other in NAMES if other != name]
        while not self._stop.is_set():
            with self.connect(name, *others) as client:  # A new client returns to its own node.
                for table, key in self.receipts:
                    release = self.releases[name]
                    receipt = visit(release, table, client, key)
                    assert define(release, table).bind(client).get(key) is not None
                    with self._lock:
                        self.receipts[table, key].append(receipt)
                        self._served[receipt.node] += 1

    def wait_until_all_serve(self) -> None:
        def have_all_served() -> bool:
            for caller in self._callers:
                assert not caller.done(), f"a call failed: {caller.exception()!r}"
            return all(self._served[name] >= CALLS_PER_STEP for name in self.processes)

        with self._lock:
            self._served.clear()
        wait(have_all_served)

    def stop_load(self) -> None:
        self._stop.set()
        for caller in self._callers:
            caller.result()

    def close(self) -> None:
        self._stop.set()
        self._pool.shutdown()
        for name in list(self.processes):
            self.kill(name)


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path)
    yield deployment
    deployment.close()


def test_no_value_is_lost_and_no_call_fails(deployment: Deployment) -> None:
    for name in NAMES:
        deployment.start(name, "original")
    for name in NAMES:
        with deployment.connect(name) as client:
            wait(lambda client=client: sum(member.voter for member in client.members.list()) == 3)
    deployment.start_load()
    deployment.wait_until_all_serve()
    deployment.deploy("added field")
    deployment.deploy("original")

    deployment.kill("n2")
    deployment.releases["n2"] = "registers v2"  # Its caller continues, through the other nodes.
    deployment.deploy("registers v2")
    deployment.deploy("calls v2")
    deployment.start("n2", "calls v2")
    deployment.wait_until_all_serve()
    deployment.stop_load()

    for name, (table, key) in product(NAMES, deployment.receipts):
        with deployment.connect(name) as client:
            stored = define("calls v2", table).bind(client).get(key)
        assert stored == compute_totals(deployment.receipts[table, key])
