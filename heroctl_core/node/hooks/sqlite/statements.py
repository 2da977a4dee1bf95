"""Run SQLite's statements and copies beside the service's own connections.

The waits for a lock are in Python, because SQLite's own would block gevent, and seldom retry.
"""

from __future__ import annotations

import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from ....base import portable
from ....base.interpreter import is_process_shared

_BUSY_S: Final = 4.0  # A save may wait twice, and a closing node gives it ten seconds.
ATTEMPT_S: Final = 0.003  # One attempt waits this long for a lock, and so does the pause after it.
# Each has its own SQLite, which shares the process's locks with Python's without knowing of them.
_OTHER_LIBRARIES: Final = ("apsw", "pysqlite3", "sqlcipher3", "pysqlcipher3")

# A child that is forked during a transaction would believe forever that it holds SQLite's lock.
fork_lock: Final = threading.RLock()
portable.around_fork(fork_lock.acquire, fork_lock.release)


def find_other_library() -> str | None:
    """Return a loaded module that has its own SQLite. The node of `connect` only imports it."""
    for name in _OTHER_LIBRARIES if is_process_shared() else ():
        module = sys.modules.get(name)
        if module and getattr(module, "connect", None) is not sqlite3.connect:
            return name
    return None


@contextmanager
def create_scratch_path(spool: Path) -> Iterator[Path]:
    """Provide a path in a private directory, and delay any fork until that is removed."""
    with fork_lock, TemporaryDirectory(prefix="sqlite-", dir=spool) as directory:
        yield Path(directory, "copy")


def connect_scratch(path: Path) -> sqlite3.Connection:
    """Open a private file, which needs no shared memory, journal or sync."""
    db = sqlite3.connect(path, isolation_level=None)
    db.execute("pragma locking_mode=exclusive")
    with suppress(sqlite3.DatabaseError):  # Its next statement reports a damaged file.
        db.execute("pragma synchronous=off")
    return db


def require_durable_commits(db: sqlite3.Connection) -> None:
    """Also sync the removal of a rollback journal, which would otherwise undo the last commit."""
    try:
        execute(db, "pragma synchronous=extra")
    except sqlite3.DatabaseError as error:  # This reads the schema, which a load may be repairing.
        if not is_damage(error):
            raise


def copy_pages(source: sqlite3.Connection, target: sqlite3.Connection) -> None:
    """Copy all pages in one transaction."""
    until_s = time.monotonic() + _BUSY_S

    def wait_if_locked(status: int, *_: int) -> None:
        if status & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            _wait_for_lock(until_s)

    source.backup(target, progress=wait_if_locked, sleep=0)


def vacuum_into(source: sqlite3.Connection, path: Path) -> None:
    """Write a compacted copy. Unlike a plain VACUUM, this keeps the rowids."""
    execute(source, "vacuum into ?", str(path))


def execute(db: sqlite3.Connection, sql: str, *parameters: str) -> list[Any]:
    """Run one statement, and repeat it while the database is locked."""
    until_s = time.monotonic() + _BUSY_S
    while True:
        try:
            return db.execute(sql, parameters).fetchall()
        except sqlite3.OperationalError as error:
            if get_code(error) != sqlite3.SQLITE_BUSY:
                raise
        _wait_for_lock(until_s)


def _wait_for_lock(until_s: float) -> None:
    if time.monotonic() >= until_s:
        raise TimeoutError("database is locked")
    time.sleep(ATTEMPT_S)


def query(db: sqlite3.Connection, sql: str) -> Any:
    """Return the first value of a statement's result."""
    return execute(db, sql)[0][0]


def get_page_bytes(db: sqlite3.Connection) -> int:
    return int(query(db, "pragma page_size"))


def get_code(error: sqlite3.Error) -> int:
    """Return the primary result code. An error of Python's own has none."""
    return int(getattr(error, "sqlite_errorcode", 0)) & 0xFF


def is_damage(error: sqlite3.Error) -> bool:
    """Check whether an error says that a file is damaged or not a database."""
    return get_code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
