"""The headers of two rival restored generations, and a host for their nodes."""

from __future__ import annotations

from dataclasses import replace

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import Configuration, MemberSpec

FIRST = Generation(1, "first")
HEADER = Header(
    "c" * 32,
    "prod",
    (FIRST, Generation(2, "mine")),
    Configuration({"1" * 32: MemberSpec("n1", "n1:1", voter=True)}),
    "restore",
    "2026-01-01T00:00:00Z",
)
TWIN = replace(HEADER, lineage=(FIRST, Generation(2, "twin")), known_index=1_000)


class LeaderHost:
    """The host of a leading node, whose lifecycle methods do nothing."""

    def __init__(self, node: RaftNode) -> None:
        self.node: RaftNode | None = node

    def close_generation(self) -> None: ...
    def reopen(self) -> None: ...
    def disconnect_all(self) -> None: ...
    def disconnect_member(self, member_id: str) -> None: ...
