"""What `close` does with tasks, controllers and elected work, on a node and in a client."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

from heroctl_core import ActiveRun, Client, CommandRejected, ControlPlane, Lock, NotApplied
from heroctl_core.controller import controller
from heroctl_core.locks import shutdown
from heroctl_core.services.coordination.tasks import Tasks
from heroctl_core.tasks import runner
from heroctl_core.tasks.scheduling import MAX_ATTEMPTS
from tests.harness.node_kinds import open_node
from tests.harness.polling import DEADLINE_S, wait

PAST = datetime(2001, 1, 1, tzinfo=UTC)
FOREVER_S = 10 * DEADLINE_S


@pytest.fixture(autouse=True)
def _adjust_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "_POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(shutdown, "RELEASE_LIMIT_S", FOREVER_S)
    monkeypatch.setattr(controller, "_CLOSE_TIMEOUT_S", FOREVER_S)


@pytest.fixture
def node(node_kind: str, tmp_path: Path) -> Iterator[ControlPlane]:
    with open_node(node_kind, tmp_path) as opened:
        yield opened


def open_client(node: ControlPlane) -> Client:
    return Client(f"unix:{node.config.socket_path()}")


@pytest.fixture(params=["node", "client"])
def cp(request: pytest.FixtureRequest, node: ControlPlane) -> Iterator[ControlPlane | Client]:
    with open_client(node) as client:
        yield node if request.param == "node" else client


def list_states(node: ControlPlane, name: str) -> list[str]:
    return [run.state for run in node.tasks.get(name, consistency="stale").runs]


def test_all_work_stops_at_the_same_time(cp: Client, node: ControlPlane) -> None:
    """No function can end before the others, so waits that follow each other would never end."""
    started = threading.Barrier(5, timeout=DEADLINE_S)
    stopping = threading.Barrier(4, timeout=DEADLINE_S)
    ended = []

    def clean_up(lock: Lock) -> None:
        started.wait()
        lock.lost.wait()
        stopping.wait()
        ended.append(lock.name)

    def finish(lock: Lock) -> None:
        started.wait()
        stopping.wait()
        lock.check()
        ended.append(lock.name)

    cp.control("c", lambda _, context: finish(context.lock), keys=lambda: ["a"], elect=True)
    cp.task("long", at=PAST, grace_s=FOREVER_S)(lambda run: finish(run.lock))
    cp.task("short", at=PAST, grace_s=0)(lambda run: clean_up(run.lock))
    cp.elect("leader", clean_up)
    started.wait()
    cp.close()
    assert sorted(ended) == ["controller/c", "leader", "task/long", "task/short"]
    assert list_states(node, "long") == ["done"]


def test_run_that_is_claimed_during_close_gets_its_grace_period(
    cp: Client, node: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_claimed = threading.Event()
    claim = Tasks._claim

    def claim_slowly(*args, **options):
        if run := claim(*args, **options):
            is_claimed.set()
            wait(lambda: not idle_election._is_open())
        return run

    monkeypatch.setattr(Tasks, "_claim", claim_slowly)
    idle_election = cp.elect("idle", lambda lock: lock.lost.wait())

    @cp.task("late", at=PAST, grace_s=FOREVER_S)
    def work(run: ActiveRun) -> None:
        run.lock.lost.wait(0.1)
        run.check()

    assert is_claimed.wait(DEADLINE_S)
    cp.close()
    assert list_states(node, "late") == ["done"]


def test_task_can_close_its_own_control_plane(cp: Client) -> None:
    has_closed = threading.Event()

    @cp.task("last", at=PAST, grace_s=FOREVER_S)
    def work() -> None:
        wait(lambda: cp._task_runners["last"].election)
        cp.close()
        has_closed.set()

    assert has_closed.wait(DEADLINE_S)


def test_client_sends_the_writes_that_a_run_submits_during_close(node: ControlPlane) -> None:
    started = threading.Event()
    with open_client(node) as client:
        idle_election = client.elect("idle", lambda lock: lock.lost.wait())

        @client.task("count", at=PAST, grace_s=FOREVER_S)
        def count() -> None:
            started.set()
            wait(lambda: not idle_election._is_open())
            for number in range(1, 51):
                client.submit(client.settings.put_command("count", number))

        assert started.wait(DEADLINE_S)
    assert node.settings.get("count").value == 50


def start_endless_run(cp: Client, node: ControlPlane, attempt: int) -> None:
    @cp.task("export", at=PAST, on_lost="again", grace_s=0)
    def export(run: ActiveRun) -> None:
        run.lock.lost.wait()
        run.check()

    wait(lambda: list_states(node, "export") == ["running", *["lost"] * (attempt - 1)])


def test_rolling_deploy_does_not_use_up_the_attempts(node: ControlPlane) -> None:
    for attempt in range(1, MAX_ATTEMPTS + 2):
        with open_client(node) as replica:
            start_endless_run(replica, node, attempt)
    assert node.tasks.get("export").runs[0].attempt == MAX_ATTEMPTS + 1


def test_shutdown_is_announced_during_the_grace_period_until_the_node_responds(
    cp: Client, node: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second error is the response of release 0.9.0, which must not disturb the run."""
    errors = [NotApplied("no quorum"), CommandRejected("invalid", "state must be done or failed")]
    may_end = threading.Event()

    def refuse(*_, **__):
        raise errors.pop(0)

    monkeypatch.setattr(Tasks, "_record_stopping", refuse)

    @cp.task("export", at=PAST, on_lost="again", grace_s=FOREVER_S)
    def export(run: ActiveRun) -> None:
        may_end.wait(DEADLINE_S)
        run.check()

    wait(lambda: list_states(node, "export") == ["running"])
    with ThreadPoolExecutor() as pool:
        closing = pool.submit(cp.close)
        wait(lambda: not errors)
        may_end.set()
        closing.result()
    assert list_states(node, "export") == ["done"]
