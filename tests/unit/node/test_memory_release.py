"""A node that runs for months gives back the memory that it no longer needs."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from types import ModuleType
from unittest.mock import Mock

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base import interpreter
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import HeroctlError
from heroctl_core.node import periodic_tasks
from heroctl_core.node.backups.scratch_node import ScratchReplayer
from heroctl_core.server.http import events, pool
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.backup_records.backup_records import Run
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.watching import subjects
from heroctl_core.values.rows import Change
from tests.harness.clock import patch_time
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.polling import wait


def set_time(monkeypatch: pytest.MonkeyPatch, module: ModuleType, now_s: float) -> None:
    patch_time(monkeypatch, module, monotonic=lambda: now_s)


@pytest.mark.parametrize(
    ("is_shared", "blocks", "collections", "trims"),
    [(False, 500_000, 2, 4), (True, 500_000, 0, 0), (False, 10**7, 0, 4)],
)
def test_a_dedicated_process_trims_its_heap_often_and_collects_a_small_one_every_hour(
    monkeypatch: pytest.MonkeyPatch, is_shared: bool, blocks: int, collections: int, trims: int
) -> None:
    collector = Mock()
    glibc = Mock()
    monkeypatch.setattr(interpreter, "gc", collector)
    monkeypatch.setattr(interpreter, "_call_glibc", glibc)
    monkeypatch.setattr(interpreter, "sys", Mock(getallocatedblocks=lambda: blocks))
    monkeypatch.setattr(interpreter, "is_process_shared", lambda: is_shared)
    set_time(monkeypatch, interpreter, 0)
    releaser = interpreter.MemoryReleaser(is_restoring=lambda: False)
    for now_s in (5, 10, 15, 20, 3600, 3605, 7200):
        set_time(monkeypatch, interpreter, now_s)
        releaser.release_if_due()
    assert collector.collect.call_count == collections
    assert glibc.call_count == trims


@pytest.fixture
def glibc(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Record the calls of glibc in a process that embeds its nodes."""
    glibc = Mock()
    monkeypatch.setattr(interpreter, "_call_glibc", glibc)
    monkeypatch.setattr(interpreter, "is_process_shared", lambda: True)
    return glibc


@pytest.mark.process
def test_heap_is_trimmed_before_the_process_of_a_restore_test(glibc: Mock, tmp_path: Path) -> None:
    missing = tmp_path / "missing"
    with pytest.raises(HeroctlError):
        ScratchReplayer([missing]).replay_segments(missing, missing, missing)
    glibc.assert_called_once_with("malloc_trim", 0)


@pytest.mark.process
def test_heap_is_trimmed_before_a_restore_loads_its_archive(glibc: Mock, tmp_path: Path) -> None:
    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key") as plane:
        plane.snapshot.save(tmp_path / "snap.tar.gz")
        glibc.assert_not_called()
        plane.snapshot.restore(tmp_path / "snap.tar.gz", confirm_cluster="heroctl")
    glibc.assert_called_with("malloc_trim", 0)


@pytest.mark.process
def test_embedded_node_trims_its_heap_while_rows_are_staged(
    glibc: Mock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower loads no archive, and sees only this of an online restore."""
    monkeypatch.setattr(periodic_tasks, "INTERVAL_S", 0.01)
    with ControlPlane.open(data_dir=tmp_path) as plane:
        plane._catalogue.restores.begin("a restore", OPERATOR)
        wait(lambda: glibc.called)
    glibc.assert_called_with("malloc_trim", 0)


@pytest.mark.parametrize(("age_s", "is_kept"), [(59, True), (60, False)])
def test_watchers_share_only_recently_decoded_changes(
    monkeypatch: pytest.MonkeyPatch, age_s: float, is_kept: bool
) -> None:
    monkeypatch.setattr(subjects.WatchableCollections, "change", lambda *_: object())
    collections = subjects.WatchableCollections([])
    event = (1, "settings", "a", b"", False)
    set_time(monkeypatch, subjects, 0)
    first = collections.shared_change(1, event, 1)
    set_time(monkeypatch, subjects, age_s)
    collections.shared_change(1, event, 2)
    assert (collections.shared_change(1, event, 1) is first) == is_kept


@pytest.mark.parametrize(("age_s", "encodings"), [(59, 2), (60, 3)])
def test_watchers_share_only_recently_encoded_changes(
    monkeypatch: pytest.MonkeyPatch, age_s: float, encodings: int
) -> None:
    monkeypatch.setattr(events, "encode_change_event", encode := Mock(return_value=b"event"))
    old, new = (Change(f"1.{n}", n, "put", "setting", "a", None) for n in (1, 2))
    encoder = events.ChangeEventEncoder()
    set_time(monkeypatch, events, 0)
    encoder.encode_changes([old], "")
    set_time(monkeypatch, events, age_s)
    encoder.encode_changes([new, old], "")
    assert encode.call_count == encodings


def test_api_threads_are_replaced_after_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    def find_thread(now_s: float) -> threading.Thread:
        set_time(monkeypatch, pool, now_s)
        return asyncio.run(workers.run_without_limit(threading.current_thread))

    set_time(monkeypatch, pool, 0)
    workers = pool.BoundedThreadPool("api", 1, slots=1)
    first, same, later = map(find_thread, (0, 3599, 3600))
    workers.close()
    assert first is same is not later
    assert not first.is_alive() and not later.is_alive()
    with pytest.raises(RuntimeError, match="shut down"):
        find_thread(7200)


def test_unchanged_backup_records_are_not_parsed_again() -> None:
    backups = Catalogue(InMemoryReplicator(), Keyring.create).backups
    backups._put_run(Run(2, 2, "n1", "id"))
    (first,) = backups.runs()
    backups._put_run(Run(1, 1, "n1", "id"))
    assert any(run is first for run in backups.runs())
