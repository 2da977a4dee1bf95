"""`SnapshotHooks.sqlite` on one node: lost and bad files, and the periodic saves."""

from __future__ import annotations

import io
import logging
import multiprocessing
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core import Client, NodeFault, SnapshotHooks, restore
from heroctl_core.errors import PartialCopy
from heroctl_core.node.hooks import data_thread
from heroctl_core.node.hooks.member_data import MemberData
from heroctl_core.node.hooks.sqlite import file as sqlite_file
from heroctl_core.node.hooks.sqlite import statements
from heroctl_core.node.restores import lifecycle
from tests.harness.hook_node import (
    follow,
    heroctl,
    list_logged,
    open_node,
    read_orders,
    save_partly,
)
from tests.harness.polling import wait
from tests.harness.shop import Shop, list_alerts


@pytest.fixture
def shop():
    return Shop("shop.db")


def open_shop(data_dir="state", **options):
    return open_node(SnapshotHooks.sqlite("shop", "shop.db"), data_dir, **options)


def execute(script, path="shop.db"):
    with closing(sqlite3.connect(path)) as db:
        db.executescript(script)


def read_id():
    with closing(sqlite3.connect("shop.db")) as db:
        return db.execute("pragma application_id").fetchone()[0]


def lose():
    for file in Path().glob("shop.db*"):
        file.unlink()


def overwrite(offset, size_bytes):
    """Damage the file from another process, because closing it here would drop SQLite's locks."""
    code = f"f = open('shop.db', 'r+b'); f.seek({offset}); f.write(b'x' * {size_bytes}); f.close()"
    subprocess.run([sys.executable, "-c", code], check=True)


def replace_with_other_database(file_id):
    lose()
    Shop("shop.db").add("foreign")
    execute(f"pragma application_id={file_id}")


def copy_other_database_over():
    execute("pragma application_id=42; create table tiles (a); insert into tiles values (1)", "map")
    shutil.copy("map", "shop.db")


def lock():
    db = sqlite3.connect("shop.db")
    db.executescript("pragma locking_mode=exclusive; begin exclusive")
    return db


BAD_FILES = {
    "missing": (lose, "does not exist"),
    "directory": (lambda: lose() or os.mkdir("shop.db"), "is not a regular file"),
    "emptied": (lambda: os.truncate("shop.db", 0), "is not the file"),
    "truncated": (lambda: os.truncate("shop.db", 8192), "is damaged"),
    "header": (lambda: overwrite(0, 100), "is damaged: file is not a database"),
    "page": (lambda: overwrite(4096, 4096), "is damaged"),
    "locked": (lock, "database is locked"),
    "recreated": (lambda: replace_with_other_database(0), "is not the file"),
    "foreign": (lambda: replace_with_other_database(42), "is not the file"),
    "copied": (copy_other_database_over, "is not the file"),
    "oversized": (lambda: Shop("shop.db").add("big", 34_000_000), "but the limit is 32 MiB"),
}


@pytest.mark.parametrize("name", BAD_FILES)
def test_bad_file_is_named_and_the_rows_are_stored_with_the_last_good_copy(name, shop, monkeypatch):
    spoil, cause = BAD_FILES[name]
    if name == "locked":
        monkeypatch.setattr(statements, "_BUSY_S", 0.01)
    with open_shop() as cp:
        shop.add("good", 20_000)
        cp.snapshot.save(io.BytesIO())
        result = spoil()
        cp.settings.put("late", 1)
        message = save_partly(cp, "a.tar.gz")
        assert os.path.abspath("shop.db") in message and cause in message
        assert [alert.name for alert in list_alerts(cp)] == ["backup_failed"]
        with pytest.raises(PartialCopy, match=cause):
            cp.close()
    if name == "locked":
        result.close()
    assert Path("shop.db").exists() == (name != "missing")
    lose() if name != "directory" else os.rmdir("shop.db")
    restore("a.tar.gz", data_dir="new", key_file="key", confirm_cluster="heroctl")
    with open_shop("new") as cp:
        assert shop.orders == "good" and cp.settings.get("late").value == 1


@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.parametrize("has_recipe", [False, True])
def test_lost_file_is_loaded_at_the_start(shop, is_recreated, has_recipe):
    with open_node(shop.hooks) if has_recipe else open_shop():
        shop.add("a")
    for _ in range(2):
        lose()
        assert not is_recreated or shop.orders == ""
        with open_shop():
            assert shop.orders == "a"
    assert not Path("state/hooks/replaced-shop").exists()


@pytest.mark.parametrize(("choice", "expected"), [("load", "real"), ("keep", "test")])
def test_file_from_an_image_stops_the_start_until_the_operator_chooses(shop, choice, expected):
    with open_shop("laptop"):
        shop.add("test")
    shutil.copy("shop.db", "image.db")
    with open_shop():
        execute("update orders set item = 'real'")
    shutil.copy("image.db", "shop.db")
    with pytest.raises(NodeFault, match=r"shop\.db is not the file") as raised:
        open_shop()
    assert shop.orders == "test"
    follow(raised.value, choice)
    with open_shop() as cp:
        cp.snapshot.save("a.tar.gz")
    assert shop.orders == read_orders("a.tar.gz") == expected


def test_running_member_saves_a_new_file_once_the_operator_keeps_it(shop):
    with open_shop() as cp:
        shop.add("old")
        cp.snapshot.save(io.BytesIO())
        replace_with_other_database(0)
        follow(save_partly(cp), "keep")
        cp.snapshot.save("a.tar.gz")
        assert not list_alerts(cp)
    assert read_orders("a.tar.gz") == "foreign"


def test_damaged_file_starts_and_its_command_loads_the_copy(shop):
    with open_shop():
        shop.add("a", 20_000)
    shop.add("salvage-me")
    overwrite(0, 100)
    with open_shop() as cp:
        follow(save_partly(cp), "load")
        with pytest.raises(PartialCopy):
            cp.close()
    said = heroctl("snapshot", "save", "a.tar.gz", "--key-file", "key", code=10)
    assert "its last save has failed" in said and read_orders("a.tar.gz") == "a"
    with open_shop():
        assert shop.orders == "a"
    (kept,) = Path("state/hooks/replaced-shop").iterdir()
    assert b"salvage-me" in kept.read_bytes()


def test_maintenance_and_a_return_to_a_replaced_file_are_no_loss(shop):
    with open_shop() as cp:
        shop.add("a")
        cp.snapshot.save("a.tar.gz")
        shop.add("b")
        cp.snapshot.restore("a.tar.gz", confirm_cluster="heroctl")
    execute("delete from orders; vacuum into 'compact.db'")
    (kept,) = Path("state/hooks/replaced-shop").iterdir()
    for file, expected in (("compact.db", ""), (kept, "a b")):
        shutil.copy(file, "shop.db")
        with open_shop():
            assert shop.orders == expected


def test_file_that_other_hooks_have_loaded_is_adopted_again(shop):
    with open_node(shop.hooks) as cp:
        shop.add("a")
        cp.snapshot.save("a.tar.gz")
    open_shop().close()
    record = Path("state/hooks/file-shop").read_bytes()
    with open_node(shop.hooks) as cp:
        cp.snapshot.restore("a.tar.gz", confirm_cluster="heroctl")
    Path("state/hooks/file-shop").write_bytes(record)  # Release 0.12.0 does not change it.
    assert read_id() == 0
    with open_shop():
        assert shop.orders == "a" and read_id() != 0


@pytest.mark.parametrize("is_set_later", [False, True])
def test_service_keeps_its_own_application_id(shop, is_set_later):
    shop.add("a")
    if not is_set_later:
        execute("pragma application_id=-42")
    with open_shop() as cp:
        cp.snapshot.save(io.BytesIO())
        assert (read_id() != -42) == is_set_later
        execute("pragma application_id=-42")
    lose()
    assert shop.orders == ""
    with open_shop():
        assert (shop.orders, read_id()) == ("a", -42)


@pytest.mark.parametrize("is_running", [False, True])
def test_file_that_is_recreated_with_the_services_own_id_is_not_saved(shop, is_running):
    def recreate():
        lose()
        assert shop.orders == ""
        execute("pragma application_id=42")

    recreate()
    open_shop().close()
    with open_shop() as cp:  # A service without rows restarts without a question.
        shop.add("a")
        cp.snapshot.save(io.BytesIO())
        if is_running:
            recreate()
            assert "has no rows, but the copy of extension shop has" in save_partly(cp)
            with pytest.raises(PartialCopy):
                cp.close()
    recreate()
    with pytest.raises(NodeFault, match="has no rows") as raised:
        open_shop()
    follow(raised.value, "load")
    with open_shop():
        assert shop.orders == "a"
        execute("delete from orders")  # This is no loss, because it is the same file.
    open_shop().close()


def test_damaged_copy_is_loaded_only_where_it_replaces_no_rows(shop, monkeypatch):
    with open_node(shop.hooks) as cp:
        shop.add("a")
        cp.snapshot.save("good.tar.gz")
        overwrite(4096, 4096)
        cp.snapshot.save("bad.tar.gz")
        cp.snapshot.restore("good.tar.gz", confirm_cluster="heroctl")
    restore("bad.tar.gz", data_dir="state", key_file="key", confirm_cluster="heroctl")
    with open_shop(wait_s=0) as cp:
        assert "move the file away" in wait(lambda: list_alerts(cp))[0].text
        assert shop.orders == "a"
        lose()
        wait(lambda: cp.status().is_ready)
        with pytest.raises(PartialCopy, match="is damaged"):
            cp.close()


def test_write_ahead_log_of_a_missing_file_is_kept(shop):
    with open_shop():
        shop.add("a")
    os.rename("shop.db", "moved.db")
    Path("shop.db-wal").write_bytes(b"newer rows")
    open_shop().close()
    (kept,) = Path("state/hooks/replaced-shop").glob("*-wal")
    assert kept.read_bytes() == b"newer rows" and shop.orders == "a"


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_child_that_is_forked_during_a_save_can_write(shop, monkeypatch):
    copy_pages, is_copying = sqlite_file.copy_pages, threading.Event()
    forks = []

    def copy_until_a_fork_is_due(source, target):
        source.executescript("begin; select * from orders")
        is_copying.set()
        wait(lambda: forks)
        copy_pages(source, target)

    shop.add("a")
    execute("pragma journal_mode=delete")
    monkeypatch.setattr(sqlite_file, "copy_pages", copy_until_a_fork_is_due)
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(sqlite_file.SqliteFile(Path("shop.db").absolute()).read, Path())
        wait(is_copying.is_set)
        child = multiprocessing.get_context("fork").Process(target=shop.add, args=["child"])
        forks.append(child)
        child.start()
        child.join()
    assert reading.result() and shop.orders == "a child"


def test_restore_without_a_copy_does_not_adopt_another_file(shop):
    with open_node(SnapshotHooks("other", serialize=bytes, deserialize=len, on_disk=False)) as cp:
        cp.snapshot.save("none.tar.gz")
    shop.add("a")
    with open_shop() as cp:
        replace_with_other_database(0)
        cp.snapshot.restore("none.tar.gz", confirm_cluster="heroctl")
        follow(save_partly(cp), "keep")


def test_rows_that_are_committed_while_a_load_waits_are_kept(shop, monkeypatch):
    with open_shop() as cp, closing(sqlite3.connect("shop.db", timeout=60)) as db:
        shop.add("a")
        cp.snapshot.save("a.tar.gz")
        db.execute("insert into orders values ('late', null)")
        with monkeypatch.context() as patch:
            patch.setattr(statements, "_BUSY_S", 0.01)
            patch.setattr(lifecycle, "_SERVING_TIMEOUT_S", 0.01)
            with pytest.raises(PartialCopy, match="the rows are restored, but extension shop"):
                cp.snapshot.restore("a.tar.gz", confirm_cluster="heroctl")
            assert "database is locked" in wait(lambda: list_alerts(cp))[0].text
            thread = cp._wiring.hooks.data._threads["shop"]
            thread.wait(thread.submit(is_save=True, hook_timeout_s=None), None)  # A retry ends.
            db.commit()
        wait(lambda: cp.status().is_ready)
        assert shop.orders == "a"
    assert "a late" in [Shop(file).orders for file in [*Path("state/hooks").glob("replaced*/*")]]


def test_file_that_is_created_after_the_first_snapshot_raises_no_alarm(shop, caplog):
    with open_shop(backup="backups") as cp:
        wait(cp.backups.archives)
        assert "does not exist" in save_partly(cp)
        assert not list_alerts(cp) and not list_logged(caplog, logging.ERROR)
        assert not Path("shop.db").exists()
        shop.add("a")
        wait(lambda: cp.extensions["shop"].list("head"))


def test_path_that_never_exists_raises_an_alert_after_one_interval(monkeypatch):
    monkeypatch.setattr(data_thread, "SAVE_EVERY_MIN_S", 0.05)
    with open_shop() as cp:
        assert "shop.db does not exist" in wait(lambda: list_alerts(cp))[0].text
        with pytest.raises(PartialCopy, match="does not exist"):
            cp.close()


def test_periodic_save_is_uploaded_without_another_interval(shop, monkeypatch):
    monkeypatch.setattr(data_thread, "SAVE_EVERY_MIN_S", 0.05)
    shop.add("a")
    with open_shop(backup={"storage": ["backups"], "continuous": {"every_s": 3600}}) as cp:
        wait(cp.backups.archives)  # A later first snapshot would take the place of the save.
        cp.backups.run()
        cp.backups.flush()
        data = cp._wiring.hooks.data
        assert data._threads["shop"]._get_interval_end_s() > time.monotonic() + 3000
        shop.add("b", 50_000)
        data.get_backup_interval_s = float
        data.wake()
        wait(
            lambda: any(f.stat().st_size > 50_000 for f in Path("backups").glob("changes/*.piece"))
        )


def test_periodic_save_skips_an_unchanged_file(shop, monkeypatch):
    answers = []
    may_have_changed = MemberData.may_have_changed

    def note_answer(data):
        answers.append(answer := may_have_changed(data))
        return answer

    monkeypatch.setattr(MemberData, "may_have_changed", note_answer)
    monkeypatch.setattr(data_thread, "SAVE_EVERY_MIN_S", 0.02)
    monkeypatch.setattr(sqlite_file, "_SETTLED_NS", 10**8)
    shop.add("a")
    with closing(sqlite3.connect("shop.db", isolation_level=None)) as db, open_shop() as cp:
        table = cp.extensions["shop"]
        for item in ("first-order", "second-order"):  # Only the write-ahead log changes.
            db.execute("insert into orders values (?, null)", [item])
            wait(lambda item=item: any(item.encode() in row.row for row in table.list("chunk/")))
            answers.clear()
            wait(lambda: False in answers)


def test_save_does_not_void_a_restore_plan(shop):
    with open_shop(socket=True) as cp, Client(cp.address) as client:
        shop.add("a")
        cp.snapshot.save("a.tar.gz")

        def request(**query):
            with Path("a.tar.gz").open("rb") as file:
                query["confirm_cluster"] = "heroctl"
                return client.upload("/v1/snapshot", query, file, os.path.getsize(file.name)).body

        plan = request(dry_run=True)
        shop.add("b")
        cp.snapshot.save(io.BytesIO())
        request(plan=plan["restore_id"])
        assert shop.orders == "a"


def test_relative_path_is_fixed_when_the_hooks_are_made(shop):
    with open_shop() as cp:
        shop.add("a")
        os.chdir("backups")
        cp.snapshot.save("../a.tar.gz")
    os.chdir("..")
    assert read_orders("a.tar.gz") == "a" and not os.listdir("backups")


def test_files_in_two_working_directories_are_not_saved_in_turns(shop):
    with open_shop():
        shop.add("a")
    open_node(SnapshotHooks.sqlite("shop", "cron/shop.db")).close()
    assert Shop("cron/shop.db").orders == "a"
    with pytest.raises(NodeFault, match="is not the file"):
        open_shop()
