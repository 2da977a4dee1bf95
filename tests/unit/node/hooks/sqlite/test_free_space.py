"""Erasing the remains of deleted rows, checked against SQLite itself."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from heroctl_core.node.hooks.sqlite.free_space import erase_free_space

SCHEMA = """
    create table plain (id integer primary key, text);
    create index by_text on plain (text);
    create table clustered (id, text, primary key (text, id)) without rowid;
"""


def build_database(path, seed):
    """Insert and delete rows of any size in turns, and return the file and its root pages."""
    rng = random.Random(seed)
    page_bytes = rng.choice([512, 1024, 4096, 65536])
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.executescript(
            f"pragma page_size={page_bytes}; pragma auto_vacuum={rng.randrange(3)}; "
            f"pragma secure_delete=off; pragma synchronous=off; {SCHEMA}; begin"
        )
        for turn in range(6):
            for table in ("plain", "clustered"):
                for number in range(40):
                    word = rng.choice(["SECRET", "public"])
                    size = rng.randrange(rng.choice([5, 40, page_bytes // 2]))
                    row_id = (turn * 40 + number) * rng.choice([1, -(2**50) - 1])
                    db.execute(f"replace into {table} values (?, ?)", (row_id, word * (size + 1)))
                db.execute(f"delete from {table} where text like 'SECRET%'")
        db.execute("commit")
        roots = [page for (page,) in db.execute("select rootpage from sqlite_master")]
    return bytearray(path.read_bytes()), roots


def dump(path):
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        return list(db.iterdump())


@pytest.mark.parametrize("seed", range(24))
def test_deleted_text_is_gone_and_every_row_stays(tmp_path, seed):
    data, roots = build_database(tmp_path / "db", seed)
    assert b"SECRET" in data
    erase_free_space(memoryview(data), roots)
    (tmp_path / "erased").write_bytes(data)
    assert b"SECRET" not in data and dump(tmp_path / "erased") == dump(tmp_path / "db")


def test_damage_ends_with_a_value_error_at_worst(tmp_path):
    original, roots = build_database(tmp_path / "db", 2)
    rng = random.Random(0)
    accepted = 0
    for _ in range(300):
        data = original.copy()
        page = rng.randrange(1, len(data) // 512) * 512
        data[page : page + 12] = rng.randbytes(12)
        with suppress(ValueError):
            erase_free_space(memoryview(data), roots)
            accepted += 1
        assert len(data) == len(original)
    assert accepted < 300
