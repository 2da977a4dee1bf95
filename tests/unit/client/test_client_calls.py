"""Clients over real sockets: nodes that fail, forks, threads, cancelled calls."""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic
from types import ModuleType
from typing import Any

import pytest

from heroctl_core import AsyncClient, Client, CommandRejected, Job, OutcomeUnknown, Unreachable
from heroctl_core.client.aio import calls
from heroctl_core.client.blocking import calls as blocking
from heroctl_core.client.blocking.backend import RequestSlots, SocketStream
from heroctl_core.client.dialing import NodeAddress
from tests.harness.memory_node import ServedNode, serve
from tests.harness.scripted_node import OK, ScriptedNode, build_problem_response

STREAM = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """One node in memory, and a job."""
    with serve(tmp_path_factory.mktemp("node")) as node:
        node.node.jobs.put("web", {"n": 1})
        yield node


@pytest.fixture(scope="module")
def token(served: ServedNode) -> str:
    """It may do everything there."""
    return served.token()


@pytest.fixture
def node() -> Iterator[Callable[..., ScriptedNode]]:
    """Makes scripted nodes."""
    made: list[ScriptedNode] = []

    def make(*scripts: bytes | None) -> ScriptedNode:
        made.append(ScriptedNode(*scripts))
        return made[-1]

    yield make
    for each in made:
        each.close()


@pytest.fixture
def frozen() -> Iterator[str]:
    """The address of a node that stands still: the kernel takes connections for it."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def key_of(request: bytes) -> bytes:
    """The Idempotency-Key of a request."""
    return request.split(b"Idempotency-Key: ")[1].split(b"\r\n")[0]


def test_a_write_keeps_its_id_through_all_tries(node: Callable[..., ScriptedNode]) -> None:
    """The connection breaks, then there is no leader, then it is done: its caller hears of none."""
    there = node(None, build_problem_response(503, reason="no_leader"), OK)
    assert Client(there.address).jobs.put("web", {}).revision == 1
    assert len({key_of(request) for request in there.requests}) == 1
    assert len(there.requests) == 3


def test_a_frozen_node_costs_a_second(frozen: str, served: ServedNode, token: str) -> None:
    """Whichever is asked first; both are in the list."""
    for _ in range(3):
        with Client([frozen, served.address], token=token).within(5) as cp:
            assert cp.jobs.get("web").spec == {"n": 1}


def test_many_tasks_do_not_queue_for_a_frozen_node(frozen: str, served: ServedNode) -> None:
    """There are so few connections to it that most would wait there until their time is over."""

    async def main() -> None:
        async with AsyncClient([frozen, f"unix:{served.socket}"]) as cp:
            cp._calls.nodes.prefer(NodeAddress(frozen))
            few = cp.within(6)
            found = await asyncio.gather(*(few.jobs.get("web") for _ in range(200)))
            assert [job.name for job in found] == ["web"] * 200

    asyncio.run(main())


def test_calls_go_on_at_the_only_node(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that had too little time says nothing to those that wait for their turn."""
    pauses: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    async def main() -> None:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            coming = [asyncio.ensure_future(cp.jobs.get("web")) for _ in range(40)]
            await asyncio.sleep(0)  # most of them wait now
            [node] = cp._calls.nodes.order
            cp._calls.nodes.mark_failed(node, monotonic())
            await asyncio.gather(*coming)

    monkeypatch.setattr(calls, "sleep", sleep)
    asyncio.run(main())
    assert pauses == []


def test_a_new_token_is_asked_for_once(node: Callable[..., ScriptedNode]) -> None:
    """Its text is in one answer only."""
    there = node(None, OK)
    with pytest.raises(OutcomeUnknown) as caught:
        Client(there.address).acl.tokens.put("ci", ["all"])
    assert len(there.requests) == 1
    socket.create_connection(there.address.split(":")).close()  # the second script
    assert caught.value.request_id is not None
    assert key_of(there.requests[0]) == caught.value.request_id.hex().encode()


def test_a_renewed_token_file_is_read_again(
    tmp_path: Path, node: Callable[..., ScriptedNode]
) -> None:
    """Once, after a node does not know the old one."""
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("old")
    there = node(
        build_problem_response(401, reason="denied"),
        OK,
        build_problem_response(401, reason="denied"),
    )
    client = Client(there.address, token_file=file)
    file.write_text("new")
    client.request("GET", "/v1/jobs")
    assert [b"Bearer old" in each for each in there.requests] == [True, False]
    with pytest.raises(CommandRejected):
        client.request("GET", "/v1/jobs")


def test_a_watch_goes_on_where_its_stream_was_cut(node: Callable[..., ScriptedNode]) -> None:
    """From the cursor of the last whole event."""
    first = b"event: bookmark\nid: 1.1\ndata: {}\n\nevent: delete\nid: 1.2\ndata: "
    told = (
        b'{"cursor":"1.2","revision":2,"action":"delete","kind":"job","name":"a","value":{"name":'
        b'"a","spec":{},"labels":{},"meta":{"version":1,"revision":1,"created_at":"2026-01-01T00:0'
        b'0:00Z","modified_at":"2026-01-01T00:00:00Z"}}}\n\n'
    )
    there = node(STREAM + first + told + b"event: put\nid: 1.3\nda", STREAM + first + told)
    with Client(there.address).watch("jobs/") as watch:
        changes = iter(watch)
        assert [next(changes).name, next(changes).name] == ["a", "a"]
    assert b"since=1.2" in there.requests[1]


def test_a_watch_that_waits_ends_when_it_is_closed(served: ServedNode) -> None:
    """By another thread."""
    with Client(f"unix:{served.socket}") as cp, ThreadPoolExecutor(1) as pool:
        watch = cp.watch("settings/")
        came = pool.submit(list, watch)
        served.node.jobs.put("other", {})
        watch.close()
        assert came.result(10) == []


def test_many_threads_share_one_client(served: ServedNode) -> None:
    """Each gets its own answer, over few connections."""
    with Client(f"unix:{served.socket}") as cp, ThreadPoolExecutor(40) as pool:
        names = [f"many-{number}" for number in range(200)]
        list(pool.map(lambda name: cp.jobs.put(name, {"name": name}), names))
        assert [job.spec["name"] for job in pool.map(cp.jobs.get, names)] == names
        [place] = cp._calls._pools.values()
        assert len(place.idle) <= calls.MAX_CONNECTIONS


def test_a_client_works_in_forks(served: ServedNode) -> None:
    """In children of a process that has used it, and in that one still: nobody reads the answer of
    another one."""
    with Client(f"unix:{served.socket}") as cp:
        assert cp.jobs.get("web").spec == {"n": 1}
        children = []
        for number in range(4):
            if (child := os.fork()) == 0:
                code = 1
                try:
                    cp.settings.put(f"fork-{number}", number)
                    code = int(cp.settings.get(f"fork-{number}").value != number)
                finally:
                    os._exit(code)
            children.append(child)
        assert [os.waitpid(child, 0)[1] for child in children] == [0] * 4
        assert [each.value for each in cp.settings.list("fork-")] == [0, 1, 2, 3]


def test_a_fork_leaves_a_loop_its_connections(served: ServedNode) -> None:
    """The child has a loop and connections of its own; those of its parent still answer."""

    async def main() -> None:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            first = await cp.jobs.get("web")
            if (child := os.fork()) == 0:
                code = 1
                try:
                    code = int(asyncio.run(cp.jobs.get("web")) != first)
                finally:
                    os._exit(code)
            assert os.waitpid(child, 0)[1] == 0
            assert await cp.within(2).jobs.get("web") == first

    asyncio.run(main())


def test_a_client_of_asyncio_works_in_one_loop_after_another(served: ServedNode) -> None:
    """Connections of a loop that has ended are left there."""
    cp = AsyncClient(f"unix:{served.socket}")

    async def main() -> int:
        return (await cp.jobs.get("web")).revision

    assert asyncio.run(main()) == asyncio.run(main())


def test_a_cancelled_call_leaves_no_half_answer(served: ServedNode) -> None:
    """The next call has a connection of its own."""

    async def main() -> None:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            for number in range(14):
                call = asyncio.create_task(cp.jobs.list())
                for _ in range(number % 7):
                    await asyncio.sleep(0)
                call.cancel()
                assert (await cp.jobs.get("web")).name == "web"
            [place] = cp._calls._pools.values()
            assert len(place.idle) == 1
            await asyncio.gather(*(cp.jobs.get("web") for _ in range(40)))

    asyncio.run(main())


def test_a_call_ends_in_its_time() -> None:
    """Nobody listens there."""
    with pytest.raises(Unreachable, match=r"127\.0\.0\.1:1"):
        Client("127.0.0.1:1").within(0.3).jobs.list()


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_name_server_that_hangs_holds_no_call(
    monkeypatch: pytest.MonkeyPatch, *, is_blocking: bool
) -> None:
    """The system asks it for as long as it likes."""
    over, numeric = threading.Event(), socket.getaddrinfo

    def look_up(host: str, *rest: object, flags: int = 0, **more: Any) -> Any:
        if not flags & socket.AI_NUMERICHOST:
            over.wait(10)
            over.set()
        return numeric("127.0.0.1" if over.is_set() else host, *rest, flags=flags, **more)

    async def main() -> None:
        with pytest.raises(Unreachable, match=r"node\.example"):
            await AsyncClient("https://node.example:1").within(0.2).jobs.list()
        assert not over.is_set()
        over.set()  # or the loop would wait for its thread

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    if is_blocking:
        with pytest.raises(Unreachable, match="the host name lookup timed out"):
            Client("https://node.example:1").within(0.2).jobs.list()
        assert not over.is_set()
        over.set()
    else:
        asyncio.run(main())


def test_a_host_is_reached_by_any_of_its_addresses(
    served: ServedNode, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first one is refused."""
    known = socket.getaddrinfo
    found = [*known("127.0.0.1", 1, type=socket.SOCK_STREAM)]
    found += known(*served.address.split(":"), type=socket.SOCK_STREAM)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: list(found))
    with Client("localhost:1", token=token) as cp:
        assert cp.jobs.get("web").name == "web"


def test_who_waited_for_a_turn_has_the_rest_of_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also at the only node, which may be silent for as long as the call takes."""
    now_s, allowed = [0.0], []

    class Late(RequestSlots):
        def acquire(self, timeout_s: float) -> None:
            now_s[0] += timeout_s - 1

    class Silent(SocketStream):
        def receive(self, timeout_s: float) -> bytes:
            allowed.append(timeout_s)
            now_s[0] += timeout_s
            raise TimeoutError

    monkeypatch.setattr(blocking, "monotonic", lambda: now_s[0])
    monkeypatch.setattr(blocking, "RequestSlots", Late)
    monkeypatch.setattr(blocking, "dial", lambda *_: Silent(socket.socket()))
    with pytest.raises(Unreachable):
        Client("127.0.0.1:1").jobs.list()
    assert allowed == [1]


@pytest.mark.parametrize("module", [calls, blocking])
def test_a_slow_handshake_is_waited_for(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, module: ModuleType
) -> None:
    """A try that ends after a second each time would never reach a node that is busy or far."""
    dial = module.dial

    def slow(target: NodeAddress, context: None, timeout_s: float) -> object:
        if timeout_s < 3:
            raise TimeoutError
        return dial(target, context, timeout_s)

    async def main() -> Job:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            return await cp.jobs.get("web")

    monkeypatch.setattr(module, "dial", slow)
    is_blocking = module is blocking
    job = Client(f"unix:{served.socket}").jobs.get("web") if is_blocking else asyncio.run(main())
    assert job.name == "web"
