"""A service with `SnapshotHooks.sqlite`, and the program that the scenarios record.

The program takes an action, adds the order "later" and closes. It prints each step that has
succeeded.
"""

from __future__ import annotations

import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Final

from heroctl_core import ControlPlane, SnapshotHooks
from tests.harness.polling import DEADLINE_S
from tests.harness.shop import Shop

from .service import CLUSTER

# Each sector of a write multiplies the states. A page of two sectors can still be torn.
_PAGE_BYTES: Final = 1024
_ORDER_BYTES: Final = 1100  # An order then adds a page, and so also changes the header.


class SqliteService:
    """A file of orders and its node in `home`. The directory `outside` never loses power.

    Attributes:
        arguments: The arguments from which another process builds this service.
        replaced: The directory in which the node keeps the data that a load replaces.
    """

    def __init__(self, journal_mode: str, home: Path, outside: Path) -> None:
        self.arguments = (journal_mode, home, outside)
        # A sync of the node's directory must not make the file's name durable by accident.
        self.file = home / "service" / "shop.db"
        self.data_dir = home / "state"
        self.replaced = self.data_dir / "hooks" / "replaced-shop"
        self.key_file = outside / "cluster.key"
        self.archive = outside / "snapshot.tar.gz"
        self._journal_mode = journal_mode
        self._scratch = outside / "parsed.db"

    def open(self, *, uses_recipe: bool = False) -> ControlPlane:
        """Open the node, with the built-in hooks or with the functions of 0.12.0's manual."""
        hooks = Shop(self.file).hooks if uses_recipe else SnapshotHooks.sqlite("shop", self.file)
        return ControlPlane.open(
            data_dir=self.data_dir, key_file=self.key_file, extensions=[hooks], wait_s=DEADLINE_S
        )

    def connect(self) -> sqlite3.Connection:
        """Open the file, and create it and its table if necessary. Each commit is durable."""
        db = sqlite3.connect(self.file, isolation_level=None, timeout=DEADLINE_S)
        db.executescript(
            f"pragma synchronous=extra; pragma page_size={_PAGE_BYTES};"
            f"pragma journal_mode={self._journal_mode};"
            "create table if not exists orders (item, scan)"
        )
        return db

    def add(self, item: str, size_bytes: int = 0) -> None:
        """Store an order with that many random bytes."""
        with closing(self.connect()) as db:
            _insert(db, item, size_bytes)

    def delete_file(self) -> None:
        """Delete the file with its journals."""
        for path in self.file.parent.iterdir():
            path.unlink()

    @property
    def orders(self) -> str:
        """The items of all orders, separated by spaces. The file must be intact."""
        return _read_orders(self.file) if self.file.exists() else ""

    def parse_orders(self, data: bytes) -> str:
        """Return the orders in `data`, which must be an intact database."""
        self._scratch.write_bytes(data)
        return _read_orders(self._scratch)


def _insert(db: sqlite3.Connection, item: str, size_bytes: int) -> None:
    db.execute("insert into orders values (?, ?)", (item, os.urandom(size_bytes)))


def _read_orders(path: Path) -> str:
    try:
        with closing(sqlite3.connect(path, timeout=DEADLINE_S)) as db:
            problems = db.execute("pragma integrity_check").fetchall()
            assert problems == [("ok",)], f"{path.name} is damaged: {problems}"
            if not db.execute("select * from sqlite_master").fetchall():
                return ""
            return " ".join(item for (item,) in db.execute("select item from orders"))
    except sqlite3.DatabaseError as error:
        raise AssertionError(f"{path.name} is damaged: {error}") from error


def _run(action: str, service: SqliteService) -> None:
    # While the connection is open, the commits of a file in WAL mode are only in its WAL.
    with service.open() as plane:
        print("opened", flush=True)
        db = service.connect()
        if action == "create":
            _insert(db, "first", 0)
            print("created", flush=True)
        if action in ("create", "save"):
            plane.snapshot.save(service.archive)
            print("saved", flush=True)
        elif action == "restore":
            plane.snapshot.restore(service.archive, confirm_cluster=CLUSTER)
            print("restored", flush=True)
        _insert(db, "later", _ORDER_BYTES)
        print("added", flush=True)
    print("closed", flush=True)
    db.close()


if __name__ == "__main__":
    action, journal_mode, home, outside = sys.argv[1:]
    _run(action, SqliteService(journal_mode, Path(home), Path(outside)))
