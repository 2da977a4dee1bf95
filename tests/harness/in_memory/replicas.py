"""In-memory nodes that run different releases of one typed extension."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from heroctl_core import TypedExtension, TypedTable
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.catalogue import Catalogue
from tests.harness.in_memory.replicator import InMemoryReplicator

Change = Callable[[Mapping[str, Any]], Any]


class Replicas:
    """Nodes that share one replicated state, and each register their own definition."""

    def __init__(self) -> None:
        self.replicator = InMemoryReplicator()
        self.nodes: list[Any] = []

    def bind(self, extension: TypedExtension[Any, Any]) -> TypedTable[Any, Any]:
        self.replicator.machine.register([extension])
        self.nodes.append(Catalogue(self.replicator, Keyring.create, extensions=[extension]))
        table: TypedTable[Any, Any] = extension.bind(self.nodes[-1])
        return table

    def store(self, **rows: Any) -> None:
        """Write plain data as a newer release does."""
        self.change(Any, lambda _: rows)

    def change(self, row_type: Any, change: Change, **options: Any) -> Any:
        """Make one call on a node with this type of rows, and return its result."""
        extension = TypedExtension("t", lambda rows, *_: change(rows), row_type=row_type, **options)
        return self.bind(extension).call(None).result

    def read(self, row_type: Any = Any) -> dict[str, Any]:
        return self.bind(TypedExtension("t", lambda *_: {}, row_type=row_type)).to_dict()

    def close(self) -> None:
        for node in self.nodes:
            node.calls.close()
            node.watches.close(None)
