"""Which functions receive the run, the lock or the context, and which keep their defaults."""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, partial, update_wrapper, wraps
from pathlib import Path
from queue import SimpleQueue
from types import MappingProxyType
from typing import Any

import pytest

from heroctl_core import ActiveRun, AsyncClient, Client, ControlPlane, UsageError
from heroctl_core.locks.work import LOCK, RUN, adapt_arguments
from tests.harness.polling import DEADLINE_S

OFFERED = object()


def call(work: Any) -> Any:
    return adapt_arguments("task a", work, RUN)(OFFERED)


def forward(function: Any) -> Any:
    return wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def send(dry_run: Any = False) -> Any:
    return dry_run


def send_to(customer: str, dry_run: Any = False, /) -> Any:
    return dry_run


def annotated(job: ActiveRun | bool = False) -> Any:
    return job


class Sender:
    def send(self, dry_run: Any = False) -> Any:
        return dry_run

    __call__ = decorated = forward(send)
    of_class = classmethod(forward(send))


@pytest.mark.parametrize(
    "default",
    [
        *(False, 7, 0.5, Decimal(1), "", b"", (), [], {}, frozenset(), range(3), deque()),
        *(MappingProxyType({}), date.min, time(3), timedelta(1), Path(), Enum("Mode", "A").A),
    ],
    ids=repr,
)
def test_plain_default_is_kept(default: object) -> None:
    assert call(lambda option=default: option) is default


@pytest.mark.parametrize(
    "work",
    [
        forward(forward(send)),
        cache(send),
        partial(send_to, "ann"),
        partial(forward(send_to), "ann"),
        forward(partial(send_to, "ann")),
        update_wrapper(partial(forward(send_to), "ann"), send_to),
        Sender(),
        Sender().send,
        Sender().decorated,
        Sender.of_class,
        lambda dry_run=False, *others: dry_run,
        lambda lock=False: lock,  # A task is not offered a lock.
    ],
)
def test_any_callable_keeps_its_default(work: Any) -> None:
    assert call(work) is False


@pytest.mark.parametrize(
    "work",
    [
        annotated,
        lambda anything, dry_run=False: anything,
        lambda _run=False: _run,
        lambda *args: args[0],
        forward(lambda run=None: run),
        forward(lambda run, dry_run=False: run),
        forward(wraps(send)(lambda first: first)),
    ],
)
def test_function_that_wants_the_run_gets_it(work: Any) -> None:
    assert call(work) is OFFERED


def test_parameter_named_lock_gets_the_lock() -> None:
    assert adapt_arguments("election a", lambda lock=False: lock, LOCK)(OFFERED) is OFFERED


@pytest.mark.parametrize(
    ("work", "message"),
    [
        (lambda user=None: user, "`user` would receive the ActiveRun"),
        (forward(lambda output=print: output), "`output` would receive"),
        (wraps(send_to)(lambda *args: send_to("ann", *args)), "`dry_run` could receive"),
        (lambda *args, **kwargs: send(*args, **kwargs), "takes any arguments"),
    ],
)
def test_function_whose_default_could_be_replaced_is_refused(work: Any, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        adapt_arguments("task a", work, RUN)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated immediately")
def test_annotation_may_be_imported_only_for_type_checkers() -> None:
    names: dict[str, Any] = {}
    code = "def work(job: ActiveRun = False): return job"
    exec(compile(code, "app.py", "exec", dont_inherit=True), names)
    assert call(names["work"]) is OFFERED


@pytest.mark.system
def test_celery_tasks_keep_their_defaults() -> None:
    from celery import Celery, Task

    class Send(Task):
        name = "class"
        run = Sender.send

    with Celery(broker="memory://", set_as_current=False) as app:
        assert call(app.task(send)) is False
        assert call(app.task(send_to, bind=True, autoretry_for=(OSError,))) is False
        assert call(app.register_task(Send())) is False
        assert call(app.task(annotated)) is OFFERED


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ControlPlane]:
    with ControlPlane.open(data_dir=tmp_path) as node:
        yield node


@pytest.mark.process
@pytest.mark.parametrize("is_client", [False, True])
def test_blocking_api_keeps_defaults(node: ControlPlane, is_client: bool) -> None:
    seen: list[SimpleQueue[object]] = [SimpleQueue() for _ in range(3)]
    with Client(node.address) as client:
        cp: Any = client if is_client else node
        cp.task("a", "@yearly")(lambda dry_run=False: seen[0].put(dry_run))
        cp.elect("b", lambda dry_run=False: seen[1].put(dry_run))
        cp.control("c", lambda key, dry_run=False: seen[2].put(dry_run), keys=lambda: ["key"])
        cp.tasks.run_and_wait("a")
        assert [queue.get(timeout=DEADLINE_S) for queue in seen] == [False] * 3


@pytest.mark.process
def test_async_client_keeps_defaults(node: ControlPlane) -> None:
    class Recorder(asyncio.Queue[object]):
        async def __call__(self, dry_run: object = False) -> None:
            await self.put(dry_run)

    async def main() -> None:
        seen = Recorder()
        async with AsyncClient(node.address) as cp, asyncio.timeout(DEADLINE_S):
            cp.task("a", "@yearly")(seen)
            await cp.tasks.run_and_wait("a")
            cp.elect("b", seen)
            assert [await seen.get(), await seen.get()] == [False, False]

    asyncio.run(main())


@pytest.mark.process
def test_every_api_refuses_to_replace_a_default_and_starts_nothing(node: ControlPlane) -> None:
    def remind(customer: object = None) -> None: ...

    async def remind_later(customer: object = None) -> None: ...

    def check(cp: Any, work: object) -> None:
        for register in (cp.task("a", "@yearly"), partial(cp.elect, "b")):
            with pytest.raises(UsageError, match="`customer` would receive"):
                register(work)
        assert not cp._has_running_work()

    async def main() -> None:
        async with AsyncClient(node.address) as cp:
            check(cp, remind_later)

    asyncio.run(main())
    with Client(node.address) as client:
        for cp in (node, client):
            with pytest.raises(UsageError, match="`customer` would receive the Context"):
                cp.control("c", lambda key, customer=None: None, keys=list)
            check(cp, remind)
