"""Simulated operators who remove members and transfer leadership through any node.

Every admin request must finish, and a removed member must never rejoin.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Final

from heroctl_core.errors import HeroctlError
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.interface import AdminOperation
from heroctl_core.raft.log.entries import MEMBERSHIP
from heroctl_core.raft.members.membership import decode

from .invariants import Committed, Violation

REQUEST_DEADLINE_S: Final = (
    16.0  # The engine's deadline on a slow clock, plus the longest disk stall.
)


@dataclass(slots=True)
class _PendingAdminRequest:
    operation: str
    at_s: float
    future: Future[Any]


@dataclass(slots=True)
class Operators:
    """All admin requests of one simulation. `stats` counts their outcomes."""

    rng: random.Random
    stats: Counter[str]
    open: list[_PendingAdminRequest] = field(default_factory=list)

    def remove(self, node: RaftNode, now_s: float) -> None:
        """Ask `node` to remove a random member, identified by name or by id."""
        member_id, spec = self.rng.choice(sorted(node.configuration.members.items()))
        self._submit_request(
            node, AdminOperation.REMOVE, self.rng.choice((member_id, spec.name)), now_s
        )

    def transfer_leadership(self, node: RaftNode, now_s: float) -> None:
        """Ask `node` to transfer leadership to a random member, or to any other member."""
        member = self.rng.choice(["", *sorted(node.configuration.members)])
        self._submit_request(node, AdminOperation.TRANSFER, member, now_s)

    def _submit_request(
        self, node: RaftNode, operation: AdminOperation, member: str, now_s: float
    ) -> None:
        request = _PendingAdminRequest(
            operation.value, now_s, node.admin_requests.submit(operation, member)
        )
        self.open.append(request)

    def step(self, now_s: float) -> None:
        """Count the finished requests, and check that none has exceeded its deadline."""
        for request in [request for request in self.open if request.future.done()]:
            self.open.remove(request)
            error = request.future.exception()
            if error is not None and not isinstance(error, HeroctlError):
                raise Violation(f"{request.operation} ended with {error!r}")
            self.stats[f"{request.operation}: {error.reason if error else 'done'}"] += 1
        for request in self.open:
            if now_s - request.at_s > REQUEST_DEADLINE_S:
                raise Violation(f"the admin request {request.operation} never ended")

    def check_end(self, entries: Iterable[tuple[int, Committed]]) -> None:
        """Check that no removed member ever became a member again."""
        removed: set[str] = set()
        for index, entry in entries:
            if entry.data[0] == MEMBERSHIP:
                now = decode(entry.data[1:])
                removed |= now.removed.keys()
                if rejoined := removed & now.members.keys():
                    raise Violation(
                        f"removed {min(rejoined)[:4]} is a member again at index {index}"
                    )
