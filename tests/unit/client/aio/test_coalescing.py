"""Concurrent and submitted writes share requests, and each keeps its own result."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from heroctl_core import (
    Applied,
    AsyncClient,
    Client,
    Conflict,
    Denied,
    Invalid,
    NotApplied,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    Rejected,
    TooLarge,
    limits,
)
from heroctl_core.client import retry
from heroctl_core.client.aio import coalescing
from heroctl_core.client.blocking import calls as blocking_calls
from heroctl_core.client.blocking import coalescing as blocking_coalescing
from heroctl_core.client.blocking.backend import RequestSlots
from heroctl_core.client.dialing import NodeAddress
from heroctl_core.config.model import Limits
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.injectors.relay import LOSE, RENAME, Relay
from tests.harness.polling import wait

Call = Callable[[Any], Any]
DEADLINE_S = 30


class Driver:
    """Runs calls concurrently on either kind of client, which connects through a relay."""

    def __init__(self, client_class: type, served: ServedNode) -> None:
        self.node = served.node
        self.relay = Relay(served.address)
        everything = {"resource": "*", "name": "*", "actions": ["*"]}
        deny = {**everything, "name": "forbidden", "effect": "deny"}
        self.token = served.token(everything, deny)
        self.client_class = client_class
        self.client = None
        self._threads = ThreadPoolExecutor(200)
        self._loop = asyncio.new_event_loop()
        self._threads.submit(self._loop.run_forever)
        self._started: list[Future[Any]] = []
        self.connect(self.relay.address)

    def connect(self, *addresses: str, **options: Any) -> None:
        self.client = self.client_class(addresses, token=self.token, **options)
        self.client._calls.nodes.prefer(NodeAddress(addresses[0]))

    def start(self, call: Call) -> Future[Any]:
        async def run() -> Any:
            return await call(self.client)

        if self.client_class is Client:
            self._started.append(self._threads.submit(call, self.client))
        else:
            self._started.append(asyncio.run_coroutine_threadsafe(run(), self._loop))
        return self._started[-1]

    def hold(self) -> list[Future[Any]]:
        """Start as many unanswered writes as it takes to make the next ones wait."""
        count = len(self.relay.singles) + coalescing.BUSY_WRITES
        held = [self.start(put(f"held-{n}")) for n in range(coalescing.BUSY_WRITES)]
        wait(lambda: len(self.relay.singles) == count)
        return held

    def list_waiting(self) -> list[Any]:
        pools = list(self.client._calls._pools.values())
        return [w for pool in pools for b in list(pool.writes._open_batches) for w in b.writes]

    def run_together(self, *calls: Call) -> list[Any]:
        """Make the calls wait at the same moment, and return their results or errors."""
        held = self.hold()
        futures = [self.start(call) for call in calls]
        wait(lambda: len(self.list_waiting()) + sum(f.done() for f in futures) == len(calls))
        self.relay.release.set()
        return [get_result(future) for future in (*futures, *held)][: len(calls)]

    def submit(self, build: Callable[[Any], list[Any]]) -> list[Any]:
        """Submit the commands, close the client, and return their outcomes or errors."""

        async def submit_async(cp: AsyncClient) -> list[Any]:
            async with cp:
                return [cp.submit(command) for command in build(cp)]

        def submit_blocking(cp: Client) -> list[Any]:
            with cp, cp._get_pipeline()._lock:  # The worker starts when all are queued.
                return [cp.submit(command) for command in build(cp)]

        call = submit_blocking if self.client_class is Client else submit_async
        futures = self.start(call).result(DEADLINE_S)
        assert all(future.done() for future in futures)
        return [future.exception() or future.result() for future in futures]

    def close(self) -> None:
        self.relay.release.set()
        wait(lambda: all(future.done() for future in self._started))
        self.relay.close()
        self.start(lambda cp: cp.close()).result(DEADLINE_S)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._threads.shutdown()
        self._loop.close()


def put(name: str, spec: Any = None, **options: Any) -> Call:
    return lambda cp: cp.jobs.put(name, spec or {}, **options)


def get_result(future: Future[Any]) -> Any:
    return future.exception(DEADLINE_S) or future.result()


def set_max_wait(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    for module in (coalescing, blocking_coalescing):
        monkeypatch.setattr(module, "MAX_WAIT_S", seconds)


@pytest.fixture(params=[Client, AsyncClient])
def driver(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Driver]:
    """Yield a driver whose batches do not depend on the speed of the machine."""
    set_max_wait(monkeypatch, 60)
    for module in (coalescing, blocking_coalescing):
        monkeypatch.setattr(module, "DEADLINE_TOLERANCE_S", 5)
    monkeypatch.setattr(retry, "FIRST_BYTE_TIMEOUT_S", 10)
    with serve(tmp_path, limit=Limits(api_body_bytes=65_536)) as served:
        created = Driver(request.param, served)
        yield created
        created.close()


def test_sequential_writes_are_sent_alone_and_without_a_worker(driver: Driver) -> None:
    for name in "abc":
        driver.start(put(name)).result(DEADLINE_S)
    assert (driver.relay.singles, driver.relay.batches) == ([f"/v1/jobs/{n}" for n in "abc"], [])
    [pool] = driver.client._calls._pools.values()
    assert not getattr(pool.writes._workers, "_idle", None)


def test_waiting_writes_share_a_request_and_keep_their_own_results(driver: Driver) -> None:
    driver.node.jobs.put("taken", {})
    earlier = driver.start(put("earlier", request_id="a key")).result(DEADLINE_S)
    written, repeated, setting, *errors = driver.run_together(
        put("new/ü", {"text": 'ü"'}),
        put("earlier", request_id="a key"),
        lambda cp: cp.settings.put("limit", None),
        put("earlier", {"changed": True}, request_id="a key"),
        put("taken", expect=0),
        put("forbidden"),
        lambda cp: cp.jobs.delete("missing"),
        lambda cp: cp.request("PUT", '/v1/jobs/"bad\\', body={"spec": 1}),
    )
    assert list(map(len, driver.relay.batches)) == [8]
    assert list(map(type, errors)) == [Conflict, Conflict, Denied, NotFound, Invalid]
    job = driver.node.jobs.get("new/ü")
    assert (job.revision, job.spec) == (written.revision, {"text": 'ü"'})
    assert setting.revision == driver.node.settings.get("limit").revision
    assert (repeated, driver.node.jobs.get("earlier").spec) == (earlier, {})


def test_full_batch_does_not_wait_for_earlier_requests(driver: Driver) -> None:
    held = driver.hold()
    count = coalescing.FULL_BATCH_WRITES
    futures = [driver.start(put(f"job-{n}")) for n in range(count)]
    assert len({future.result(DEADLINE_S).revision for future in futures}) == count
    assert list(map(len, driver.relay.batches)) == [count]
    assert not any(future.done() for future in held)


def test_batch_waits_until_the_node_is_no_longer_busy(driver: Driver) -> None:
    driver.hold()
    count = coalescing.FULL_BATCH_WRITES
    full = [driver.start(put(f"job-{n}")) for n in range(count + 1)]
    wait(lambda: sum(future.done() for future in full) == count)
    [pool] = driver.client._calls._pools.values()
    wait(lambda: len(pool.writes._requests) == coalescing.BUSY_WRITES)
    full.append(driver.start(put("late")))
    wait(lambda: len(driver.list_waiting()) == 2)
    driver.relay.release.set()
    assert all(future.result(DEADLINE_S).revision for future in full)
    assert list(map(len, driver.relay.batches)) == [count, 2]


@pytest.mark.parametrize("driver", [AsyncClient], indirect=True)
def test_callers_that_write_again_stay_in_one_batch(driver: Driver) -> None:
    async def write_thrice(cp: AsyncClient, name: str) -> None:
        for _ in range(3):
            await cp.jobs.put(name, {})

    driver.run_together(*(partial(write_thrice, name=name) for name in "abcdef"))
    assert list(map(len, driver.relay.batches)) == [6, 6, 6]


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_thread_that_wakes_no_successor_does_not_strand_the_batch(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens if a signal handler interrupts the thread."""
    monkeypatch.setattr(blocking_coalescing, "resume_in_turn", lambda gates, _: gates[0].open())
    results = driver.run_together(*(put(name, expect=0) for name in "abc"))
    assert len({result.revision for result in results}) == 3
    assert (len(driver.relay.batches), len(driver.relay.singles)) == (1, coalescing.BUSY_WRITES)


def test_malformed_or_oversized_write_does_not_fail_its_neighbors(driver: Driver) -> None:
    first, second, malformed, oversized = driver.run_together(
        put("first"),
        put("second"),
        lambda cp: cp.request("PUT", "/v1/settings/bad", body={"value": float("nan")}),
        put("large", {"text": "x" * 70_000}),
    )
    assert (type(malformed), type(oversized)) == (Invalid, TooLarge)
    assert [driver.node.jobs.get(n).revision for n in ("first", "second")] == [
        first.revision,
        second.revision,
    ]


@pytest.mark.parametrize("fault", [RENAME, 403, 404, 413, 502])
def test_writes_are_sent_alone_after_a_batch_is_refused(driver: Driver, fault: int) -> None:
    driver.relay.batch_faults = [fault] * 10
    results = driver.run_together(*(put(name, expect=0) for name in "abc"))
    assert [r.revision for r in results] == [driver.node.jobs.get(n).revision for n in "abc"]
    outcomes = driver.submit(lambda cp: [cp.jobs.put_command(name, {}) for name in "def"])
    assert list(map(type, outcomes)) == [Applied] * 3
    assert len(driver.relay.batches) == 1


def test_lost_batch_fails_over_to_a_node_without_batches_and_is_applied_once(
    driver: Driver,
) -> None:
    old = Relay(driver.relay.upstream)
    driver.relay.batch_faults = [LOSE]
    old.batch_faults = [RENAME] * 10
    old.release.set()
    driver.connect(driver.relay.address, old.address)
    try:
        results = driver.run_together(*(put(f"job-{n}", expect=0) for n in range(8)))
    finally:
        old.close()
    assert [r.revision for r in results] == [job.revision for job in driver.node.jobs.list("job-")]
    assert {path for path in old.singles if "held" not in path} == set(driver.relay.batches[0])


def test_each_write_of_a_lost_batch_is_unknown_with_its_own_id(driver: Driver) -> None:
    driver.connect(driver.relay.address, fail_fast=True)
    driver.relay.batch_faults = [504]
    ids = [b"\xff" + bytes([n]) * 15 for n in range(3)]
    errors = driver.run_together(*(put(f"job-{n}", request_id=ids[n]) for n in range(3)))
    assert [(type(e), e.request_id) for e in errors] == [(OutcomeUnknown, i) for i in ids]


@pytest.mark.parametrize(
    ("fault", "error_class"), [("go_read_only", NotApplied), ("lose_outcomes", OutcomeUnknown)]
)
def test_errors_of_the_cluster_keep_their_class(
    driver: Driver, fault: str, error_class: type
) -> None:
    driver.connect(driver.relay.address, fail_fast=True)
    getattr(driver.node.replicator, fault)()
    errors = driver.run_together(put("a"), put("b"))
    errors += driver.submit(lambda cp: [cp.jobs.put_command(name, {}) for name in "cd"])
    assert list(map(len, driver.relay.batches)) == [2, 2]
    assert [isinstance(error, error_class) for error in errors] == [True] * 4


def test_unanswered_requests_do_not_hold_back_other_writes(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = driver.hold()
    set_max_wait(monkeypatch, 0.2)
    for future in [driver.start(put(name)) for name in "abc"]:
        assert future.result(DEADLINE_S).revision
    assert not any(future.done() for future in held)


@pytest.mark.slow
def test_short_timeout_does_not_affect_patient_writes(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry.RetryState, "connect_timeout_s", lambda *_: DEADLINE_S)
    driver.hold()
    patient = [driver.start(put(name)) for name in "ab"]
    wait(lambda: len(driver.list_waiting()) == 2)
    hasty = [driver.start(lambda cp: cp.within(0.5).jobs.put("held-9", {})) for _ in range(2)]
    assert [type(get_result(future)) for future in hasty] == [OutcomeUnknown] * 2
    driver.relay.release.set()
    assert all(future.result(DEADLINE_S).revision for future in patient)


@pytest.mark.parametrize("driver", [AsyncClient], indirect=True)
def test_canceled_write_is_dropped_if_unsent_and_never_affects_others(driver: Driver) -> None:
    driver.hold()
    futures = []
    for name in "abc":
        futures.append(driver.start(put(name)))
        wait(lambda: len(driver.list_waiting()) == len(futures))
    futures[0].cancel()
    wait(lambda: driver.list_waiting()[0].is_withdrawn)
    driver.relay.release.set()
    assert all(future.result(DEADLINE_S).revision for future in futures[1:])
    assert driver.relay.batches == [["/v1/jobs/b", "/v1/jobs/c"]]


@pytest.mark.parametrize("driver", [AsyncClient], indirect=True)
def test_submit_works_after_its_worker_was_canceled(driver: Driver) -> None:
    async def main(cp: AsyncClient) -> None:
        first = cp.submit(cp.jobs.put_command("a", {}))
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await asyncio.wait([first])
        canceled, kept = (cp.submit(cp.jobs.put_command(name, {})) for name in "bc")
        canceled.cancel()
        await kept

    driver.start(main).result(DEADLINE_S)
    assert [job.name for job in driver.node.jobs.list()] == ["c"]


@pytest.mark.parametrize("driver", [AsyncClient], indirect=True)
@pytest.mark.parametrize("fault", [404, 429])
def test_canceled_submission_is_not_sent_after_its_batch_was_refused(
    driver: Driver, fault: int
) -> None:
    async def submit(cp: AsyncClient) -> list[asyncio.Future[Any]]:
        return [cp.submit(cp.jobs.put_command(name, {})) for name in ("canceled", "held-a", "b")]

    async def cancel(_: AsyncClient) -> None:
        futures[0].cancel()

    driver.relay.batch_faults = [fault]
    futures = driver.start(submit).result(DEADLINE_S)
    wait(lambda: driver.relay.batches)
    driver.start(cancel).result(DEADLINE_S)
    driver.relay.release.set()
    driver.start(lambda cp: cp.close()).result(DEADLINE_S)
    assert [job.name for job in driver.node.jobs.list()] == ["b", "held-a"]


@pytest.mark.parametrize("driver", [AsyncClient], indirect=True)
def test_canceled_submission_is_not_retried_alone(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def submit(cp: AsyncClient) -> None:
        future = cp.submit(cp.jobs.put_command("a", {}))
        propose = driver.node.replicator.propose

        def cancel_and_refuse(*_: bytes) -> None:
            future.get_loop().call_soon_threadsafe(future.cancel)
            monkeypatch.setattr(driver.node.replicator, "propose", propose)
            raise NotApplied("there is no leader")

        monkeypatch.setattr(driver.node.replicator, "propose", cancel_and_refuse)
        await cp.close()

    driver.start(submit).result(DEADLINE_S)
    assert (driver.relay.singles, driver.node.jobs.list()) == (["/v1/jobs/a"], [])


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_submitted_writes_are_sent_when_no_further_thread_can_start(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens if an `atexit` function closes the client on Python 3.12."""

    def refuse(*_: object) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    cp = driver.client
    with cp, (pipeline := cp._get_pipeline())._lock:
        futures = [cp.submit(cp.secrets.put_command(name, "text")) for name in "abca"]
        monkeypatch.setattr(pipeline._workers, "start", refuse)
    assert [type(future.result(0)) for future in futures] == [Applied] * 4


@pytest.mark.process
@pytest.mark.parametrize("driver", [Client], indirect=True)
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_child_of_a_fork_does_not_join_the_batches_of_its_parent(driver: Driver) -> None:
    cp = driver.client
    driver.hold()
    waiting = driver.start(put("parent"))
    submitted = cp.submit(cp.jobs.put_command("held-9", {}))
    wait(lambda: driver.list_waiting() and "/v1/jobs/held-9" in driver.relay.singles)
    if (child := os.fork()) == 0:
        code = 1
        try:
            cp.jobs.put("child", {})
            cp.submit(cp.jobs.put_command("child", {"n": 2})).result(10)
            cp.close()
            code = 0
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    driver.relay.release.set()
    assert waiting.result(DEADLINE_S).revision != submitted.result(DEADLINE_S).revision
    assert [driver.node.jobs.get(name).version for name in ("parent", "child")] == [1, 2]


def test_submitted_writes_are_split_at_the_limits_of_a_batch(driver: Driver) -> None:
    def build(cp: Any) -> list[Any]:
        small = [cp.jobs.put_command(f"small-{n}", {}) for n in range(limits.BATCH_WRITES)]
        return small + [cp.jobs.put_command(f"large-{n}", {"v": "x" * 7000}) for n in range(12)]

    outcomes = driver.submit(build)
    assert len({outcome.revision for outcome in outcomes}) == limits.BATCH_WRITES + 12
    assert (list(map(len, driver.relay.batches)), driver.relay.singles) == ([128, 9, 3], [])


def test_submitted_writes_to_one_row_keep_their_order_when_retried(driver: Driver) -> None:
    driver.relay.batch_faults = [429, LOSE]
    outcomes = driver.submit(
        lambda cp: [cp.jobs.put_command(name, {"n": n}) for n in range(3) for name in "ab"]
    )
    assert len({outcome.revision for outcome in outcomes}) == 6
    assert driver.relay.batches == [["/v1/jobs/a", "/v1/jobs/b"]] * 5
    assert [job.spec["n"] for job in driver.node.jobs.history("a")] == [2, 1, 0]


def test_write_waits_for_the_writes_that_its_thread_has_submitted(driver: Driver) -> None:
    def submit_then_put(cp: Any) -> Any:
        for number in range(20):
            cp.submit(cp.jobs.put_command("web", {"number": number}))
        return cp.jobs.put("done", {})

    driver.relay.release.set()
    assert driver.start(submit_then_put).result(DEADLINE_S).revision == driver.node.revision
    assert driver.node.jobs.get("web").spec == {"number": 19}


def test_write_that_times_out_behind_submitted_writes_is_not_sent(driver: Driver) -> None:
    def submit_then_put(cp: Any) -> Any:
        cp.submit(cp.jobs.put_command("held-0", {}))
        return cp.within(0.02).jobs.put("web", {})

    assert isinstance(get_result(driver.start(submit_then_put)), NotApplied)
    assert driver.node.jobs.get("web", default=None) is None


def test_submit_reports_outcomes_like_a_node(driver: Driver) -> None:
    *applied, conflict, missing, denied = driver.submit(
        lambda cp: [
            cp.secrets.put_command("a", "text"),
            cp.secrets.put_command("b", b"\xff"),
            cp.jobs.put_command("web", {}),
            cp.jobs.put_command("web", {}, expect=0),
            cp.settings.delete_command("missing"),
            cp.jobs.put_command("forbidden", {}),
        ]
    )
    rows = (*driver.node.secrets.list(), driver.node.jobs.get("web"))
    assert applied == [Applied(row.revision) for row in rows]
    assert [(type(o), o.reason) for o in (conflict, missing, denied)] == [
        (Rejected, "conflict"),
        (Rejected, "not_found"),
        (Denied, "denied"),
    ]


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_submit_refuses_bad_input_and_a_full_queue(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    cp = driver.client
    for command in ("text", cp.jobs.expectation("web", 1)):
        with pytest.raises(Invalid):
            cp.submit(command)
    monkeypatch.setattr(limits, "PROPOSAL_QUEUE", 1)
    cp.submit(cp.jobs.put_command("held-0", {}))
    wait(lambda: driver.relay.singles)
    assert cp.submit(cp.jobs.put_command("canceled", {})).cancel()
    with pytest.raises(Overloaded):
        cp.submit(cp.jobs.put_command("refused", {}))
    driver.relay.release.set()
    cp.close()
    assert [job.name for job in driver.node.jobs.list()] == ["held-0"]


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_submitted_write_that_times_out_in_the_queue_is_not_sent(driver: Driver) -> None:
    cp = driver.client.within(0.05)
    with cp._get_pipeline()._lock:
        future = cp.submit(cp.jobs.put_command("late", {}))
        [write] = cp._get_pipeline()._lanes[0.05].queued
        wait(lambda: not write.tries.remaining_s(coalescing.monotonic()))
    assert (type(get_result(future)), driver.relay.singles) == (NotApplied, [])


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_submitted_write_is_not_sent_just_before_its_deadline(driver: Driver) -> None:
    """Its response could not arrive in time, so its outcome would be unknown."""
    cp = driver.client.within(60)
    with cp, cp._get_pipeline()._lock:
        future = cp.submit(cp.jobs.put_command("late", {}))
        [write] = cp._get_pipeline()._lanes[60].queued
        write.tries.until_s -= 59.1
    assert (type(get_result(future)), driver.relay.singles) == (NotApplied, [])


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_submitted_write_does_not_time_out_behind_single_writes_that_succeed(
    driver: Driver,
) -> None:
    cp = driver.client.within(60)
    with cp, cp._get_pipeline()._lock:
        futures = [cp.submit(cp.secrets.put_command("a", text)) for text in ("first", "second")]
        cp._get_pipeline()._lanes[60].queued[1].tries.until_s -= 60
    assert [type(get_result(future)) for future in futures] == [Applied] * 2


@pytest.mark.parametrize("driver", [Client], indirect=True)
def test_writes_submitted_at_different_times_share_a_batch(driver: Driver) -> None:
    """Otherwise the queue would keep growing whenever the node responds slowly."""
    cp = driver.client.within(60)
    with cp, cp._get_pipeline()._lock:
        for name in "abc":
            cp.submit(cp.jobs.put_command(name, {}))
        for position, write in enumerate(cp._get_pipeline()._lanes[60].queued):
            write.tries.until_s += 10 * position
    assert list(map(len, driver.relay.batches)) == [3]


def test_released_connection_slot_goes_to_the_thread_that_waits() -> None:
    slots = RequestSlots(1)
    slots.acquire(0)
    waiting = threading.Thread(target=slots.acquire, args=(DEADLINE_S,))
    waiting.start()
    wait(lambda: slots._waiting)
    slots.release()
    with pytest.raises(TimeoutError):
        slots.acquire(0)
    waiting.join()
    slots.release()
    slots.acquire(0)


def test_first_requests_of_two_threads_share_a_pool() -> None:
    """The second thread runs between the first one's check of the owner and its next step."""
    node = NodeAddress("unix:/nonexistent")
    transport = Client("unix:/nonexistent")._calls
    pools = []
    get_owner = blocking_calls.get_connection_owner

    def run_second_thread() -> object:
        with patch.object(blocking_calls, "get_connection_owner", get_owner):
            pools.append(transport._get_pool(node))
        return get_owner()

    with patch.object(blocking_calls, "get_connection_owner", run_second_thread):
        assert transport._get_pool(node) is pools[0]
