"""Embedded members of different releases, each of which keeps its own orders in a SQLite file."""

from __future__ import annotations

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
