"""The immutable view through which any thread reads the whole state at one revision."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from .rows import KINDS
from .table_view import TableView
from .tables import Table

Row = tuple[str, str, bytes]  # kind, key, row


@dataclass(frozen=True, slots=True)
class View:
    """An immutable, thread-safe view of the whole state at one revision.

    Attributes:
        revision: The revision of the state.
        epoch: The epoch of the state, which increases with each restore.
        time_ms: The time of the newest applied entry, in Unix milliseconds.
        tables: The view of each table, by name.
    """

    revision: int
    epoch: int
    time_ms: int
    tables: dict[str, TableView]

    @property
    def kinds(self) -> tuple[str, ...]:
        """The names of the standard tables in archive order, then of other non-empty tables.

        A Raft snapshot has one section for each of them.
        """
        used = {kind for kind, table in self.tables.items() if table.count}
        return (*KINDS, *sorted(used.difference(KINDS)))

    def get(self, kind: str, key: str) -> bytes | None:
        """Return one encoded row.

        Args:
            kind: The name of the table.
            key: The key of the row.

        Returns:
            The row, or None if it does not exist.
        """
        return self.tables[kind].get(key)

    def items(self, kind: str, prefix: str = "") -> Iterator[tuple[str, bytes]]:
        """Iterate over a table in the order of shard and key.

        Args:
            kind: The name of the table.
            prefix: Include only keys with this prefix.

        Returns:
            An iterator of (key, row) pairs.
        """
        return self.tables[kind].items(prefix)

    def by_name(
        self,
        kind: str,
        prefix: str = "",
        after: str | None = None,
        before: str | None = None,
    ) -> Iterator[tuple[str, bytes]]:
        """Iterate over a table in key order.

        Args:
            kind: The name of the table.
            prefix: Include only keys with this prefix.
            after: Include only keys after this key.
            before: Include only keys before this key, and iterate in descending order.

        Returns:
            An iterator of (key, row) pairs.
        """
        return self.tables[kind].by_name(prefix, after, before)

    @property
    def versions(self) -> dict[str, int]:
        """The version of the extension that wrote each table, where it is known."""
        return collect_extension_versions(self.tables)

    def rows(self) -> Iterator[Row]:
        """Yield (kind, key, row) for every row, table by table.

        Yields:
            The name of the table, the key and the encoded row.
        """
        for kind, table in self.tables.items():
            for key, row in table.items():
                yield kind, key, row

    def release(self, pause: Callable[[], None]) -> None:
        """Free the rows gradually. The view must not be used afterwards.

        Args:
            pause: A function that is called between steps, so that other threads can run.
        """
        for table in self.tables.values():
            table.release(pause)

    def count(self, kind: str, prefix: str = "") -> int:
        """Count the rows of a table.

        Args:
            kind: The name of the table.
            prefix: Count only keys with this prefix.

        Returns:
            The number of rows.
        """
        return self.tables[kind].count_with_prefix(prefix)

    def fingerprint(self, kind: str) -> int:
        """Return the order-independent hash of a table.

        Args:
            kind: The name of the table.

        Returns:
            The sum, modulo 2^256, of the SHA-256 hash of each row's kind, key and content.
        """
        return self.tables[kind].fingerprint


def collect_extension_versions(tables: Mapping[str, Table | TableView]) -> dict[str, int]:
    """Return the version of the extension that wrote each table, where it is known."""
    items = tables.items()
    return {kind: table.version for kind, table in items if table.count and table.version}
