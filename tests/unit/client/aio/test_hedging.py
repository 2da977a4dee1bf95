"""Both clients on slow and silently dead connections. The tests decide when bytes arrive."""

from __future__ import annotations

import asyncio
import json
import random
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    Applied,
    AsyncClient,
    Client,
    Conflict,
    NotApplied,
    NotFound,
    OutcomeUnknown,
    Unreachable,
)
from heroctl_core.base import portable
from heroctl_core.base.addresses import PROGRESS_OPTION
from heroctl_core.base.threads.cancellation import raise_if_cancelled
from heroctl_core.client import aio, blocking, retry
from heroctl_core.client.dialing import NodeAddress
from heroctl_core.client.retry import RetryState
from heroctl_core.server.http.connection import ApiConnection
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.injectors.held_link import Flow, HeldLink
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.servers.scripted_node import OK, ScriptedNode, build_problem_response

SHORT_S = 0.01
NEVER_S = 10 * DEADLINE_S


class Rig:
    """A client with up to two links to one node. Only its first timeout is short."""

    def __init__(self, kind: type, served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
        self.node = served.node
        self.name = "new"
        self.token = served.token()
        self.a = HeldLink(served.address)
        self.b = HeldLink(served.address)
        self.kind = kind
        self.patch = monkeypatch.setattr
        self.package: Any = blocking if kind is Client else aio
        self._thread = ThreadPoolExecutor(1)
        self.loop = asyncio.new_event_loop()
        self.patch(retry, "FIRST_BYTE_TIMEOUT_S", SHORT_S)
        self.patch(retry, "SILENCE_S", NEVER_S)
        self.patch(RetryState, "connect_timeout_s", lambda *_: DEADLINE_S)
        self.patch(RetryState, "_extend_attempt_timeout", self._stop_timing_out)
        self.connect(self.a.address, self.b.address)

    @staticmethod
    def _stop_timing_out(tries: RetryState, _: object) -> None:
        tries._attempt_timeout_s = NEVER_S

    def connect(self, *addresses: str, **options: Any) -> None:
        options = options if "token_file" in options else {"token": self.token, **options}
        self.client = self.kind(addresses, **options).within(2 * DEADLINE_S)
        self.client._calls.nodes.order = list(map(NodeAddress, addresses))
        self.cp = self.client if self.kind is Client else BlockingAdapter(self.client, self.loop)

    def start(self, function: Callable[..., Any], *args: Any, **options: Any) -> Future[Any]:
        return self._thread.submit(function, *args, **options)

    def start_put(self, **options: Any) -> Future[Any]:
        return self.start(self.cp.jobs.put, self.name, {}, **options)

    def start_batch(self) -> Future[Any]:
        """Submit three writes together. The result is the outcome or error of each."""
        cp = self.client
        commands = [cp.jobs.put_command(f"{self.name}/{number}", {}) for number in range(3)]

        async def submit_async() -> list[Any]:
            return await asyncio.gather(*map(cp.submit, commands), return_exceptions=True)

        def submit() -> list[Any]:
            if self.kind is AsyncClient:
                return self.loop.run_until_complete(submit_async())
            with cp._get_pipeline()._lock:
                futures = list(map(cp.submit, commands))
            return [future.exception() or future.result() for future in futures]

        return self.start(submit)

    def hold_second_dial(self) -> tuple[threading.Event, threading.Event]:
        """Make the dial of `b` hang. Return the events for its start and for its release."""
        started = threading.Event()
        released = threading.Event()
        dial = self.package.calls.dial

        def hold(node: NodeAddress) -> None:
            if node.text == self.b.address:
                started.set()
                released.wait(DEADLINE_S)

        def dial_blocking(node: NodeAddress, *rest: Any) -> Any:
            hold(node)
            return dial(node, *rest)

        async def dial_async(node: NodeAddress, *rest: Any) -> Any:
            await asyncio.to_thread(hold, node)
            return await dial(node, *rest)

        self.patch(self.package.calls, "dial", dial_blocking if self.kind is Client else dial_async)
        return started, released

    def wait_until_closed(self, *flows: Flow) -> None:
        def have_ended() -> bool:
            self.loop.run_until_complete(asyncio.sleep(0))
            return all(flow.has_ended for flow in flows)

        wait(have_ended)

    def close(self) -> None:
        self.a.close()
        self.b.close()
        self._thread.shutdown()
        self.cp.close()
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        assert not asyncio.all_tasks(self.loop)
        self.loop.close()


def wait_for_bytes(flows: list[Flow], index: int = 0) -> Flow:
    wait(lambda: len(flows) > index and flows[index].received)
    return flows[index]


@pytest.fixture
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    with serve(tmp_path_factory.mktemp("node")) as node:
        node.node.jobs.put("web", {"text": "x" * 5000})
        yield node


@pytest.fixture(params=[Client, pytest.param(AsyncClient, marks=pytest.mark.slow)])
def rig(
    request: pytest.FixtureRequest, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Rig]:
    created = Rig(request.param, served, monkeypatch)
    yield created
    created.close()


@pytest.mark.parametrize("winner", ["a", "b"])
@pytest.mark.parametrize("is_batch", [False, True])
def test_first_response_ends_the_call_and_the_other_attempt_changes_nothing(
    rig: Rig, winner: str, *, is_batch: bool
) -> None:
    fast, slow = (rig.a, rig.b) if winner == "a" else (rig.b, rig.a)
    rig.a.request_bytes = rig.b.request_bytes = 0
    before = rig.node.revision
    call = rig.start_batch() if is_batch else rig.start_put()
    loser = wait_for_bytes(slow.requests)
    wait_for_bytes(fast.requests).allow()
    result = call.result(DEADLINE_S)
    assert not is_batch or list(map(type, result)) == [Applied] * 3
    assert rig.client.address == fast.address
    rig.wait_until_closed(loser)
    loser.allow()
    assert wait_for_bytes(slow.responses).received.startswith(b"HTTP/1.1 20")
    assert rig.node.revision == before + (3 if is_batch else 1)
    assert len(fast.requests) == len(slow.requests) == 1


@pytest.mark.parametrize("expect", [None, 7])
def test_late_outcome_ends_the_call_during_a_dial_and_nothing_is_sent_afterward(
    rig: Rig, expect: int | None
) -> None:
    rig.a.response_bytes = 0
    started, released = rig.hold_second_dial()
    call = rig.start_put(expect=expect)
    assert started.wait(DEADLINE_S)
    wait_for_bytes(rig.a.responses).allow()
    assert isinstance(call.exception(DEADLINE_S), Conflict | NotFound if expect else type(None))
    released.set()
    wait(lambda: rig.b.requests or rig.kind is AsyncClient)  # A task's dial is canceled.
    rig.wait_until_closed(*rig.b.requests)
    assert not any(flow.received for flow in rig.b.requests)


def test_late_rejection_ends_a_read(rig: Rig) -> None:
    rig.a.response_bytes = rig.b.response_bytes = 0
    call = rig.start(rig.cp.jobs.get, "missing")
    wait_for_bytes(rig.b.requests)
    wait_for_bytes(rig.a.responses).allow()
    assert isinstance(call.exception(DEADLINE_S), NotFound)


@pytest.mark.parametrize(("status", "reason"), [(503, "no_leader"), (409, "conflict")])
def test_late_refusal_is_not_reported_while_another_attempt_can_apply_the_write(
    rig: Rig, status: int, reason: str
) -> None:
    refusing = ScriptedNode(build_problem_response(status, reason=reason))
    rig.a.close()
    rig.a = HeldLink(refusing.address)
    rig.connect(rig.a.address, rig.b.address)
    rig.a.response_bytes = rig.b.request_bytes = 0
    call = rig.start_put()
    second = wait_for_bytes(rig.b.requests)
    wait_for_bytes(rig.a.responses).allow()
    wait(lambda: rig.client._calls._pools[NodeAddress(rig.a.address)].idle)
    second.allow()
    assert call.result(DEADLINE_S).revision == rig.node.jobs.get(rig.name).revision


@pytest.mark.parametrize("is_batch", [False, True])
def test_refusal_is_an_unknown_outcome_while_an_attempt_is_in_flight(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, *, is_batch: bool
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise NotApplied("there is no leader")

    rig.connect(rig.a.address, rig.b.address, fail_fast=True)
    rig.a.request_bytes, before = 0, rig.node.revision
    with monkeypatch.context() as patch:
        patch.setattr(rig.node.replicator, "propose", refuse)
        errors = rig.start_batch().result() if is_batch else [rig.start_put().exception()]
    assert {type(error) for error in errors} == {OutcomeUnknown}
    assert len({error.request_id for error in errors}) == len(errors)
    wait_for_bytes(rig.a.requests).allow()
    wait(lambda: rig.node.revision == before + len(errors))


@pytest.mark.parametrize("is_batch", [False, True])
def test_write_is_not_repeated_with_a_token_that_another_call_has_loaded(
    rig: Rig, tmp_path: Path, *, is_batch: bool
) -> None:
    """Request ids are per caller, so the cluster would apply both attempts."""
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text(rig.token)
    rig.connect(rig.a.address, rig.b.address, token_file=file, fail_fast=True)
    rig.patch(retry, "SILENCE_S", SHORT_S)
    rig.a.response_bytes = 0
    started, released = rig.hold_second_dial()
    call = rig.start_batch() if is_batch else rig.start_put()
    assert started.wait(DEADLINE_S)
    wait_for_bytes(rig.a.responses)
    file.write_text("another")
    assert rig.client._calls._credentials.refresh_token(rig.token)
    released.set()
    errors = call.result() if is_batch else [call.exception()]
    assert {type(error) for error in errors} == {OutcomeUnknown}
    assert not any(flow.received for flow in rig.b.requests)


@pytest.mark.slow
def test_attempts_that_arrive_in_any_order_apply_each_write_once(rig: Rig) -> None:
    rig.patch(RetryState, "_extend_attempt_timeout", lambda *_: None)
    links = (rig.a, rig.b)
    choices = random.Random(1)
    before = rig.node.revision
    for link in links:
        link.request_bytes = link.response_bytes = 0

    def release_some() -> bool:
        for flow in [flow for link in links for flow in (*link.requests, *link.responses)]:
            flow.allow(choices.choice([0, 0, 100, 10_000]))
        return calls[-1].done()

    calls = [rig.start_put() if number % 2 else rig.start_batch() for number in range(8)]
    wait(release_some)
    for link in links:
        for index, request in enumerate(link.requests):
            if request.received:
                request.allow()
                wait_for_bytes(link.responses, index)
    assert not any(call.exception() for call in calls)
    assert rig.node.revision == before + 4 + 4 * 3


@pytest.mark.parametrize("fail_fast", [False, True])
def test_dead_pooled_connections_to_the_only_node_are_replaced(
    rig: Rig, *, fail_fast: bool
) -> None:
    rig.connect(rig.a.address, fail_fast=fail_fast)
    for _ in range(3):
        rig.cp.connect().jobs.get("web")
    rig.a.allow(0)
    rig.patch(retry, "SILENCE_S", SHORT_S)
    assert rig.start_put().result(DEADLINE_S).revision
    assert len(rig.a.requests) == 4
    rig.wait_until_closed(*rig.a.requests[:3])


def test_status_replaces_a_dead_connection_and_stays_with_its_node(rig: Rig) -> None:
    rig.cp.status()
    rig.a.allow(0)
    rig.patch(retry, "SILENCE_S", SHORT_S)
    assert rig.start(rig.cp.status).result(DEADLINE_S).revision
    assert (len(rig.a.requests), len(rig.b.requests)) == (2, 0)


@pytest.mark.parametrize("address_count", [1, 2])
def test_interactive_call_waits_for_a_slow_node_if_no_other_connection_opens(
    rig: Rig, address_count: int
) -> None:
    rig.b.stop_listening()
    rig.connect(*[rig.a.address, rig.b.address][:address_count], fail_fast=True)
    rig.cp.get("/livez")
    rig.a.stop_listening()
    rig.a.allow(0)
    rig.patch(retry, "SILENCE_S", SHORT_S if address_count == 1 else NEVER_S)
    call = rig.start_put()
    wait(lambda: all(rig.client._calls.nodes.avoid_until_s.values()))
    rig.a.allow()
    assert call.result(DEADLINE_S).revision


def test_stalled_response_body_fails_over(rig: Rig) -> None:
    rig.patch(RetryState, "first_byte_timeout_s", lambda *_, **__: NEVER_S)
    rig.a.response_bytes = 2000
    assert rig.start(rig.cp.jobs.get, "web").result(DEADLINE_S).name == "web"


def test_stalled_response_body_may_still_finish_first(rig: Rig) -> None:
    rig.patch(RetryState, "first_byte_timeout_s", lambda *_, **__: NEVER_S)
    rig.a.response_bytes = 2000
    rig.b.response_bytes = 0
    call = rig.start(rig.cp.jobs.get, "web")
    wait_for_bytes(rig.b.requests)
    rig.a.allow()
    assert call.result(DEADLINE_S).spec == {"text": "x" * 5000}


def test_upload_that_advances_is_not_repeated(rig: Rig) -> None:
    checks: list[None] = []
    advancing = portable.TcpInfo(rtt_s=0.0, ack_age_s=0.0, is_stalled=False)
    rig.patch(portable, "get_tcp_info", lambda _: checks.append(None) or advancing)
    rig.a.request_bytes = 0
    call = rig.start(rig.cp.jobs.put, rig.name, {"text": "x" * 20_000})
    wait(lambda: len(checks) > 1)
    wait_for_bytes(rig.a.requests).allow()
    assert call.result(DEADLINE_S).revision
    assert not rig.b.requests


@pytest.mark.slow
def test_overdue_upload_continues_where_it_stopped(rig: Rig) -> None:
    text = random.Random(1).randbytes(4_000_000).hex()  # This exceeds the kernel's buffers.
    started, released = rig.hold_second_dial()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        rig.connect(f"127.0.0.1:{listener.getsockname()[1]}", rig.b.address)
        call = rig.start(rig.cp.request, "PUT", "/v1/jobs/large", body=text)
        assert started.wait(DEADLINE_S)
        with listener.accept()[0] as node, node.makefile("rb") as request:
            while request.readline().strip():
                pass
            is_whole = request.read(len(text) + 2) == f'"{text}"'.encode()
            node.sendall(OK)
            assert is_whole and call.result(DEADLINE_S).body == {"revision": 1}
    released.set()


def test_kernel_drops_the_unsent_part_of_a_closed_attempt(rig: Rig) -> None:
    """It could otherwise arrive after the cluster has forgotten the request id."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
        rig.connect(f"127.0.0.1:{listener.getsockname()[1]}", rig.b.address)
        rig.patch(rig.package.calls, "MAX_HEDGED_REQUESTS", 0)
        rig.cp.jobs.put(rig.name, {"text": "x" * 20_000})
        received = b""
        with listener.accept()[0] as node, suppress(ConnectionResetError):
            while data := node.recv(65536):
                received += data
        assert len(received) < 20_000


@pytest.mark.parametrize("rig", [Client], indirect=True)
def test_call_fails_over_when_no_thread_can_start(rig: Rig) -> None:
    def refuse(*_: object) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    rig.patch(rig.package.backend.Workers, "start", refuse)
    rig.a.request_bytes = 0
    assert rig.start_put().result(DEADLINE_S).revision


@pytest.mark.parametrize("rig", [AsyncClient], indirect=True)
def test_canceled_call_closes_all_of_its_attempts(rig: Rig) -> None:
    rig.a.request_bytes = rig.b.request_bytes = 0
    task = rig.loop.create_task(rig.client.jobs.put(rig.name, {}))
    call = rig.start(rig.loop.run_until_complete, asyncio.wait([task]))
    attempts = [wait_for_bytes(link.requests) for link in (rig.a, rig.b)]
    rig.loop.call_soon_threadsafe(task.cancel)
    call.result(DEADLINE_S)
    rig.wait_until_closed(*attempts)


@pytest.mark.parametrize("fail_fast", [False, True])
def test_slow_name_lookup_outlives_attempts_and_is_kept(rig: Rig, *, fail_fast: bool) -> None:
    released = threading.Event()
    getaddrinfo = socket.getaddrinfo
    lookups = []

    def look_up(host: str, port: int, *rest: Any, flags: int = 0, **more: Any) -> Any:
        if host == "localhost" and not flags:
            lookups.append(port)
            released.wait(DEADLINE_S)
            host = "127.0.0.1"
        return getaddrinfo(host, port, *rest, flags=flags, **more)

    rig.patch(socket, "getaddrinfo", look_up)
    rig.patch(rig.package.pool, "SLOW_LOOKUP_KEPT_S", NEVER_S)
    names = [link.address.replace("127.0.0.1", "localhost") for link in (rig.a, rig.b)]
    rig.connect(*names, fail_fast=fail_fast)
    call = rig.start(rig.cp.connect)
    wait(lambda: len(lookups) == 2 and all(rig.client._calls.nodes.avoid_until_s.values()))
    released.set()
    call.result(DEADLINE_S).connect()
    assert len(lookups) == 2
    wait(lambda: all(pool.lookup._lookup.done() for pool in rig.client._calls._pools.values()))
    rig.patch(rig.package.pool, "SLOW_LOOKUP_KEPT_S", 0)
    rig.patch(retry, "FIRST_BYTE_TIMEOUT_S", NEVER_S)
    rig.cp.connect()
    assert len(lookups) == 3


def open_silent_watch(rig: Rig) -> Any:
    """Return a watch whose connection has died just before a change."""
    rig.patch(retry, "FIRST_BYTE_TIMEOUT_S", NEVER_S)
    watch = rig.cp.watch(f"jobs/{rig.name}")
    rig.a.allow(0)
    rig.node.jobs.put(rig.name, {})
    rig.patch(retry, "SILENCE_S", SHORT_S)
    return watch


@pytest.mark.parametrize("address_count", [1, 2])
def test_silent_watch_moves_without_missing_a_change(rig: Rig, address_count: int) -> None:
    rig.connect(*[rig.a.address, rig.b.address][:address_count])
    with open_silent_watch(rig) as watch:
        assert rig.start(next, iter(watch)).result(DEADLINE_S).name == rig.name
        rig.wait_until_closed(rig.a.requests[0])


@pytest.mark.parametrize("is_closed", [False, True])
def test_silent_watch_resumes_or_closes_while_no_other_stream_opens(
    rig: Rig, *, is_closed: bool
) -> None:
    rig.patch(rig.package.calls, "IDLE_TIMEOUT_S", NEVER_S)
    with open_silent_watch(rig) as watch:
        rig.a.response_bytes = rig.b.response_bytes = 0
        change = rig.start(next, iter(watch), None)
        wait_for_bytes(rig.b.requests)
        if not is_closed:
            rig.a.allow()
        elif rig.kind is Client:
            watch.close()
        else:
            rig.loop.call_soon_threadsafe(watch.close)
        assert (change.result(DEADLINE_S) is None) == is_closed
        rig.wait_until_closed(rig.b.requests[0])


def test_silent_watch_ends_if_no_node_returns(rig: Rig) -> None:
    rig.connect(rig.a.address, fail_fast=True)
    rig.patch(rig.package.calls, "IDLE_TIMEOUT_S", rig.package.calls.SILENCE_S + SHORT_S)
    with open_silent_watch(rig) as watch:
        rig.a.stop_listening()
        assert isinstance(rig.start(next, iter(watch)).exception(DEADLINE_S), Unreachable)


def test_watch_opens_on_a_late_response(rig: Rig) -> None:
    rig.a.response_bytes = rig.b.response_bytes = 0
    # With a cursor, the stream is the watch's first request.
    call = rig.start(lambda: rig.cp.watch("jobs/", since=f"1.{rig.node.revision}"))
    wait_for_bytes(rig.b.requests)
    wait_for_bytes(rig.a.responses).allow()
    call.result(DEADLINE_S).close()


@pytest.mark.parametrize("rig", [Client], indirect=True)
def test_silent_event_stream_of_the_command_line_resumes_after_its_cursor(rig: Rig) -> None:
    rig.connect(rig.a.address, fail_fast=True)
    events = rig.cp.stream_events(f"/v1/watch?prefix=jobs/{rig.name}")
    next(events)
    revisions = (event.body["revision"] for event in events if event.name == "put")
    for _ in range(2):
        rig.a.allow(0)
        rig.patch(retry, "SILENCE_S", SHORT_S)
        rig.node.jobs.put("unrelated", {})
        assert rig.node.jobs.put(rig.name, {}).revision == next(revisions)
    events.close()
    assert not rig.client._streaming


def test_frozen_node_drops_a_write_that_the_client_has_completed_elsewhere(
    rig: Rig, served: ServedNode
) -> None:
    """By the time that the node resumes, the cluster may have forgotten the request id."""
    get_buffer = ApiConnection.get_buffer
    frozen = []

    def freeze_until_reset(connection: ApiConnection, size: int) -> memoryview:
        if not frozen:
            frozen.append(connection)
            poller = select.poll()
            poller.register(connection.socket, select.POLLERR)
            poller.poll(DEADLINE_S * 1000)
        return get_buffer(connection, size)

    rig.patch(ApiConnection, "get_buffer", freeze_until_reset)
    rig.connect(served.address, ScriptedNode(OK).address)
    rig.cp.jobs.put(rig.name, {})
    wait(lambda: rig.wait_until_closed() or (frozen and frozen[0].is_closed))
    rig.connect(served.address)
    rig.cp.jobs.put("later", {})
    assert rig.node.jobs.get(rig.name, default=None) is None


def test_read_that_advances_is_not_sent_to_another_node(rig: Rig) -> None:
    """The client's clock passes many timeouts, but none between two reports of the node."""
    clock_s = [time.monotonic()]
    reports = threading.Semaphore(0)
    receive = rig.package.backend.SocketStream.receive

    def expire_after_report(timeout_s: float) -> float:
        if timeout_s <= 0:
            raise TimeoutError
        clock_s[0] += 0.4 * SHORT_S
        reports.release()
        return DEADLINE_S

    def read_slowly(*_: object, **__: object) -> list[object]:
        for _step in range(10):
            assert reports.acquire(timeout=DEADLINE_S)
            raise_if_cancelled()
        return []

    def refuse_hedging(*_: object) -> None:
        reports.release(10)
        raise AssertionError("the read was overdue")

    rig.patch(rig.package.calls, "HedgedRequest", refuse_hedging)
    rig.patch(rig.package.connection, "monotonic", lambda: clock_s[0])
    rig.patch(
        rig.package.backend.SocketStream,
        "receive",
        lambda stream, timeout_s: receive(stream, expire_after_report(timeout_s)),
    )
    rig.patch("heroctl_core.server.http.connection._PROGRESS_INTERVAL_S", 0)
    rig.patch(rig.node.metrics, "list", read_slowly)
    assert rig.start(rig.cp.get, "/v1/metrics").result(DEADLINE_S).body["items"] == []
    assert rig.a.responses[0].received.count(b"102 Processing") == 10
    assert not rig.b.requests


@pytest.mark.parametrize(
    ("version", "option", "status"),
    [("1.1", "keep-alive", 200), ("1.1", PROGRESS_OPTION, 102), ("1.0", PROGRESS_OPTION, 200)],
)
def test_check_reports_progress_only_to_a_client_that_asks(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, version: str, option: str, status: int
) -> None:
    monkeypatch.setattr(HTTPConnection, "_http_vsn_str", f"HTTP/{version}")
    monkeypatch.setattr("heroctl_core.server.http.connection._PROGRESS_INTERVAL_S", 0)
    body = json.dumps({"operations": [{"action": "delete", "kind": "job", "name": "web"}]})
    headers = {"Authorization": f"Bearer {served.token()}", "Content-Type": "application/json"}
    with closing(HTTPConnection(served.address, timeout=DEADLINE_S)) as connection:
        connection.request("POST", "/v1/check", body, headers | {"Connection": option})
        assert connection.getresponse().status == status
