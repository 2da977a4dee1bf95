"""Embedded members of different releases, each of which keeps its own orders in a SQLite file."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.harness.polling import DEADLINE_S, wait
from tests.harness.programs.rolling_programs import INBOX, LOADING, SHOP_FILE
from tests.harness.servers.s3_server import S3Server
from tests.harness.shop import Shop
from tests.harness.sites.rolling_site import POLL_S, EmbeddedSite


class HooksSite(EmbeddedSite):
    """Shops that use `SnapshotHooks` while they run the new release, and no extension otherwise.

    The orders do not pass through the cluster, so no shop can rebuild one that it has lost.
    """

    def __init__(self, directory: Path, old: Path, s3: S3Server) -> None:
        super().__init__(directory, old, s3)
        for node in self.nodes.values():
            (node.directory / INBOX).mkdir()

    def add_order(self, item: str) -> None:
        """Send an order to every shop, and wait until each has stored it."""
        files = [node.directory / INBOX / item for node in self.nodes.values()]
        for file in files:
            file.touch()
        wait(lambda: not any(file.exists() for file in files), every_s=POLL_S)

    def read_orders(self) -> dict[str, list[str]]:
        """Return the items in each member's SQLite file."""
        shops = {name: Shop(node.directory / SHOP_FILE) for name, node in self.nodes.items()}
        return {name: shop.orders.split() for name, shop in shops.items()}

    def count_loads(self) -> dict[str, int]:
        """Return how often each member has called `deserialize`, over all its starts."""
        return {name: node.log_file.read_text().count(LOADING) for name, node in self.nodes.items()}

    def read_copy_rows(self, name: str) -> dict[str, bytes]:
        """Return the rows of the saved copy, which only a member with the hooks serves."""
        with self.nodes[name].client(timeout_s=DEADLINE_S) as client:
            return {each.name: each.row for each in client.extensions["shop"].list()}

    def destroy(self, name: str) -> None:
        """Delete a stopped member's data directory and SQLite file, which share a disk."""
        super().destroy(name)
        for file in self.nodes[name].directory.glob(f"{SHOP_FILE}*"):
            file.unlink()

    def _name_program(self) -> list[str]:
        return ["shop"]


class SqliteSite(HooksSite):
    """Shops that use `SnapshotHooks.sqlite` with the new release, and 0.12.0's recipe otherwise."""

    def __init__(self, directory: Path, old: Path, s3: S3Server) -> None:
        super().__init__(directory, old, s3)
        self._order_numbers = itertools.count()

    @contextmanager
    def send_orders(self, orders: list[str]) -> Iterator[None]:
        """Keep sending orders to every shop during the block, and append them to `orders`.

        A stopped shop takes them when it has started again. All are stored after the block.
        """

        def send() -> None:
            while not has_ended.wait(POLL_S):
                orders.append(self._name_order())
                for node in self.nodes.values():
                    (node.directory / INBOX / orders[-1]).touch()

        has_ended = threading.Event()
        with ThreadPoolExecutor() as pool:
            sender = pool.submit(send)
            try:
                yield
            finally:
                has_ended.set()
            sender.result()
        orders.append(self._name_order())
        self.add_order(orders[-1])

    def list_replaced_orders(self, name: str) -> list[list[str]]:
        """Return the items in each file that a member has kept before a load, oldest first."""
        files = (self.nodes[name].data_dir / "hooks" / "replaced-shop").glob("*")
        return [Shop(file).orders.split() for file in sorted(files)]

    def _name_order(self) -> str:
        return f"order-{next(self._order_numbers):06d}"  # A shop takes them in this order.

    def _name_program(self) -> list[str]:
        return ["sqlite-shop"]
