"""A SQLite service with the functions of 0.12.0's manual, which a test can delay or break."""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Callable
from contextlib import closing
from functools import cached_property
from pathlib import Path

import heroctl_core
from heroctl_core import Alert, ControlPlane


class Shop:
    """A SQLite file of orders.

    Attributes:
        calls: The names of the functions that were called, in order.
        before: A function to call at the start of `serialize` or `deserialize`, by name.
    """

    def __init__(self, path: Path | str) -> None:
        self._path = Path(path).absolute()
        self.calls: list[str] = []
        self.before: dict[str, Callable[[], object]] = {}

    @cached_property
    def hooks(self) -> heroctl_core.SnapshotHooks:
        """The extension to pass to `open`."""
        flags = {"on_disk": True}
        if hasattr(heroctl_core.SnapshotHooks, "sqlite"):  # Release 0.12.0 has neither.
            flags["same_on_every_member"] = True
        return heroctl_core.SnapshotHooks(
            "shop", serialize=self.serialize, deserialize=self.deserialize, **flags
        )

    def _connect(self) -> sqlite3.Connection:
        db = sqlite3.connect(self._path, isolation_level=None, timeout=60)
        db.executescript("pragma journal_mode=wal; create table if not exists orders (item, scan)")
        return db

    def _note(self, name: str) -> None:
        self.calls.append(name)
        self.before.get(name, lambda: None)()

    def serialize(self) -> bytes:
        self._note("serialize")
        with closing(self._connect()) as db:
            return db.serialize()

    def deserialize(self, data: bytes) -> None:
        self._note("deserialize")
        with tempfile.TemporaryDirectory() as directory:
            copy = Path(directory, "copy.db")
            copy.write_bytes(data)
            with closing(sqlite3.connect(copy)) as source, closing(self._connect()) as db:
                source.backup(db)

    def add(self, item: str, size_bytes: int = 0) -> None:
        """Store an order with that many random bytes."""
        with closing(self._connect()) as db:
            db.execute("insert into orders values (?, ?)", (item, os.urandom(size_bytes)))

    @property
    def orders(self) -> str:
        """The items of all orders, separated by spaces."""
        with closing(self._connect()) as db:
            return " ".join(item for (item,) in db.execute("select item from orders"))


def fail() -> None:
    """Raise an error, as a function of the service might."""
    raise OSError("database is locked")


def list_alerts(node: ControlPlane) -> list[Alert]:
    """Return the alerts of this moment, except the one that every new key raises."""
    node.alerts._evaluate()
    return [alert for alert in node.alerts.list() if alert.name != "key_not_copied"]
