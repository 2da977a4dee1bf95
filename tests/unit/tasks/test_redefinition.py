"""A notebook's cell that declares a task, an election or a controller runs again."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import AsyncClient, Client, ControlPlane, UsageError, connect
from tests.harness.polling import wait

pytestmark = pytest.mark.process

CELL = """
@cp.task("report", "0 3 * * *")
def report():
    seen["task"] = VERSION

def lead(lock):
    seen["election"] = VERSION
    lock.lost.wait()

def reconcile(key, context):
    seen["controller"] = VERSION

elections.append(cp.elect("pool", lead))
controllers.append(cp.control("sync", reconcile, keys=lambda: ["a"]))
"""
ASYNC_CELL = """
@cp.task("report", "0 3 * * *")
async def report():
    seen["task"] = VERSION
"""


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ControlPlane]:
    monkeypatch.setattr("heroctl_core.tasks.runner._POLL_INTERVAL_S", 0.02)
    with ControlPlane.open(data_dir=tmp_path, socket=True) as plane:
        yield plane


def run_cell(cell: str, version: int, namespace: dict[str, Any]) -> None:
    exec(compile(cell.replace("VERSION", str(version)), f"<cell-{version}>", "exec"), namespace)


def run_task(node: ControlPlane) -> None:
    wait(lambda: node.tasks.run_and_wait("report"))


@pytest.mark.parametrize("has_new_client", [False, True])
def test_cell_replaces_what_it_declared_before(node: ControlPlane, has_new_client: bool) -> None:
    seen: dict[str, int] = {}
    namespace: dict[str, Any] = {"seen": seen, "elections": [], "controllers": [], "cp": node}
    with ExitStack() as clients:
        for version in (1, 2):
            if has_new_client:
                namespace["cp"] = clients.enter_context(Client(f"unix:{node.config.socket_path()}"))
            run_cell(CELL, version, namespace)
            run_task(node)
            assert seen["task"] == version
            wait(lambda: list(seen.values()) == [version] * 3)  # noqa: B023
        assert "closed" in repr(namespace["elections"][0])
        assert "closed" in repr(namespace["controllers"][0])


def test_cell_replaces_the_task_of_an_async_client(node: ControlPlane) -> None:
    async def main() -> None:
        async with AsyncClient(f"unix:{node.config.socket_path()}") as cp:
            namespace: dict[str, Any] = {"seen": {}, "cp": cp}
            for version in (1, 2):
                run_cell(ASYNC_CELL, version, namespace)
                await asyncio.to_thread(run_task, node)
                assert namespace["seen"] == {"task": version}

    asyncio.run(main())


def test_newest_open_client_of_connect_runs_the_task(node: ControlPlane, tmp_path: Path) -> None:
    runs = []
    with connect(data_dir=tmp_path) as older:
        older.task("report", "0 3 * * *")(lambda: runs.append("older"))
        run_task(node)
        with connect(data_dir=tmp_path) as newer:
            newer.task("report", "0 3 * * *")(lambda: runs.append("newer"))
            run_task(node)
        run_task(node)
    assert runs == ["older", "newer", "older"]


def test_separate_functions_of_one_program_replace_nothing(node: ControlPlane) -> None:
    node.task("report", "0 3 * * *")(lambda: 1)
    with pytest.raises(UsageError, match="already registered"):
        node.task("report", "0 3 * * *")(lambda: 2)
    candidates = [node.elect("pool", lambda lock: lock.lost.wait()) for _ in range(2)]
    assert "closed" not in repr(candidates)
