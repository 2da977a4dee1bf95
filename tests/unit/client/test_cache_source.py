"""Client caches over HTTP converge to the cluster's state after any disruption."""

from __future__ import annotations

import os
import random
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from time import monotonic
from typing import Any

import pytest

from heroctl_core import Client, CommandRejected, HeroctlError, Job, limits
from heroctl_core.client import cache_source
from heroctl_core.server.http import watching
from heroctl_core.server.http.api_server import ApiServer
from heroctl_core.state import events
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import wait

LONG_S = 10.0
NAMES = ("web", "web-1", "web-2", "api", "db")


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """Serve a node with a short watch history and small watch queues."""
    monkeypatch.setattr(limits, "WATCH_QUEUE", 10)
    monkeypatch.setattr(limits, "WATCH_EVENTS", 20)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    with serve(tmp_path) as node:
        yield node


class Chaos:
    """A source of random disruptions to a cluster and to a token's permissions."""

    def __init__(self, served: ServedNode, seed: int) -> None:
        self._served = served
        self._node = served.node
        self._random = random.Random(seed)
        self.token = served.token({"resource": "job", "name": "*", "actions": ["read"]})

    def disrupt(self) -> str:
        """Apply one random disruption and return its name."""
        actions: tuple[Callable[[], object], ...] = (
            *(self.write, self.write, self.write, self.flood, self.restore, self.wipe),
            *(self.change_permissions, self.deny, self.elect, self.restart),
        )
        action = self._random.choice(actions)
        action()
        return action.__name__

    def write(self) -> None:
        """Write or delete a few rows in one transaction."""
        jobs = self._node.jobs
        random = self._random
        existing = {job.name for job in jobs.list()}
        self._node.transaction(
            jobs.delete_command(name)
            if name in existing and random.random() < 0.4
            else jobs.put_command(name, {"number": random.random()})
            for name in random.sample(NAMES, random.randint(1, 4))
        )

    def flood(self) -> None:
        """Write more changes than the watch queue and the history hold."""
        for _ in range(25):
            self.write()

    def restore(self) -> None:
        """Simulate a restore that drops some rows."""
        self._load(epoch=self._node.replicator.machine.epoch + 1)

    def wipe(self) -> None:
        """Simulate another cluster at the same address and revision."""
        self._node.replicator.restore_id = self._random.randbytes(16).hex()
        self._load(epoch=self._node.replicator.machine.epoch)

    def _load(self, epoch: int) -> None:
        machine = self._node.replicator.machine
        rows = [r for r in machine.view().rows() if r[0] != "jobs" or self._random.random() < 0.6]
        state = {"revision": machine.revision, "epoch": epoch, "time_ms": machine.time_ms}
        self._node.replicator.call(lambda: machine.load(rows, **state)).result(LONG_S)

    def change_permissions(self) -> None:
        """Change which job names the token may list."""
        rule = {"resource": "job", "name": self._random.choice("*wa") + "*", "actions": ["list"]}
        self._node.acl.put_policy("test", [rule])

    def deny(self) -> None:
        """Remove all of the token's permissions."""
        self._node.acl.put_policy("test", [])

    def elect(self) -> None:
        """Simulate a leader election."""
        self._node.replicator.go_read_only()
        self._node.replicator.simulate_new_leader()
        self._node.replicator.go_normal()

    def restart(self) -> None:
        """Restart the API server, which closes every connection."""
        self._served.server.close()
        self._served.server = ApiServer(self._node, listen=self._served.address)
        self._served.server.__enter__()

    def close(self) -> None:
        self._served.server.close()

    def expected_rows(self) -> dict[str, Any] | str:
        """Return the rows that the token may see, or the reason for the denial."""
        actor = self._node.acl.authenticate(self.token)
        try:
            return summarize_jobs(self._node.jobs.list(actor=actor))
        except CommandRejected as error:
            return error.reason


def summarize_jobs(jobs: Iterable[Job]) -> dict[str, Any]:
    """Return each job's revision and spec by name."""
    return {job.name: (job.revision, job.spec) for job in jobs}


def cached_rows(copy: Any) -> dict[str, Any] | str:
    """Return the rows in the cache, or the reason why reading it fails."""
    try:
        return summarize_jobs(copy.values())
    except HeroctlError as error:
        return error.reason


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2))])
def test_cache_converges_after_each_random_disruption(served: ServedNode, seed: int) -> None:
    chaos = Chaos(served, seed)
    with Client(served.address, token=chaos.token) as cp, cp.jobs.follow() as copy, closing(chaos):
        for _ in range(25):
            action_name = chaos.disrupt()
            truth = chaos.expected_rows()
            until_s = monotonic() + LONG_S
            while cached_rows(copy) != truth and monotonic() < until_s:
                copy._follower.pause(0.01)
            assert cached_rows(copy) == truth, action_name


def run_in_fork(child: Callable[[], bool]) -> int:
    """Call `child` in a forked process and return its exit code, 0 if it returned true."""
    pid = os.fork()
    if pid == 0:
        code = 2
        try:
            code = 0 if child() else 1
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@pytest.mark.process
def test_forked_cache_opens_its_own_stream(served: ServedNode) -> None:
    with Client(served.address, token=served.token()) as cp, cp.jobs.follow() as copy:
        stream = copy._follower._source._active_stream  # type: ignore[attr-defined]

        def child() -> bool:
            copy.wait(cp.jobs.put("of-child", {}).revision, LONG_S)
            is_there = "of-child" in copy
            copy.close()
            return is_there

        assert run_in_fork(child) == 0
        copy.wait(cp.jobs.put("of-parent", {}).revision, LONG_S)
        assert copy.keys() == {"of-child", "of-parent"}
        assert copy._follower._source._active_stream is stream  # type: ignore[attr-defined]


@pytest.mark.process
def test_first_read_after_fork_includes_later_writes(served: ServedNode) -> None:
    """A web server's worker may wait hours for its first request."""
    with Client(served.address, token=served.token()) as cp, cp.jobs.follow() as copy:

        def child() -> bool:
            for number in range(15):  # Write before the cache is first read.
                cp.jobs.put(f"job-{number}", {})
            return len(copy) == 15 and copy.age_s < LONG_S

        assert run_in_fork(child) == 0


@pytest.fixture
def two_nodes(tmp_path: Path) -> Iterator[dict[str, ServedNode]]:
    """Serve two nodes, each with a job named after it."""
    with ExitStack() as stack:
        nodes = {}
        for name in ("one", "two"):
            (tmp_path / name).mkdir()
            nodes[name] = stack.enter_context(serve(tmp_path / name))
            nodes[name].node.replicator.restore_id = name  # Otherwise they look like one cluster.
            nodes[name].node.jobs.put(name, {})
        yield nodes


def connect_to_all(nodes: dict[str, ServedNode]) -> Client:
    return Client([f"unix:{served.socket}" for served in nodes.values()])


def test_cache_fails_over_from_a_lagging_node(
    two_nodes: dict[str, ServedNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    """That node would otherwise keep serving its outdated rows forever."""
    monkeypatch.setattr(cache_source, "MAX_LAG_S", 0.1)
    monkeypatch.setattr(watching, "_BOOKMARK_INTERVAL_S", 0.02)
    with connect_to_all(two_nodes).jobs.follow() as copy:
        [first] = copy
        two_nodes[first].node.replicator.go_read_only()
        wait(lambda: first not in copy)
        assert copy.keys() == two_nodes.keys() - {first}


def test_follow_fails_immediately_without_list_permission(served: ServedNode) -> None:
    token = served.token({"resource": "job", "name": "*", "actions": ["read"]})
    cp = Client(served.address, token=token)
    with cp, pytest.raises(CommandRejected, match="may not list secret"):
        cp.secrets.follow()


def test_closing_an_idle_cache_ends_its_thread(served: ServedNode) -> None:
    with Client(served.address, token=served.token()) as cp:
        before = set(threading.enumerate())
        copy = cp.jobs.follow()
        threads = [t for t in threading.enumerate() if t not in before and "copy" in t.name]
        copy.close()
        for thread in threads:
            thread.join(LONG_S)
        assert [thread.is_alive() for thread in threads] == [False]
