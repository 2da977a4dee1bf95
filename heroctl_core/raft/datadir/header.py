"""The content of header.json, which describes a generation and its origin.

The file is written once, before CURRENT names the generation, and never changes. A joining node
adopts the header of the cluster that it joins. This module is pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import Any, Final

from ...base.clock import parse_rfc3339
from ...base.deferred import dataclass
from ..interface import Generation, Lineage
from ..members import membership
from ..members.membership import EMPTY, Configuration
from ..network.handshake import Hello, is_restore_id

FORMAT: Final = 1
ORIGINS: Final = ("bootstrap", "restore", "join")
# A restored generation starts at this index, which differs from the anchor (1, 0) of an empty log.
RESTORED_INDEX: Final = 2


@dataclass(frozen=True, slots=True)
class Header:
    """The description of one generation: a cluster from its bootstrap or restore onward.

    Attributes:
        members: The Raft membership with which the log starts.
        parent: The voters of the parent generation (the cluster before the restore).
        known_index: The last log index of the parent generation that the restored node had.
    """

    cluster_id: str
    cluster_name: str
    lineage: Lineage
    members: Configuration
    origin: str
    created_at: str  # RFC 3339, UTC
    parent: Configuration = field(default=EMPTY)
    known_term: int = 0
    known_index: int = 0

    @property
    def generation(self) -> int:
        return self.lineage[-1].number

    @property
    def restore_id(self) -> str:
        return self.lineage[-1].restore_id

    @property
    def created_ms(self) -> int:
        """The creation time of the generation, which is the same on every node."""
        return parse_rfc3339(self.created_at)

    @property
    def directory_name(self) -> str:
        return f"{self.generation}-{self.restore_id}"

    @property
    def parent_voters(self) -> frozenset[str]:
        return self.parent.voters

    @property
    def parent_addresses(self) -> set[str]:
        """The addresses of the other voters of the cluster from before the restore."""
        return {s.address for m, s in self.parent.members.items() if m not in self.members.members}

    def to_value(self) -> dict[str, Any]:
        """Return the JSON object that is stored in header.json."""
        return {
            "format": FORMAT,
            "cluster_id": self.cluster_id,
            "cluster_name": self.cluster_name,
            "lineage": [[g.number, g.restore_id] for g in self.lineage],
            "members": self.members.to_value(),
            "origin": self.origin,
            "created_at": self.created_at,
            "parent": {
                "voters": self.parent.to_value(),
                "last_term": self.known_term,
                "last_index": self.known_index,
            },
        }


def parse_header(value: Mapping[str, Any]) -> Header:
    """Parse a generation header from a JSON object.

    Raises:
        ValueError: The header is invalid or has an unsupported format.
    """
    try:
        if value["format"] != FORMAT:
            raise ValueError(
                f"the header has format {value['format']}, but this release reads format {FORMAT}"
            )
        parent = value["parent"]
        header = Header(
            cluster_id=str(value["cluster_id"]),
            cluster_name=str(value["cluster_name"]),
            lineage=tuple(Generation(int(n), str(r)) for n, r in value["lineage"]),
            members=membership.from_value(value["members"]),
            origin=str(value["origin"]),
            created_at=str(value["created_at"]),
            parent=membership.from_value(parent["voters"]),
            known_term=int(parent["last_term"]),
            known_index=int(parent["last_index"]),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"invalid header: {error!r}") from error
    if not header.lineage or header.origin not in ORIGINS:
        raise ValueError("invalid header: the lineage is empty or the origin is unknown")
    if not all(is_restore_id(generation.restore_id) for generation in header.lineage):
        raise ValueError("invalid header: malformed restore id")
    return header


def validate_hello_header(hello: Hello) -> None:
    """Raise ValueError if a peer's handshake message contradicts the header it carries.

    The cluster id and the lineage (restore history) must match, because a joining node stores this
    header as its own header.json.
    """
    if not hello.cluster_id:
        return
    header = parse_header(hello.header)
    lineage = tuple((g.number, g.restore_id) for g in header.lineage)
    if (header.cluster_id, lineage) != (hello.cluster_id, hello.lineage):
        raise ValueError("malformed hello: its header belongs to another cluster or lineage")
