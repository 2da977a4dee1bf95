"""Every call through `within` ends when its node hangs.

The other timeouts are made longer than the test's own, so only `within` can end a call.
"""

from __future__ import annotations

import asyncio
import contextvars
import io
import math
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    AsyncClient,
    Client,
    ControlPlane,
    Extension,
    Lock,
    NotApplied,
    OutcomeUnknown,
    Unreachable,
    UsageError,
    generate_key_file,
)
from heroctl_core.base.threads.deadlines import deadline_scope, limit_wait
from heroctl_core.server.http.dispatcher import RequestDispatcher
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.node_kinds import open_node
from tests.harness.polling import wait

pytestmark = pytest.mark.process

CALLS: list[Callable[[Any], object]] = [
    lambda cp: cp.settings.get("a"),
    lambda cp: cp.settings.list(),
    lambda cp: cp.settings.put("a", 1),
    lambda cp: cp.settings.follow(),
    lambda cp: cp.secrets.put("a", "b"),
    lambda cp: cp.acl.policies.list(),
    lambda cp: cp.transaction([cp.jobs.put_command("a", {})]),
    lambda cp: cp.extensions["notes"].call(b""),
    lambda cp: cp.extensions["notes"].follow(),
    lambda cp: cp.members.list(),
    lambda cp: cp.restored_revision(),
    lambda cp: cp.tasks.run_and_wait("a"),
    lambda cp: cp.lock("b", wait_s=0),
    lambda cp: cp.semaphore("b", limit=3, wait_s=0),
    lambda cp: cp.locks.hold("held", holder="a"),
    lambda cp: cp.locks.release("held", holder="a"),
    lambda cp: cp.groups.join("web"),
    lambda cp: cp.groups.members("web"),
]
TRANSFERS: list[Callable[[Any], object]] = [
    lambda cp: cp.snapshot.save(io.BytesIO()),
    lambda cp: cp.snapshot.restore(io.BytesIO(b"x"), confirm_cluster="a"),
]
OTHER_TIMEOUTS = (
    "cache.follower.INITIAL_LOAD_TIMEOUT_S",
    "services.coordination.locks._GRACE_S",
    "services.members._TIMEOUT_S",
    "services.reads._GRACE_S",
    "services.writes._GRACE_S",
    "client.remote_locks.REQUEST_TIMEOUT_S",
    "client.blocking.client.REQUEST_TIMEOUT_S",
    "locks.session._RELEASE_TIMEOUT_S",
)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ControlPlane]:
    for name in OTHER_TIMEOUTS:
        monkeypatch.setattr(f"heroctl_core.{name}", 3600)
    with open_node("real", tmp_path, [Extension("notes", lambda *_: {})]) as plane:
        yield plane


@pytest.fixture(params=["node", "client", "async client"])
def cp(request: pytest.FixtureRequest, node: ControlPlane) -> Iterator[Any]:
    address = f"unix:{node.config.socket_path()}"
    with (
        Client(address) as client,
        closing(asyncio.new_event_loop()) as loop,
        BlockingAdapter(AsyncClient(address), loop) as async_client,
    ):
        yield {"node": node, "client": client, "async client": async_client}[request.param]


@contextmanager
def freeze(node: ControlPlane) -> Iterator[None]:
    """Block the node's engine and its API server."""
    frozen = threading.Event()
    thawed = threading.Event()
    route_request = RequestDispatcher._route_request

    def route_after_thaw(*args: Any, **options: Any) -> object:
        thawed.wait()
        return route_request(*args, **options)

    def block_engine() -> None:
        frozen.set()
        thawed.wait()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RequestDispatcher, "_route_request", route_after_thaw)
        node._runtime.call(block_engine)
        try:
            frozen.wait()
            # An only member would otherwise serve reads for another second.
            patch.setattr(node._runtime.node.reads, "local_until_s", -math.inf)
            yield
        finally:
            thawed.set()


def test_calls_fail_when_the_node_hangs(cp: Any, node: ControlPlane) -> None:
    node.locks.hold("held", holder="a", ttl_s=120)
    with freeze(node):
        for call in CALLS if cp is node else CALLS + TRANSFERS:
            with pytest.raises((NotApplied, OutcomeUnknown, Unreachable)):
                call(cp.within(0.03))
    wait(lambda: cp.within(60).settings.put("a", 2))


def test_lock_and_membership_keep_the_timeout(cp: Any, node: ControlPlane) -> None:
    lock = wait(lambda: cp.within(0.5).lock("a", wait_s=0))
    membership = wait(lambda: cp.within(0.5).groups.join("web"))
    with freeze(node):
        lock.release()
        membership.leave()
    wait(lambda: not node.locks.list())


@pytest.mark.parametrize("cp", ["node", "client"], indirect=True)
def test_election_keeps_the_timeout_and_ends_with_its_owner(cp: Any, node: ControlPlane) -> None:
    election = cp.within(0.03).elect("pool", lambda lock: lock.lost.wait(), ttl_s=120)
    wait(lambda: election.is_leader)
    with freeze(node), pytest.raises((NotApplied, Unreachable)):
        election.leader()
    cp.close()
    assert repr(election) == "<Election pool, closed>"


def test_view_of_a_node_stands_for_the_node(tmp_path: Path) -> None:
    generate_key_file(tmp_path / "key")
    node = ControlPlane.open(data_dir=tmp_path / "state", key_file=tmp_path / "key")
    with pytest.raises(UsageError):
        node.within(0)
    with node.within(1e-9).within(60) as view:
        assert isinstance(view, ControlPlane)
        assert repr(view.jobs) == repr(node.jobs)
        assert view.jobs.put("web", {}).revision <= view.revision
        node.within(1e-9).snapshot.save(io.BytesIO())
        lock = view.lock("a")
    assert not lock.is_held


def test_view_closes_nothing_that_is_inside_another_block(node: ControlPlane) -> None:
    address = f"unix:{node.config.socket_path()}"
    with Client(address) as client, Client(address).within(60) as view:
        for cp in (node, client, view):
            with cp.lock("a") as lock:
                with cp.within(60) as quick:
                    quick.settings.list()
                assert lock.is_held
        lock = view.lock("a")
    assert not lock.is_held


def test_async_view_closes_only_as_the_outermost_block(node: ControlPlane) -> None:
    async def main() -> None:
        async with AsyncClient(f"unix:{node.config.socket_path()}").within(60) as cp:
            lock = await cp.lock("a")
            async with cp.within(60):
                pass
            assert lock.is_held
        assert not lock.is_held

    asyncio.run(main())


@pytest.mark.parametrize(
    "start",
    [
        lambda cp: cp.lock("a"),
        lambda cp: cp.task("mails", "0 3 * * *")(print),
        lambda cp: cp.elect("pool", lambda lock: lock.lost.wait()),
        lambda cp: cp.control("web", lambda key, context: None, keys=list),
    ],
    ids=["lock", "task", "election", "controller"],
)
def test_view_closes_nothing_that_was_started_before_its_block(tmp_path: Path, start: Any) -> None:
    with (
        closing(ControlPlane.open(data_dir=tmp_path)) as node,
        closing(Client(node.address)) as client,
    ):
        for cp in (client, node):
            started = start(cp)
            with cp.within(60) as view:
                view.settings.list()
            assert cp._has_running_work()
            if isinstance(started, Lock):
                started.release()


def test_async_view_keeps_a_lock_from_before_its_block(node: ControlPlane) -> None:
    async def main() -> None:
        cp = AsyncClient(f"unix:{node.config.socket_path()}")
        async with await cp.lock("a") as lock, cp.within(60):
            pass
        assert not lock.lost.is_set()
        await cp.close()

    asyncio.run(main())


def test_thread_does_not_inherit_the_deadline() -> None:
    with deadline_scope(60), ThreadPoolExecutor(1) as pool:
        assert limit_wait(100) <= 60
        assert pool.submit(contextvars.copy_context().run, limit_wait, 100).result() == 100
