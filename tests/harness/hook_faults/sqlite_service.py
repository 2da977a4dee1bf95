"""A member's SQLite file, whose built-in saves and loads are slow, fail or are held."""

from __future__ import annotations

import random
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from typing import Any, Final, cast

from heroctl_core import SnapshotHooks
from heroctl_core.node.hooks.data_adapter import HookFailed
from heroctl_core.state.saved_copy import CHUNK_BYTES
from tests.harness.polling import DEADLINE_S

from .history import (
    NO_DATA,
    SQLITE,
    EventKind,
    HookHistory,
    compute_database_digest,
    compute_rows_digest,
)
from .service import FaultInjector, Trap, TrapPoint

_FILE_NAME: Final = "service.db"
_ROWS: Final = (3, 5)


class SqliteService:
    """The data of the extension `SQLITE`. Its one connection stays open during saves and loads.

    Attributes:
        hooks: The extension to pass to `open`.
        lock: Held while the data is read or replaced by the service, or replaced by a load.
        is_lost: Whether this process has lost the file, and has not loaded a copy since.
    """

    def __init__(self, directory: Path, history: HookHistory, trap: Trap, seed: str) -> None:
        self.lock = threading.RLock()
        self.is_lost = False
        self._path = directory / _FILE_NAME
        self.hooks = SnapshotHooks.sqlite(SQLITE, self._path, same_on_every_member=True)
        self._faults = FaultInjector(SQLITE, directory.name, history, trap, seed)
        self._rng = random.Random(f"{seed} {SQLITE} data")
        self._load_rng = random.Random(f"{seed} {SQLITE} loads")
        self._db: sqlite3.Connection | None = None
        self._digest: tuple[int, str] | None = (
            None  # The connection's data version, and its digest.
        )
        file = cast("Any", self.hooks)._file
        self._read_file, self._write_file = file.read, file.write
        file.read, file.write = self._save, self._load

    @property
    def digest(self) -> str:
        """The digest of the rows that the service sees."""
        with self.lock:
            if self._db is None and not self._path.exists():
                return NO_DATA
            db = self._connect()
            (version,) = db.execute("pragma data_version").fetchall()[0]
            if self._digest is None or self._digest[0] != version:
                self._digest = version, compute_rows_digest(db)
            return self._digest[1]

    def write(self, epoch: int) -> None:
        """Change the number of rows and at least two chunks, in one transaction."""
        rng = self._rng
        count = rng.randint(*_ROWS)
        with self.lock:
            with self._connect() as db:
                db.execute("delete from parts where id >= ?", (count,))
                for index in range(count):
                    verb = "insert or ignore" if index > 1 and rng.random() < 0.6 else "replace"
                    row = index, rng.randbytes(CHUNK_BYTES)
                    db.execute(f"{verb} into parts values (?, ?)", row)
            self._digest = None  # A connection's own writes do not change its data version.
            self._faults.record(EventKind.WROTE, self.digest, epoch)

    def lose_file(self, *, is_recreated: bool) -> None:
        """Delete the file, and perhaps create an empty one, as a service's next connection does."""
        with self.lock:
            self.is_lost = True
            if self._db is not None:
                self._db.close()
            self._db = self._digest = None
            delete_database(self._path.parent)
            if is_recreated:
                create_database(self._path.parent, "delete")

    def _connect(self) -> sqlite3.Connection:
        if self._db is None:
            uri = f"{self._path.as_uri()}?mode=rw"
            self._db = sqlite3.connect(uri, uri=True, timeout=DEADLINE_S, check_same_thread=False)
        return self._db

    def _save(self, *arguments: object) -> memoryview:
        with self.lock:  # SQLite does not allow a file to be deleted while it is in use.
            data: memoryview = self._read_file(*arguments)
        self._visit(TrapPoint.SERIALIZE)
        self._faults.record(EventKind.SERIALIZED, compute_database_digest(data))
        return data

    def _load(self, data: bytes, *arguments: object) -> None:
        self._faults.record(EventKind.RECEIVED, compute_database_digest(data))
        # A load is atomic, so it is interrupted before its transaction, or before it is recorded.
        is_interrupted_before = self._load_rng.random() < 0.5
        if is_interrupted_before:
            self._visit(TrapPoint.DESERIALIZE)
        with self.lock:
            self._write_file(data, *arguments)
            self.is_lost = False
        if not is_interrupted_before:
            self._visit(TrapPoint.DESERIALIZE)

    def _visit(self, point: TrapPoint) -> None:
        try:
            self._faults.visit(point)
        except OSError as error:
            raise HookFailed(str(error)) from None


def create_database(directory: Path, journal_mode: str) -> None:
    """Create a member's file, without any rows."""
    with closing(sqlite3.connect(directory / _FILE_NAME)) as db:
        db.execute(f"pragma journal_mode={journal_mode}")
        db.execute("create table parts (id integer primary key, content)")


def delete_database(directory: Path) -> None:
    """Delete a member's file with its journals."""
    for file in directory.glob(f"{_FILE_NAME}*"):
        file.unlink()
