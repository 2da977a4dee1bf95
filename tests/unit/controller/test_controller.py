"""The reconcile loop of `control`, on a node and through a client."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from heroctl_core import (
    Change,
    Client,
    Context,
    ControlPlane,
    Invalid,
    UsageError,
    generate_key_file,
    restore,
)
from heroctl_core.controller.queue import WorkQueue, compute_backoff_s
from tests.harness.node_kinds import open_node, real_node_only
from tests.harness.polling import wait

TIMEOUT_S = 60
NEVER_S = 86_400


@pytest.fixture
def node(node_kind: str, tmp_path: Path) -> Iterator[ControlPlane]:
    with open_node(node_kind, tmp_path) as plane:
        yield plane


@pytest.fixture(params=["node", "client"])
def cp(request: pytest.FixtureRequest, node: ControlPlane) -> Iterator[Any]:
    with Client(f"unix:{node.config.socket_path()}") as client:
        yield node if request.param == "node" else client


def get_name(change: Change) -> list[str]:
    return [change.name]


def test_queue_accepts_a_delay_beyond_the_range_of_floats() -> None:
    queue = WorkQueue()
    queue.add("a", 10**400)
    queue.add("b")
    assert queue.take() == "b"


def test_queue_holds_a_key_once_and_gives_it_to_one_worker() -> None:
    queue = WorkQueue()
    queue.add("a", NEVER_S)
    for key in "aab":
        queue.add(key)
    queue.add("a", NEVER_S)
    assert queue.take() == "a"
    queue.add("a")
    queue.add("c")
    assert (queue.take(), queue.take()) == ("b", "c")
    queue.finish("a")
    assert queue.take() == "a"
    queue.finish("a")
    queue.add("d")
    assert queue.take() == "d"
    queue.close()
    assert queue.take() is None


def test_queue_wakes_another_worker_for_a_key_whose_wakeup_was_absorbed() -> None:
    queue = WorkQueue()
    taken = list[str | None]()
    for _ in range(2):
        threading.Thread(target=lambda: taken.append(queue.take()), daemon=True).start()
    waiters = queue._changed._waiters  # type: ignore[attr-defined]
    wait(lambda: len(waiters) == 2)
    with queue._changed:
        # A worker whose wait has just timed out absorbs a notification, as if none were waiting.
        hidden = [waiters.pop(), waiters.pop()]
        queue.add("a")
        waiters.extend(hidden)
        queue.add("b")
    wait(lambda: set(taken) == {"a", "b"})


def test_queue_forgets_superseded_delays() -> None:
    queue = WorkQueue()
    for _ in range(100):
        queue.add("a", NEVER_S)
        queue.add("a")
        assert queue.take() == "a"
        queue.finish("a")
    assert len(queue._heap) < 5


def test_backoff_doubles_up_to_its_limit() -> None:
    assert [compute_backoff_s(n) for n in (1, 2, 3, 8, 10**6)] == [0.25, 0.5, 1, 30, 30]


@real_node_only
def test_controller_follows_changes_and_a_restore_without_events(
    cp: Any, node: ControlPlane, tmp_path: Path
) -> None:
    mirror: dict[str, tuple[int, bool]] = {}

    def reconcile(name: str, context: Context) -> None:
        if (row := cp.settings.get(name, default=None)) is None:
            mirror.pop(name, None)
        else:
            mirror[name] = (row.value, context.is_restored(row.revision))

    def list_keys() -> list[str]:
        return [*mirror, *(row.name for row in cp.settings.list())]

    cp.settings.put("old", 1)
    node.snapshot.save(tmp_path / "snapshot")
    cp.control("mirror", reconcile, keys=list_keys, watch={"settings/": get_name}, resync_s=NEVER_S)
    wait(lambda: mirror == {"old": (1, False)})
    cp.settings.put("new", 2)
    wait(lambda: "new" in mirror)
    before = cp.settings.put("old", 3).revision
    wait(lambda: mirror["old"] == (3, False))
    assert cp.restored_revision() == 0

    node.snapshot.restore(tmp_path / "snapshot", confirm_cluster=node.config.cluster.name)
    wait(lambda: mirror == {"old": (1, True)})
    assert before < cp.restored_revision() < cp.settings.put("old", 4).revision
    wait(lambda: mirror == {"old": (4, False)})


def test_failures_are_counted_and_a_returned_delay_is_honored(
    node: ControlPlane, caplog: pytest.LogCaptureFixture
) -> None:
    results: list[Any] = [SystemExit("stop"), "soon", 0.001, None]
    failures: list[int] = []

    def reconcile(_: str, context: Context) -> Any:
        failures.append(context.failures)
        if isinstance(result := results.pop(0), BaseException):
            raise result
        return result

    with node.control("flaky", reconcile, keys=lambda: ["a"], resync_s=NEVER_S):
        wait(lambda: not results)
    assert failures == [0, 1, 2, 0]
    assert "reconcile returned 'soon'" in caplog.text


def test_keys_are_reconciled_periodically_without_a_cluster(tmp_path: Path) -> None:
    seen: list[str] = []
    with Client(f"unix:{tmp_path}/missing.sock", fail_fast=True) as client:

        def list_keys() -> Iterator[str]:
            yield "local"
            yield from (job.name for job in client.jobs.list())

        controller = client.within(5).control(
            "offline", lambda key, _: seen.append(key), keys=list_keys, resync_s=0.01
        )
        controller.enqueue("extra")
        wait(lambda: seen.count("local") >= 3 and "extra" in seen)
    assert "closed" in repr(controller)
    with pytest.raises(UsageError, match="closed"):
        client.control("late", lambda *_: None, keys=list)


def test_workers_reconcile_different_keys_at_the_same_time(node: ControlPlane) -> None:
    barrier = threading.Barrier(2)
    done = []

    def reconcile(key: str, _: Context) -> None:
        barrier.wait(TIMEOUT_S)
        done.append(key)

    node.control("parallel", reconcile, keys=lambda: ["a", "b"], workers=2)
    wait(lambda: sorted(done) == ["a", "b"])


def test_elected_controller_hands_over_when_it_closes_itself(cp: Any) -> None:
    calls: SimpleQueue[tuple[str, int]] = SimpleQueue()
    controllers = {}

    def start(name: str) -> None:
        def reconcile(key: str, context: Context) -> None:
            assert context.lock is not None
            if key == "close":
                controllers[name].close()
            cp.transaction([cp.settings.put_command("leader", name)], under=context.lock)
            calls.put((name, context.lock.fence))

        controllers[name] = cp.control("one", reconcile, keys=lambda: ["a"], elect=True)

    start("first")
    _, fence = calls.get(timeout=TIMEOUT_S)
    start("second")
    wait(lambda: cp.locks.get("controller/one").waiting)
    controllers["second"].enqueue("ignored")
    controllers["first"].enqueue("close")
    assert calls.get(timeout=TIMEOUT_S) == ("first", fence)
    name, next_fence = calls.get(timeout=TIMEOUT_S)
    assert (name, next_fence > fence) == ("second", True)


@pytest.mark.process
@pytest.mark.parametrize("kind", ["jobs", "nodes"])
def test_report_writes_only_a_different_or_restored_status(tmp_path: Path, kind: str) -> None:
    def report(plane: ControlPlane, status: dict[str, Any]) -> int:
        Context(plane, None, 0).report(getattr(plane, kind).get("a"), status)
        return getattr(plane, kind).get("a").status_revision

    files: dict[str, Any] = {"data_dir": tmp_path / "data", "key_file": tmp_path / "key"}
    generate_key_file(files["key_file"])
    with ControlPlane.open(**files) as node:
        node.jobs.put("a", {})
        node.nodes.put("a", address="10.0.0.1")
        first = report(node, {"ports": [1], "up": 1})
        assert report(node, {"up": 1, "ports": (1,)}) == first
        second = report(node, {"up": True, "ports": [1]})
        assert second > first
        node.snapshot.save(tmp_path / "snapshot")
        cluster = node.config.cluster.name
    restore(tmp_path / "snapshot", confirm_cluster=cluster, **files)
    with ControlPlane.open(**files) as node:
        third = report(node, {"up": True, "ports": [1]})
        assert second <= node.restored_revision() < third
        assert report(node, {"up": True, "ports": [1]}) == third


@pytest.mark.parametrize(
    "arguments",
    [
        *({"name": ""}, {"reconcile": None}, {"keys": ["a"]}, {"watch": ["jobs/"]}),
        *({"watch": {"jobs/": None}}, {"resync_s": 0}, {"workers": 0}),
        *({"watch": {1: list}}, {"elect": "no"}),
    ],
    ids=str,
)
def test_invalid_arguments_are_refused(tmp_path: Path, arguments: dict[str, Any]) -> None:
    valid = {"name": "a", "reconcile": lambda *_: None, "keys": list}
    with Client(f"unix:{tmp_path}/unused.sock") as client, pytest.raises((UsageError, Invalid)):
        client.control(**valid | arguments)
