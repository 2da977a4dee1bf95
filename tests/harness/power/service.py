"""A service with `SnapshotHooks`, which a recorded program and the checks of its states share."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final

from heroctl_core import ControlPlane, SnapshotHooks
from heroctl_core.base.files.atomic import write_atomic
from tests.harness.polling import DEADLINE_S
from tests.harness.shop import Shop

CLUSTER: Final = "heroctl"
_PAGE_BYTES: Final = 512


class PlainShop:
    """A file with the orders on each of two pages. Unlike SQLite, a load can stop between them."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def serialize(self) -> bytes:
        return self._path.read_bytes()

    def deserialize(self, data: bytes) -> None:
        with self._path.open("r+b", buffering=0) as file:
            for start in range(0, len(data), _PAGE_BYTES):
                file.write(data[start : start + _PAGE_BYTES])
                os.fsync(file.fileno())

    def add(self, item: str, size_bytes: int = 0) -> None:
        """Store an order atomically. Its size is ignored."""
        orders = f"{self.orders} {item}" if self._path.exists() else item
        write_atomic(self._path, orders.encode().ljust(_PAGE_BYTES) * 2)

    @property
    def orders(self) -> str:
        """The items of all orders, separated by spaces, or a description of a mixture."""
        text = self._path.read_text()
        first = text[:_PAGE_BYTES].strip()
        second = text[_PAGE_BYTES:].strip()
        return first if first == second else f"half of {first!r} and half of {second!r}"


_SHOPS: Final[dict[str, type[Shop | PlainShop]]] = {"sqlite": Shop, "plain": PlainShop}


class Service:
    """A shop and its node in `home`. The directory `outside` never loses power.

    Attributes:
        arguments: The arguments from which another process builds this service.
        load_count: How often the node that was opened last has called `deserialize`.
        replaced: The directory in which the node keeps the data that a load replaces.
    """

    def __init__(self, kind: str, home: Path, outside: Path) -> None:
        self.arguments = (kind, home, outside)
        self.file = home / "shop.db"
        self.shop = _SHOPS[kind](self.file)
        self.data_dir = home / "state"
        self.replaced = self.data_dir / "hooks" / "replaced-shop"
        self.key_file = outside / "cluster.key"
        self.archive = outside / "snapshot.tar.gz"
        self.load_count = 0
        self._results = outside / "serialized"
        self._results.mkdir(exist_ok=True)

    def open(self, *, can_load: bool = True) -> ControlPlane:
        """Open the node. Without `can_load`, `deserialize` fails, and this does not wait for it."""
        self.load_count = 0

        def deserialize(data: bytes) -> None:
            self.load_count += 1
            if not can_load:
                raise OSError("the file is locked")
            self.shop.deserialize(data)

        hooks = SnapshotHooks(
            "shop", serialize=self._serialize, deserialize=deserialize, on_disk=True
        )
        return ControlPlane.open(
            data_dir=self.data_dir,
            key_file=self.key_file,
            extensions=[hooks],
            wait_s=DEADLINE_S if can_load else 0,
        )

    def parse_orders(self, data: bytes) -> str:
        """Return the orders in `data`, which must be one whole result of `serialize`."""
        path = self._locate_result(data)
        assert path.exists(), f"serialize has never returned these {len(data)} bytes"
        return type(self.shop)(path).orders

    def _serialize(self) -> bytes:
        data = self.shop.serialize()
        self._locate_result(data).write_bytes(data)
        return data

    def _locate_result(self, data: bytes) -> Path:
        return self._results / hashlib.sha256(data).hexdigest()
