"""Local copies over HTTP: whatever happens to the cluster, they come to show what it has."""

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

from heroctl_core import Client, CommandRejected, HeroctlError, Job, UsageError, limits
from heroctl_core.client import cache_source
from heroctl_core.server.http import watching
from heroctl_core.server.http.api_server import ApiServer
from heroctl_core.state import events
from tests.harness.memory_node import ServedNode, serve
from tests.harness.polling import wait

LONG_S = 10.0
NAMES = ("web", "web-1", "web-2", "api", "db")


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """A node that forgets soon and cuts off slow watchers early."""
    monkeypatch.setattr(limits, "WATCH_QUEUE", 10)
    monkeypatch.setattr(limits, "WATCH_EVENTS", 20)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    with serve(tmp_path) as node:
        yield node


class Fate:
    """What happens to a cluster, at random, and what a token may see of it then."""

    def __init__(self, served: ServedNode, seed: int) -> None:
        self._served, self._node = served, served.node
        self._random = random.Random(seed)
        self.token = served.token({"resource": "job", "name": "*", "actions": ["read"]})

    def strike(self) -> str:
        """One thing happens; its name."""
        happenings: tuple[Callable[[], object], ...] = (
            *(self.write, self.write, self.write, self.flood, self.restore, self.wipe),
            *(self.change_rights, self.deny, self.elect, self.restart),
        )
        happens = self._random.choice(happenings)
        happens()
        return happens.__name__

    def write(self) -> None:
        """Some rows at once."""
        jobs, random = self._node.jobs, self._random
        there = {job.name for job in jobs.list()}
        self._node.transaction(
            jobs.delete_command(name)
            if name in there and random.random() < 0.4
            else jobs.put_command(name, {"number": random.random()})
            for name in random.sample(NAMES, random.randint(1, 4))
        )

    def flood(self) -> None:
        """More than waits for a watcher, and than the node remembers."""
        for _ in range(25):
            self.write()

    def restore(self) -> None:
        """Some rows of before come back, others are gone."""
        self._load(epoch=self._node.replicator.machine.epoch + 1)

    def wipe(self) -> None:
        """Another cluster answers at the same address, at the same revision."""
        self._node.replicator.restore_id = self._random.randbytes(16).hex()
        self._load(epoch=self._node.replicator.machine.epoch)

    def _load(self, epoch: int) -> None:
        machine = self._node.replicator.machine
        rows = [r for r in machine.view().rows() if r[0] != "jobs" or self._random.random() < 0.6]
        state = {"revision": machine.revision, "epoch": epoch, "time_ms": machine.time_ms}
        self._node.replicator.call(lambda: machine.load(rows, **state)).result(LONG_S)

    def change_rights(self) -> None:
        """More or fewer names."""
        rule = {"resource": "job", "name": self._random.choice("*wa") + "*", "actions": ["list"]}
        self._node.acl.put_policy("test", [rule])

    def deny(self) -> None:
        """None at all."""
        self._node.acl.put_policy("test", [])

    def elect(self) -> None:
        """For a moment nobody leads."""
        self._node.replicator.go_read_only()
        self._node.replicator.simulate_new_leader()
        self._node.replicator.go_normal()

    def restart(self) -> None:
        """Every connection ends."""
        self._served.server.close()
        self._served.server = ApiServer(self._node, listen=self._served.address)
        self._served.server.__enter__()

    def close(self) -> None:
        self._served.server.close()

    def truth(self) -> dict[str, Any] | str:
        """What the token may see, or why nothing."""
        actor = self._node.acl.authenticate(self.token)
        try:
            return rows_of(self._node.jobs.list(actor=actor))
        except CommandRejected as error:
            return error.reason


def rows_of(jobs: Iterable[Job]) -> dict[str, Any]:
    """What tells one state of a row from another."""
    return {job.name: (job.revision, job.spec) for job in jobs}


def shown(copy: Any) -> dict[str, Any] | str:
    """What a reader gets."""
    try:
        return rows_of(copy.values())
    except HeroctlError as error:
        return error.reason


@pytest.mark.parametrize("seed", range(3))
def test_a_copy_comes_to_the_truth(served: ServedNode, seed: int) -> None:
    """After each of many strokes of fate."""
    fate = Fate(served, seed)
    with Client(served.address, token=fate.token) as cp, cp.jobs.follow() as copy, closing(fate):
        for _ in range(25):
            happened, truth, until_s = fate.strike(), fate.truth(), monotonic() + LONG_S
            while shown(copy) != truth and monotonic() < until_s:
                copy._follower.pause(0.01)
            assert shown(copy) == truth, happened


def exit_code_of(child: Callable[[], bool]) -> int:
    """0 when it is true in a fork of this process."""
    pid = os.fork()
    if pid == 0:
        code = 2
        try:
            code = 0 if child() else 1
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def test_a_copy_goes_on_in_a_fork(served: ServedNode) -> None:
    """With a stream of its own, and without an end to that of its parent."""
    with Client(served.address, token=served.token()) as cp, cp.jobs.follow() as copy:
        stream = copy._follower._source._active_stream  # type: ignore[attr-defined]

        def child() -> bool:
            copy.wait(cp.jobs.put("of-child", {}).revision, LONG_S)
            is_there = "of-child" in copy
            copy.close()
            return is_there

        assert exit_code_of(child) == 0
        copy.wait(cp.jobs.put("of-parent", {}).revision, LONG_S)
        assert copy.keys() == {"of-child", "of-parent"}
        assert copy._follower._source._active_stream is stream  # type: ignore[attr-defined]


def test_the_first_read_in_a_fork_shows_what_was_written_since(served: ServedNode) -> None:
    """A worker of a web server may wait for its first request for hours."""
    with Client(served.address, token=served.token()) as cp, cp.jobs.follow() as copy:

        def child() -> bool:
            for number in range(15):  # before anything is read from the copy
                cp.jobs.put(f"job-{number}", {})
            return len(copy) == 15 and copy.age_s < LONG_S

        assert exit_code_of(child) == 0


@pytest.fixture
def two(tmp_path: Path) -> Iterator[dict[str, ServedNode]]:
    """Two nodes, each with a job of its own name."""
    with ExitStack() as stack:
        nodes = {}
        for name in ("one", "two"):
            (tmp_path / name).mkdir()
            nodes[name] = stack.enter_context(serve(tmp_path / name))
            nodes[name].node.replicator.restore_id = name  # or they look like one cluster
            nodes[name].node.jobs.put(name, {})
        yield nodes


def client_of(nodes: dict[str, ServedNode]) -> Client:
    return Client([f"unix:{served.socket}" for served in nodes.values()])


def test_a_node_that_is_behind_is_left(
    two: dict[str, ServedNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    """It still tells what it has, and would do so for ever."""
    monkeypatch.setattr(cache_source, "_MAX_LAG_S", 0.1)
    monkeypatch.setattr(watching, "_BOOKMARK_INTERVAL_S", 0.02)
    with client_of(two).jobs.follow() as copy:
        [first] = copy
        two[first].node.replicator.go_read_only()
        wait(lambda: first not in copy)
        assert copy.keys() == two.keys() - {first}


def test_a_node_of_the_release_before_is_left(
    two: dict[str, ServedNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    """It does not know what is asked, and the other one may be upgraded already."""

    def refuse(*_: object, **__: object) -> None:
        raise UsageError("unknown query parameter 'rows'")

    monkeypatch.setattr(two["one"].node.watches, "resume", refuse)
    for _ in range(5):  # clients begin at any node
        with client_of(two).jobs.follow() as copy:
            assert copy.keys() == {"two"}


def test_who_may_see_nothing_has_no_copy(served: ServedNode) -> None:
    """And hears it at once."""
    token = served.token({"resource": "job", "name": "*", "actions": ["read"]})
    cp = Client(served.address, token=token)
    with cp, pytest.raises(CommandRejected, match="may not list secret"):
        cp.secrets.follow()


def test_a_copy_closes_while_nothing_comes(served: ServedNode) -> None:
    """Its thread ends, too."""
    with Client(served.address, token=served.token()) as cp:
        before = set(threading.enumerate())
        copy = cp.jobs.follow()
        threads = [t for t in threading.enumerate() if t not in before and "copy" in t.name]
        copy.close()
        for thread in threads:
            thread.join(LONG_S)
        assert [thread.is_alive() for thread in threads] == [False]
