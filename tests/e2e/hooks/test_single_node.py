"""`SnapshotHooks` on one node: saves, restores, restarts and failing functions."""

from __future__ import annotations

import io
import json
import logging
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from heroctl_core import Client, ControlPlane, Extension, NodeFault, SnapshotHooks, restore
from heroctl_core.backup.runs.save import SnapshotSaver
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import PartialCopy
from heroctl_core.node.hooks import calls, data_thread, extension_hooks, service_data
from heroctl_core.node.restores import lifecycle
from heroctl_core.state import saved_copy
from tests.harness.hook_node import (
    CONFIRM,
    follow,
    heroctl,
    list_logged,
    open_node,
    read_orders,
    save_partly,
)
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.shop import Shop, fail, list_alerts


def imitate_restores_of_another_member(cp: ControlPlane) -> None:
    """Make a restore neither capture this member's data nor wait until it is loaded."""
    cp._lifecycle._data = SimpleNamespace(list_markers=dict, wait_after_restore=lambda _: None)
    cp._lifecycle._capture_service_data = lambda prepared: prepared


def test_online_restore_loads_the_copy_and_its_safety_copy_undoes_that():
    shop = Shop("shop.db")
    with open_node(shop.hooks) as cp:
        shop.add("a", 500_000)
        cp.snapshot.save("a.tar.gz")
        shop.add("b")
        cp.snapshot.save(io.BytesIO())
        shop.add("c")
        report = cp.snapshot.restore("a.tar.gz", confirm_cluster="heroctl")
        assert shop.orders == "a"
        assert "extension shop: every member replaces its own data" in str(report.plan.warnings)
        assert [(loss.kind, loss.names) for loss in report.plan.losses] == [
            ("ext-shop", {"changed": ("the saved copy",)})
        ]
        (kept,) = Path("state/hooks/replaced-shop").iterdir()
        assert Shop(kept).orders == "a b c"
        cp.snapshot.restore(report.safety_copy, confirm_cluster="heroctl")
        assert shop.orders == "a b c"


def test_save_writes_only_the_chunks_that_changed(monkeypatch):
    data = bytearray(os.urandom(4 * saved_copy.CHUNK_BYTES))

    async def serialize():
        return data

    hooks = SnapshotHooks("blob", serialize=serialize, deserialize=print, on_disk=True)
    with open_node(hooks) as cp:
        table = cp.extensions["blob"]
        monkeypatch.setattr(table, "call", call := Mock(wraps=table.call))

        def count_calls():
            call.reset_mock()
            saved = cp.snapshot.save(io.BytesIO())
            assert (saved.warning, saved.counts["ext-blob"]) == (None, 5)
            return call.call_count

        assert [count_calls(), count_calls()] == [2 + 4, 0]
        data[-1] ^= 1
        assert count_calls() == 2 + 1
        assert data[-saved_copy.CHUNK_BYTES :] in [row.row for row in table.list()]


def test_restart_keeps_data_on_disk_and_close_saves_it():
    shop = Shop("shop.db")
    with open_node(shop.hooks):
        shop.add("a")
    heroctl("snapshot", "save", "a.tar.gz", "--key-file", "key")
    shop.add("unsaved")
    with open_node(shop.hooks):
        assert shop.orders == "a unsaved" and "deserialize" not in shop.calls
    said = heroctl("snapshot", "restore", "a.tar.gz", "--key-file", "key", *CONFIRM)
    assert "every member replaces its own data" in said
    with open_node(shop.hooks):
        assert shop.orders == "a"


def test_emptied_marker_makes_a_member_load_its_lost_file():
    shop = Shop("shop.db")
    with open_node(shop.hooks):
        shop.add("a")
    Path("state/hooks/data-shop").write_bytes(b"")
    shop = Shop("new.db")
    with open_node(shop.hooks):
        assert shop.orders == "a"


def test_data_in_memory_is_loaded_at_every_start():
    for expected in (b"", b"+", b"++"):
        data = bytearray()
        hooks = SnapshotHooks("counts", serialize=data.copy, deserialize=data.extend, on_disk=False)
        with open_node(hooks):
            assert data == expected
            data += b"+"
    assert not Path("state/hooks/replaced-counts").exists()


def test_snapshot_without_a_copy_changes_nothing():
    with ControlPlane.open(data_dir="state", key_file="key") as cp:
        cp.snapshot.save("none.tar.gz")
    shop = Shop("shop.db")
    shop.add("a")
    with open_node(shop.hooks) as cp:
        report = cp.snapshot.restore("none.tar.gz", confirm_cluster="heroctl")
        assert "the snapshot has no copy" in str(report.plan.warnings)
        assert shop.orders == "a" and cp.status().is_ready


def test_flush_saves_the_data_but_the_flush_before_a_restore_does_not():
    shop = Shop("shop.db")
    with open_node(shop.hooks, backup="backups", socket=True) as cp:
        wait(cp.backups.archives)  # The first scheduled snapshot would call the hook later.
        cp.backups.run()
        shop.add("a")
        revision = cp.backups.flush().revision
        shop.add("b")
        assert "own data has not changed since its last save" in cp.backups.status().recovery_point
        assert "own data has not changed since its last save" in heroctl("status")
        shop.calls.clear()
        point = ("snapshot", "restore", "--before", revision + 1, "--online")
        for options in ((), ("--allow-older",)):
            heroctl(*point, "--dry-run", *options)
        assert shop.calls == []
        shop.before["serialize"] = fail
        assert "the backup is missing the current data" in heroctl("backup", "flush", code=10)
        with pytest.raises(PartialCopy, match="the backup is missing the current data"):
            cp.backups.flush()
        assert "this snapshot is missing the current data" in heroctl("backup", "run", code=10)
        for options in (["a.tar.gz"], ["b.tar.gz", "--upload"]):
            said = heroctl("snapshot", "save", *options, code=10)
            assert "snapshot saved" in said and said.count("database is locked") == 1
        assert "database is locked" in cp.backups.runs()[0].missing_data
        assert "warning: this snapshot is missing" in heroctl(
            "snapshot", "diff", "a.tar.gz", "live", "--key-file", "key"
        )
        heroctl(*point, *CONFIRM)
        assert shop.orders == "a"
        shop.before.clear()


@pytest.mark.parametrize("spare_bytes", [-1000, 2000])
def test_save_that_does_not_fit_leaves_room_for_other_writes(spare_bytes):
    limit_bytes = 16 * 2**20
    data = bytearray(b"old")
    hooks = SnapshotHooks("blob", serialize=data.copy, deserialize=len, on_disk=True)
    with open_node(hooks, max_state_bytes=limit_bytes) as cp:
        cp.snapshot.save(io.BytesIO())
        data[:] = os.urandom(limit_bytes - cp._runtime.machine.size_bytes - spare_bytes)
        assert "would exceed the state's limit" in save_partly(cp)
        cp.settings.put("still", "writable")
        assert [row.row for row in cp.extensions["blob"].list("chunk/")] == [b"old"]
        data[:] = b"old"


def test_staging_cluster_passes_a_snapshot_with_an_unfinished_save():
    hooks = SnapshotHooks(
        "blob", serialize=lambda: os.urandom(2**24), deserialize=len, on_disk=True
    )
    with open_node(hooks, max_state_bytes=2**24) as cp:
        save_partly(cp, "a.tar.gz")
        assert cp.extensions["blob"].get(saved_copy.WRITER)
        with pytest.raises(PartialCopy):
            cp.close()
    raft, api = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    key = str(Path("key").absolute())
    config = {
        "node": {"data_dir": str(Path("staging").absolute())},
        "backup": {"encryption_key_file": key},
        "drill": {"may_be_wiped": True, "token_file": key},
        "raft": {"listen": raft},
        "api": {"listen": api},
    }
    Path("server.yaml").write_text(json.dumps(config))
    with ControlPlane.open("server.yaml", bootstrap=True) as staging:
        checks = staging._drill_host.test(Path("a.tar.gz"), load_key_file("key")).checks
    assert checks and [check for check in checks if not check.passed] == []


def test_first_save_after_a_restore_is_recorded_although_the_data_is_unchanged():
    hooks = SnapshotHooks("blob", serialize=lambda: b"same", deserialize=len, on_disk=True)
    with open_node(hooks) as cp:
        cp.snapshot.save("a.tar.gz")
        cp.snapshot.restore("a.tar.gz", confirm_cluster="heroctl")
        cp.snapshot.save(io.BytesIO())
        head = saved_copy.decode_head(cp.extensions["blob"].get(saved_copy.HEAD))
        assert head.restored == cp.restored_revision() > 0


def test_copy_is_marked_before_close_waits_for_tasks(monkeypatch):
    marks = []
    with open_node(Shop("shop.db").hooks) as cp:
        cp.snapshot.save(io.BytesIO())
        close_locks = cp._close_locks

        def wait_for_tasks(**options):
            marks.append(cp.extensions["shop"].get(saved_copy.OUTDATED))
            return close_locks(**options)

        monkeypatch.setattr(cp, "_close_locks", wait_for_tasks)
    assert marks == [b"1"]


def test_close_saves_again_if_a_signal_has_interrupted_its_save(monkeypatch):
    shop = Shop("shop.db")
    with open_node(shop.hooks) as cp, monkeypatch.context() as patch:
        shop.add("a")
        patch.setattr(cp._wiring.hooks.data, "save", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            cp.close()
    heroctl("snapshot", "save", "a.tar.gz", "--key-file", "key")
    assert read_orders("a.tar.gz") == "a"


@pytest.mark.parametrize(
    ("serialize", "cause"),
    [
        (fail, "serialize failed: OSError('database is locked')"),
        (lambda: "private\udc80".encode(), "UnicodeEncodeError: 'utf-8' codec can't encode"),
        (str, "serialize returned str, not bytes"),
        (lambda: bytes(saved_copy.DATA_BYTES + 1), "but the limit is 32 MiB"),
    ],
    ids=["exception", "text", "type", "size"],
)
def test_failing_serialize_is_reported_and_does_not_stop_the_backup(serialize, cause):
    functions = [lambda: b"old"]
    hooks = SnapshotHooks("blob", serialize=lambda: functions[0](), deserialize=print, on_disk=True)
    with open_node(hooks, backup="backups") as cp:
        assert cp.backups.run().warning is None
        functions[0] = serialize
        with Client(cp.address) as client:
            for caller in (cp, client):
                archives = len(cp.backups.archives())
                with pytest.raises(PartialCopy) as raised:
                    caller.backups.run()
                assert len(cp.backups.archives()) > archives
                for text in (str(raised.value), save_partly(caller)):
                    assert "extension blob" in text and cause in text and "private" not in text
        (alert,) = list_alerts(cp)
        assert alert.name == "backup_failed" and cause in alert.text and cp.status().is_ready
        assert b"old" in [row.row for row in cp.extensions["blob"].list()]
        functions[0] = lambda: b"new"
        wait(lambda: not list_alerts(cp))
        assert b"new" in [row.row for row in cp.extensions["blob"].list()]


def test_hanging_serialize_is_reported_and_does_not_stop_the_snapshot(monkeypatch):
    shop = Shop("shop.db")
    may_return = threading.Event()
    with open_node(shop.hooks) as cp:
        shop.add("a")
        cp.snapshot.save(io.BytesIO())
        shop.add("b")
        shop.before["serialize"] = lambda: may_return.wait(DEADLINE_S)
        with monkeypatch.context() as patch:
            patch.setattr(calls, "HANG_S", 0.05)
            assert "serialize has not returned" in save_partly(cp, "a.tar.gz")
            assert "serialize has not returned" in list_alerts(cp)[0].text
        may_return.set()
        assert cp.snapshot.save("b.tar.gz").warning is None and not list_alerts(cp)
    assert [read_orders("a.tar.gz"), read_orders("b.tar.gz")] == ["a", "a b"]


@pytest.mark.parametrize("hangs", [False, True])
def test_successor_warns_if_the_save_of_a_closing_node_failed(hangs, monkeypatch, caplog):
    options = {"backup": "backups", "recover": True, "wait_s": DEADLINE_S}
    may_return = threading.Event()
    shop = Shop("old.db")
    with monkeypatch.context() as patch, open_node(shop.hooks, "old", **options) as cp:
        shop.add("a")
        cp.backups.flush()
        shop.add("b")
        cp.settings.put("last", 1)
        shop.before["serialize"] = (lambda: may_return.wait(DEADLINE_S)) if hangs else fail
        if hangs:
            patch.setattr(service_data, "CLOSE_TIMEOUT_S", 0.05)
        with pytest.raises(PartialCopy, match="has not saved the current data of extension shop"):
            cp.close()
    may_return.set()
    shop = Shop("new.db")
    with open_node(shop.hooks, "new", **options) as cp:
        assert shop.orders == "a" and cp.settings.get("last").value == 1
    assert "has loaded an outdated copy, saved at" in str(list_logged(caplog, logging.WARNING))


def test_failing_deserialize_keeps_the_node_unready_and_the_copy_intact(monkeypatch):
    shop = Shop("shop.db")
    with open_node(shop.hooks, socket=True) as cp:
        shop.add("a")
        cp.snapshot.save("a.tar.gz")
        shop.add("b")

        def damage():
            shop.add("half")
            fail()

        shop.before["deserialize"] = damage
        monkeypatch.setattr(lifecycle, "_SERVING_TIMEOUT_S", 0.05)
        said = heroctl("snapshot", "restore", "a.tar.gz", "--online", *CONFIRM, code=10)
        assert "the rows are restored, but extension shop has not loaded its data" in said
        assert read_orders(re.search(r"the previous state is in (\S+)", said)[1]) == "a b"
        assert "database is locked" in save_partly(cp, "b.tar.gz")
        assert not cp.status().is_ready and "locked" not in cp.status()._write_obstacle
    with pytest.raises(NodeFault, match="extension shop has not loaded its data"):
        open_node(shop.hooks, wait_s=0.5)
    shop.before.clear()
    shop.add("later")  # The service has run without the hooks.
    with open_node(shop.hooks):
        assert shop.orders == "a"
    kept, retry = sorted(Path("state/hooks/replaced-shop").iterdir())
    assert Shop(kept).orders == "a b" and read_orders("b.tar.gz") == "a"
    assert retry.name == "retry" and Shop(retry).orders.endswith("half later")


def test_load_fails_if_the_present_data_cannot_be_kept():
    shop = Shop("shop.db")
    with open_node(shop.hooks):
        shop.add("a")
    shop.add("unsaved")
    Path("state/hooks/data-shop").write_bytes(b"")
    Path("state/hooks/replaced-shop").touch()
    with open_node(shop.hooks, wait_s=0) as cp:
        assert "replaced-shop" in wait(lambda: list_alerts(cp))[0].text
        assert shop.orders == "a unsaved"
        Path("state/hooks/replaced-shop").unlink()
        wait(lambda: cp.status().is_ready)
        assert shop.orders == "a"


def test_serialize_that_a_restore_overtakes_is_not_stored():
    shop = Shop("shop.db")
    with open_node(shop.hooks) as cp, ThreadPoolExecutor() as pool:
        shop.add("good")
        cp.snapshot.save("good.tar.gz")
        shop.add("bad")
        shop.calls.clear()
        shop.before["serialize"] = lambda: wait(cp.restored_revision)
        saving = pool.submit(save_partly, cp, "late.tar.gz")
        wait(lambda: shop.calls)
        imitate_restores_of_another_member(cp)
        cp.snapshot.restore("good.tar.gz", confirm_cluster="heroctl")
        assert "a restore has overtaken the save" in saving.result()
        wait(lambda: shop.orders == "good")
        assert list_alerts(cp) == []
    assert read_orders("late.tar.gz") == "good"


def test_data_that_was_captured_before_a_restore_is_not_in_a_later_archive(monkeypatch):
    shop = Shop("shop.db")
    with open_node(shop.hooks) as cp:
        shop.add("good")
        cp.snapshot.save("good.tar.gz")
        shop.add("bad")
        data = cp._wiring.hooks.data

        def capture_and_restore(*_, **__):
            captured = data.capture()
            cp.snapshot.restore("good.tar.gz", confirm_cluster="heroctl")
            return captured

        monkeypatch.setattr(SnapshotSaver, "_save_service_data", capture_and_restore)
        assert "a restore has overtaken the save" in save_partly(cp, "late.tar.gz")
    assert read_orders("late.tar.gz") == "good"


def test_only_snapshot_hooks_get_a_thread():
    def list_threads():
        return [each.name for each in threading.enumerate() if "heroctl-data" in each.name]

    wait(lambda: not list_threads())
    with open_node(Extension("plain", lambda *_: {})):
        assert list_threads() == []
    with open_node(Shop("shop.db").hooks):
        assert list_threads() == ["heroctl-data-shop"]
    assert list_threads() == []


def test_missing_data_stops_the_start_until_the_operator_chooses():
    file = Path("notes.txt").absolute()
    hooks = SnapshotHooks(
        "notes", serialize=file.read_bytes, deserialize=file.write_bytes, on_disk=True
    )
    with open_node(hooks):
        file.write_text("first")
    for is_upgrade in (False, True):
        file.unlink()
        if is_upgrade:  # Release 0.12.0 has no such record.
            Path("state/hooks/file-notes").unlink()
        with pytest.raises(NodeFault, match="extension notes may have lost its data") as raised:
            open_node(hooks)
        follow(raised.value, "load")
        with open_node(hooks):
            assert file.read_text() == "first"
    file.unlink()
    follow(raised.value, "keep")
    with open_node(hooks) as cp:
        assert not file.exists()
        file.write_text("second")
        cp.snapshot.save("a.tar.gz")
    file.unlink()
    restore("a.tar.gz", data_dir="state", key_file="key", confirm_cluster="heroctl")
    with open_node(hooks):  # The restore has already made the choice.
        assert file.read_text() == "second"


def test_engine_wakes_the_threads(monkeypatch):
    monkeypatch.setattr(extension_hooks, "_IDLE_INTERVAL_S", 2 * DEADLINE_S)
    monkeypatch.setattr(data_thread, "SAVE_EVERY_MIN_S", 2 * DEADLINE_S)
    shop, restored = Shop("shop.db"), threading.Event()
    extensions = [shop.hooks, Extension("cache", lambda *_: {}, after_restore=restored.set)]
    with ControlPlane.open(data_dir="state", key_file="key", extensions=extensions) as cp:
        shop.add("a")
        cp.snapshot.save("a.tar.gz")
        shop.add("b")
        thread = cp._wiring.hooks.data._threads["shop"]
        assert thread._compute_wait_s() > DEADLINE_S and not cp._wiring.hooks._is_busy()
        imitate_restores_of_another_member(cp)
        cp.snapshot.restore("a.tar.gz", confirm_cluster="heroctl")
        assert restored.wait(DEADLINE_S) and wait(lambda: shop.orders == "a")
