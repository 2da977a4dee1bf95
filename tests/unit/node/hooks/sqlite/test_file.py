"""Copying and replacing a SQLite file beside an open connection."""

from __future__ import annotations

import os
import sqlite3
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from types import ModuleType

import pytest

from heroctl_core import SnapshotHooks
from heroctl_core.node.hooks.data_adapter import HookFailed
from heroctl_core.node.hooks.sqlite import file as sqlite_file
from heroctl_core.node.hooks.sqlite.file import SqliteFile, get_id

FILL = "insert into t (a) select 'tea' || hex(zeroblob(100)) || value from json_each('[1,2,3]');"
OWN_SCHEMAS = ["t (a check (f(a)))", "t (a collate c unique)", "t (a, b text as (f(a)) not null)"]


@pytest.fixture(autouse=True)
def spool(tmp_path):
    (tmp_path / "spool").mkdir()
    yield tmp_path / "spool"
    assert not any((tmp_path / "spool").iterdir())


def connect(path, script=""):
    db = sqlite3.connect(path, isolation_level=None)
    db.create_collation("c", lambda a, b: (a > b) - (a < b))
    db.create_function("f", 1, len, deterministic=True)
    db.executescript(f"pragma synchronous=off; {script}")
    return closing(db)


def list_rows(db):
    return db.execute("select rowid, a from t order by rowid").fetchall()


@pytest.fixture
def overwrite():
    """Damage a file, and keep it open, because closing it would drop SQLite's locks."""
    with ExitStack() as files:

        def write(path, offset, size_bytes):
            os.pwrite(files.enter_context(path.open("r+b")).fileno(), b"x" * size_bytes, offset)

        yield write


@pytest.mark.parametrize("mode", ["wal", "delete"])
@pytest.mark.parametrize(
    "pragmas", ["", "pragma page_size=512;", "pragma page_size=65536;", "pragma auto_vacuum=1;"]
)
def test_open_connection_sees_the_loaded_rows_with_their_rowids(tmp_path, spool, mode, pragmas):
    source, target = SqliteFile(tmp_path / "a ?#%.db"), SqliteFile(tmp_path / "é\udcff.db")
    schema = f"pragma journal_mode={mode}; create table t (a);"
    with (
        connect(source.path, f"{pragmas} {schema} {FILL} delete from t where rowid = 1") as old,
        connect(target.path, schema) as new,
    ):
        target.write(bytes(source.read(spool)), 7, spool)
        assert list_rows(new) == list_rows(old) != []
        assert new.execute("pragma journal_mode").fetchone() == (mode,)
        assert target.read_id() == get_id(target.read(spool)) == 7


@pytest.mark.parametrize("schema", OWN_SCHEMAS)
def test_schema_with_the_services_functions_is_saved_unless_a_page_is_damaged(
    tmp_path, spool, overwrite, schema
):
    file = SqliteFile(tmp_path / "db")
    with connect(file.path, f"create table {schema}; {FILL}") as db:
        rows, data = list_rows(db), bytes(file.read(spool))
        overwrite(file.path, 4096, 4096)
        with pytest.raises(HookFailed, match="db is damaged"):
            file.read(spool)
        file.write(data, 1, spool)
        assert list_rows(db) == rows


@pytest.mark.parametrize("mode", ["wal", "delete"])
@pytest.mark.parametrize("damage", [(0, 100), (100, 3996), (0, 8192), None], ids=str)
def test_load_repairs_a_damaged_file_in_place(tmp_path, spool, overwrite, mode, damage):
    file = SqliteFile(tmp_path / "db")
    with connect(file.path, f"pragma journal_mode={mode}; create table t (a); {FILL}") as db:
        rows, data = list_rows(db), bytes(file.read(spool))
        db.executescript("pragma wal_checkpoint(truncate); insert into t values ('salvage-me')")
        overwrite(file.path, *damage) if damage else os.truncate(file.path, 4096)
        present = file.read_unchecked(spool)
        is_destroyed = mode == "delete" and damage in ((0, 8192), None)
        assert is_destroyed or b"salvage-me" in present.data + present.wal
        file.write(data, 1, spool)
        assert list_rows(db) == rows
        assert db.execute("pragma integrity_check").fetchone() == ("ok",)


def test_only_a_file_above_the_limit_is_compacted(tmp_path, spool, monkeypatch):
    file = SqliteFile(tmp_path / "db")
    script = f"create table t (a); insert into t values (zeroblob(99999)); {FILL}"
    with connect(file.path, f"{script} delete from t where rowid = 1") as db:
        assert len(file.read(spool)) == file.path.stat().st_size
        monkeypatch.setattr(sqlite_file, "DATA_BYTES", 8192)
        (tmp_path / "copy").write_bytes(data := file.read(spool))
        with connect(tmp_path / "copy") as copy:
            assert len(data) == 8192 and list_rows(copy) == list_rows(db)
        db.execute("create index i on t (f(a))")
        with pytest.raises(HookFailed, match="only the service can VACUUM it"):
            file.read(spool)


def test_copy_that_is_not_a_database_changes_nothing(tmp_path, spool):
    file = SqliteFile(tmp_path / "db")
    with connect(file.path, f"create table t (a); {FILL}") as db:
        with pytest.raises(HookFailed, match="the saved copy is not a database"):
            file.write(b'{"json": true}' * 100, 1, spool)
        assert len(list_rows(db)) == 3


def test_file_without_a_schema_keeps_its_choice_of_page_size(tmp_path, spool):
    file = SqliteFile(tmp_path / "db")
    with connect(file.path) as db:
        assert file.read(spool) and not file.write_id(1) and file.is_known_empty()
        db.executescript('pragma page_size=512; create table "a""b" (a)')
        assert file.write_id(1) and file.is_known_empty()
        assert db.execute("pragma page_size").fetchone() == (512,)


def test_empty_full_text_index_has_no_rows(tmp_path):
    file = SqliteFile(tmp_path / "db")
    with connect(file.path, "create virtual table t using fts5(a)") as db:
        assert file.is_known_empty()
        db.executescript(FILL)
        assert not file.is_known_empty()


def test_load_creates_a_private_file_behind_a_link(tmp_path, spool):
    with connect(tmp_path / "db", f"create table t (a); {FILL}"):
        data = (tmp_path / "db").read_bytes()
    (tmp_path / "link").symlink_to("new/db")
    SqliteFile(tmp_path / "link").write(data, 1, spool)
    with connect(tmp_path / "new/db") as db:
        assert len(list_rows(db)) == 3 and (tmp_path / "new/db").stat().st_mode & 0o077 == 0


def test_unreadable_file_is_not_taken_for_empty(tmp_path):
    (tmp_path / "db").write_bytes(b"not a database" * 100)
    assert not SqliteFile(tmp_path / "db").is_known_empty()


@pytest.mark.parametrize(
    "path", [None, b"db", "", ":memory:", "file:db?mode=ro", "postgres://u:secret@db/x", "a\0"]
)
def test_path_must_name_a_file(path):
    with pytest.raises(ValueError, match="extension shop: path") as raised:
        SnapshotHooks.sqlite("shop", path)
    assert "secret" not in str(raised.value)


def test_path_may_start_with_the_home_directory():
    assert SnapshotHooks.sqlite("shop", "~/db")._file.path == Path.home() / "db"


def test_full_text_index_may_lag_behind_its_table(tmp_path, spool):
    file = SqliteFile(tmp_path / "db")
    script = f"create table t (a); create virtual table i using fts4(a, content='t'); {FILL}"
    with connect(file.path, script):
        assert b"tea" in bytes(file.read(spool))


def test_file_is_not_opened_beside_another_sqlite_library(tmp_path, spool, monkeypatch):
    file = SqliteFile(tmp_path / "db")
    file.path.touch()
    monkeypatch.setitem(sys.modules, "pysqlite3", sqlite3)  # Some programs swap the modules.
    assert file.read(spool)
    monkeypatch.setitem(sys.modules, "apsw", ModuleType("apsw"))
    with pytest.raises(HookFailed, match="a process that uses apsw"):
        file.read(spool)
