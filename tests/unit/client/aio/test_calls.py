"""Client calls over real sockets: failing nodes, forks, threads and cancellation."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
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
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import DEADLINE_S
from tests.harness.servers.scripted_node import OK, ScriptedNode, build_problem_response

STREAM = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"


@pytest.fixture
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """Serve an in-memory node that has one job."""
    with serve(tmp_path_factory.mktemp("node")) as node:
        node.node.jobs.put("web", {"n": 1})
        yield node


@pytest.fixture
def token(served: ServedNode) -> str:
    """Return a token with all permissions."""
    return served.token()


@pytest.fixture
def node() -> Iterator[Callable[..., ScriptedNode]]:
    """Yield a factory of scripted nodes."""
    created: list[ScriptedNode] = []

    def make(*scripts: bytes | None) -> ScriptedNode:
        created.append(ScriptedNode(*scripts))
        return created[-1]

    yield make
    for item in created:
        item.close()


@pytest.fixture
def frozen() -> Iterator[str]:
    """Yield the address of a frozen node, for which only the kernel accepts connections."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def idempotency_key(request: bytes) -> bytes:
    """Return the Idempotency-Key header of a request."""
    return request.split(b"Idempotency-Key: ")[1].split(b"\r\n")[0]


def test_retried_write_keeps_its_request_id(node: Callable[..., ScriptedNode]) -> None:
    server = node(None, build_problem_response(503, reason="no_leader"), OK)
    assert Client(server.address).jobs.put("web", {}).revision == 1
    assert len({idempotency_key(request) for request in server.requests}) == 1
    assert len(server.requests) == 3


@pytest.mark.slow
def test_read_fails_over_from_a_frozen_node(frozen: str, served: ServedNode, token: str) -> None:
    for _ in range(3):
        with Client([frozen, served.address], token=token).within(5) as cp:
            assert cp.jobs.get("web").spec == {"n": 1}


@pytest.mark.slow
def test_concurrent_calls_do_not_queue_for_a_frozen_node(frozen: str, served: ServedNode) -> None:
    """Connections per node are limited, so most calls would time out in the queue."""

    async def main() -> None:
        async with AsyncClient([frozen, f"unix:{served.socket}"]) as cp:
            cp._calls.nodes.prefer(NodeAddress(frozen))
            limited = cp.within(6)
            result = await asyncio.gather(*(limited.jobs.get("web") for _ in range(200)))
            assert [job.name for job in result] == ["web"] * 200

    asyncio.run(main())


def test_queued_calls_do_not_back_off_when_the_only_node_is_marked_failed(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    async def main() -> None:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            pending = [asyncio.ensure_future(cp.jobs.get("web")) for _ in range(40)]
            await asyncio.sleep(0)  # Most of the calls are now queued.
            [node] = cp._calls.nodes.order
            cp._calls.nodes.mark_failed(node, monotonic())
            await asyncio.gather(*pending)

    monkeypatch.setattr(calls, "sleep", sleep)
    asyncio.run(main())
    assert pauses == []


def test_token_creation_is_not_retried(node: Callable[..., ScriptedNode]) -> None:
    """The token's text is only in the first response."""
    server = node(None, OK)
    with pytest.raises(OutcomeUnknown) as caught:
        Client(server.address).acl.tokens.put("ci", ["all"])
    assert len(server.requests) == 1
    socket.create_connection(server.address.split(":")).close()  # Consume the second script.
    assert caught.value.request_id is not None
    assert idempotency_key(server.requests[0]) == caught.value.request_id.hex().encode()


def test_token_file_is_reread_once_after_a_401(
    tmp_path: Path, node: Callable[..., ScriptedNode]
) -> None:
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("old")
    server = node(
        build_problem_response(401, reason="denied"),
        OK,
        build_problem_response(401, reason="denied"),
    )
    client = Client(server.address, token_file=file)
    file.write_text("new")
    client.request("GET", "/v1/jobs")
    assert [b"Bearer old" in item for item in server.requests] == [True, False]
    with pytest.raises(CommandRejected):
        client.request("GET", "/v1/jobs")


def test_watch_resumes_after_the_last_complete_event(node: Callable[..., ScriptedNode]) -> None:
    first = b'event: bookmark\nid: 1.1\ndata: {"age_s":0}\n\nevent: delete\nid: 1.2\ndata: '
    event = (
        b'{"cursor":"1.2","revision":2,"action":"delete","kind":"job","name":"a","value":{"name":'
        b'"a","spec":{},"labels":{},"meta":{"version":1,"revision":1,"created_at":"2026-01-01T00:0'
        b'0:00Z","modified_at":"2026-01-01T00:00:00Z"}}}\n\n'
    )
    server = node(STREAM + first + event + b"event: put\nid: 1.3\nda", STREAM + first + event)
    with Client(server.address).watch("jobs/") as watch:
        changes = iter(watch)
        assert [next(changes).name, next(changes).name] == ["a", "a"]
    assert b"since=1.2" in server.requests[1]


def encode_deletion(name: str, revision: int, cursor: str) -> bytes:
    time = "2026-01-01T00:00:00Z"
    meta = {"version": 1, "revision": 1, "created_at": time, "modified_at": time}
    job = {"name": name, "spec": {}, "labels": {}, "meta": meta}
    change = {"cursor": cursor, "revision": revision, "action": "delete", "kind": "job"}
    data = json.dumps({**change, "name": name, "value": job})
    return f"event: delete\nid: {cursor}\ndata: {data}\n\n".encode()


def test_watch_that_breaks_inside_a_transaction_delivers_each_change_once(
    node: Callable[..., ScriptedNode],
) -> None:
    start = STREAM + b'event: bookmark\nid: 1.1\ndata: {"age_s":0}\n\n'
    events = [
        encode_deletion("a", 2, "1.1"),
        encode_deletion("b", 2, "1.1"),
        encode_deletion("c", 2, "1.2"),
        encode_deletion("a", 3, "1.3"),
    ]
    server = node(*(start + b"".join(events[:count]) for count in (1, 2, 1, 4)))
    with Client(server.address).watch("jobs/") as watch:
        changes = [(change.name, change.revision) for change in islice(watch, 4)]
        assert changes == [("a", 2), ("b", 2), ("c", 2), ("a", 3)]
        assert watch.cursor == "1.3"


def test_blocked_watch_ends_when_another_thread_closes_it(served: ServedNode) -> None:
    with Client(f"unix:{served.socket}") as cp, ThreadPoolExecutor(1) as pool:
        watch = cp.watch("settings/")
        changes = pool.submit(list, watch)
        served.node.jobs.put("other", {})
        watch.close()
        assert changes.result(10) == []


def test_threads_share_one_client_and_its_connection_pool(served: ServedNode) -> None:
    with Client(f"unix:{served.socket}") as cp, ThreadPoolExecutor(40) as pool:
        names = [f"many-{number}" for number in range(200)]
        list(pool.map(lambda name: cp.jobs.put(name, {"name": name}), names))
        assert [job.spec["name"] for job in pool.map(cp.jobs.get, names)] == names
        [place] = cp._calls._pools.values()
        assert len(place.idle) <= calls.MAX_CONNECTIONS


@pytest.mark.process
def test_client_works_in_parent_and_children_after_fork(served: ServedNode) -> None:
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
        assert [item.value for item in cp.settings.list("fork-")] == [0, 1, 2, 3]


@pytest.mark.process
def test_async_parent_keeps_its_connections_after_fork(served: ServedNode) -> None:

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


def test_async_client_works_across_event_loops(served: ServedNode) -> None:
    cp = AsyncClient(f"unix:{served.socket}")

    async def main() -> int:
        return (await cp.jobs.get("web")).revision

    assert asyncio.run(main()) == asyncio.run(main())


def test_canceled_call_leaves_no_partial_response_in_the_pool(served: ServedNode) -> None:

    async def main() -> None:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            for number in range(14):
                call = asyncio.create_task(cp.jobs.list())
                for _ in range(number % 7):
                    await asyncio.sleep(0)
                call.cancel()
                assert (await cp.jobs.get("web")).name == "web"
            [pool] = cp._calls._pools.values()
            assert len(pool.idle) == 1
            await asyncio.gather(*(cp.jobs.get("web") for _ in range(40)))

    asyncio.run(main())


def test_call_to_a_closed_port_ends_at_its_deadline() -> None:
    with pytest.raises(Unreachable, match=r"127\.0\.0\.1:1"):
        Client("127.0.0.1:1").within(0.3).jobs.list()


@pytest.mark.parametrize("is_blocking", [True, False])
def test_hanging_dns_lookup_does_not_outlast_the_deadline(
    monkeypatch: pytest.MonkeyPatch, *, is_blocking: bool
) -> None:
    released = threading.Event()
    numeric = socket.getaddrinfo

    def look_up(host: str, *rest: object, flags: int = 0, **more: Any) -> Any:
        if not flags & socket.AI_NUMERICHOST:
            released.wait(DEADLINE_S)
            released.set()
        return numeric("127.0.0.1" if released.is_set() else host, *rest, flags=flags, **more)

    async def main() -> None:
        with pytest.raises(Unreachable, match=r"node\.example"):
            await AsyncClient("https://node.example:1").within(0.2).jobs.list()
        assert not released.is_set()
        released.set()  # Otherwise the loop would wait for the lookup thread.

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    if is_blocking:
        with pytest.raises(Unreachable, match="the host name lookup timed out"):
            Client("https://node.example:1").within(0.2).jobs.list()
        assert not released.is_set()
        released.set()
    else:
        asyncio.run(main())


def test_client_tries_every_address_of_a_host(
    served: ServedNode, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    getaddrinfo = socket.getaddrinfo
    addresses = [*getaddrinfo("127.0.0.1", 1, type=socket.SOCK_STREAM)]
    addresses += getaddrinfo(*served.address.split(":"), type=socket.SOCK_STREAM)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: list(addresses))
    with Client("localhost:1", token=token) as cp:
        assert cp.jobs.get("web").name == "web"


def test_time_spent_queued_counts_toward_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = [0.0]
    allowed = []

    class SlowSlots(RequestSlots):
        def acquire(self, timeout_s: float) -> None:
            now_s[0] += timeout_s - 1

    class SilentStream(SocketStream):
        def receive(self, timeout_s: float) -> bytes:
            allowed.append(timeout_s)
            now_s[0] += timeout_s
            raise TimeoutError

    monkeypatch.setattr(blocking, "monotonic", lambda: now_s[0])
    monkeypatch.setattr("heroctl_core.client.blocking.connection.monotonic", lambda: now_s[0])
    monkeypatch.setattr("heroctl_core.client.blocking.pool.RequestSlots", SlowSlots)
    monkeypatch.setattr(blocking, "dial", lambda *_: SilentStream(socket.socket()))
    with pytest.raises(Unreachable):
        Client("127.0.0.1:1").jobs.list()
    assert allowed == [1]


@pytest.mark.slow
@pytest.mark.parametrize("module", [calls, blocking])
def test_slow_handshake_eventually_gets_enough_time(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, module: ModuleType
) -> None:
    """A fixed one-second timeout would never reach a busy or distant node."""
    dial = module.dial

    def dial_slowly(target: NodeAddress, addresses: Any, context: None, timeout_s: float) -> object:
        if timeout_s < 3:
            raise TimeoutError
        return dial(target, addresses, context, timeout_s)

    async def main() -> Job:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            return await cp.jobs.get("web")

    monkeypatch.setattr(module, "dial", dial_slowly)
    is_blocking = module is blocking
    job = Client(f"unix:{served.socket}").jobs.get("web") if is_blocking else asyncio.run(main())
    assert job.name == "web"
