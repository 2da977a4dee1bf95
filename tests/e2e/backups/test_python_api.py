"""`cp.backups.run`, `status`, `flush` and `test` on a real node and through its clients."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import heroctl_core
from heroctl_core import AsyncClient, Client, ControlPlane, generate_key_file
from heroctl_core.backup.runs.scheduler import RunPlanner
from heroctl_core.errors import DrillNoVerdict, NodeFault, PartialCopy, UsageError
from tests.harness.backups.timers import disable_backup_timers
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.worker_nodes import stop_node


def build_arguments(directory: Path) -> dict[str, Any]:
    generate_key_file(directory / "key")
    (directory / "backups").mkdir()
    return {
        "data_dir": directory / "state",
        "key_file": directory / "key",
        "backup": directory / "backups",
    }


@pytest.fixture(params=["node", "async", pytest.param("connect", marks=pytest.mark.long)])
def cp(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    arguments = build_arguments(tmp_path)
    if request.param == "connect":
        try:
            with heroctl_core.connect(**arguments) as client:
                yield client
        finally:
            stop_node(tmp_path / "state")
        return
    with ControlPlane.open(**arguments) as node:
        if request.param == "node":
            yield node
            return
        with (
            closing(asyncio.new_event_loop()) as loop,
            BlockingAdapter(AsyncClient(node.address), loop) as client,
        ):
            yield client


def test_backup_is_taken_flushed_tested_and_reported(cp: Any, tmp_path: Path) -> None:
    written = cp.settings.put("a", 1)
    result = cp.backups.run()
    [stored] = (tmp_path / "backups").rglob(Path(result.archive).name)
    assert stored.stat().st_size == result.size_bytes
    assert set(result.copies.values()) == {"ok"}

    later = cp.settings.put("b", 2)
    [(destination, revision)] = cp.backups.flush().stored.items()
    assert revision >= later.revision

    test = cp.backups.test()
    [recorded] = cp.backups.restore_tests()
    assert (test.verdict, test.name, test.checks) == ("passed", recorded.name, recorded.checks)
    assert test.started_ms <= test.ended_ms <= recorded.ended_ms

    status = cp.backups.status()
    # The first scheduled run may come at any moment.
    [snapshot] = [snapshot for snapshot in status.snapshots if snapshot.name == result.archive]
    assert snapshot.copies == result.copies and snapshot.revision >= written.revision
    assert status.last_run_state in ("running", "done") and status.last_test_verdict == "passed"
    assert not status.meets_3_2_1 and status.shortfalls
    assert list(status.lag_s) == [destination]
    assert status.recovery_point_s is not None and status.next_run_ms > status.last_run_ms


@pytest.mark.parametrize("cp", ["node", "async"], indirect=True)
def test_requested_backups_need_no_timer(cp: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    disable_backup_timers(monkeypatch)
    archives = {cp.within(DEADLINE_S).backups.run().archive for _ in range(3)}
    assert len(archives) == 3


def test_lost_destination_raises_partial_copy(tmp_path: Path) -> None:
    with ControlPlane.open(**build_arguments(tmp_path)) as node, Client(node.address) as client:
        node.backups.run()
        node.settings.put("a", 1)
        node.backups.flush()
        (tmp_path / "backups").rename(tmp_path / "unmounted")
        for cp in (node, client):
            with pytest.raises(PartialCopy, match="some changes are not stored at"):
                cp.backups.flush()
        with pytest.raises(PartialCopy, match="the backup was saved, but not stored at"):
            node.backups.run()
        wait(lambda: "the newest snapshot at" in " ".join(node.backups.status().warnings))


def test_manual_undoes_a_mistake_from_python(tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/restoring.md").read_text(encoding="utf-8")
    blocks = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    [code] = [block for block in blocks if "def undo" in block]
    names: dict[str, Any] = {}
    exec(code, names)
    with ControlPlane.open(**build_arguments(tmp_path)) as node:
        node.backups.run()
        node.settings.put("a", "good")
        names["undo"](node, node.settings.put("a", "mistake").revision)
        assert node.settings.get("a").value == "good"


def test_node_without_backups_says_so(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path) as node:
        for call in (node.backups.run, node.backups.flush):
            with pytest.raises(UsageError):
                call()
        with pytest.raises(DrillNoVerdict):
            node.backups.test()
        status = node.backups.status()
        assert (status.snapshots, status.next_run_ms, status.recovery_point_s) == ((), None, None)


def test_closing_the_node_ends_the_wait_for_a_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RunPlanner, "run_due", lambda _: None)
    with ThreadPoolExecutor(1) as pool, ControlPlane.open(**build_arguments(tmp_path)) as node:
        running = pool.submit(node.backups.run)
        wait(node.backups.runs)
        with pytest.raises(PartialCopy):
            node.close()
        assert isinstance(running.exception(DEADLINE_S), NodeFault)
        with pytest.raises(NodeFault):
            node.backups.test()


def test_standalone_node_raises_if_it_closes_before_its_first_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    arguments = build_arguments(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(RunPlanner, "run_due", lambda _: None)  # The snapshot never begins.
        with pytest.raises(PartialCopy), ControlPlane.open(**arguments) as node:
            node.settings.put("a", 1)
        node.close()
    assert caplog.text.count("before its due snapshot") == 1
    assert "backups.run()" in caplog.text

    caplog.clear()
    with ControlPlane.open(**arguments) as node:
        node.backups.run()
    ControlPlane.open(**arguments).close()
    assert "before its due snapshot" not in caplog.text
