"""A node that lacks its state must refuse stale reads instead of answering with an earlier one."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from heroctl_core.errors import NoLeader

from .catalogue import CatalogueMember
from .invariants import Violation


@dataclass(slots=True)
class StaleReadChecks:
    """The oldest revision that each process may serve."""

    stats: Counter[str]
    _revisions: dict[int, int] = field(default_factory=dict)  # By applied index.
    _oldest_revisions: dict[str, int] = field(default_factory=dict)  # By machine.

    def record_start(self, member: CatalogueMember) -> None:
        """Record what a starting process must have, which is its own committed log.

        Once the cluster has a row, that is never revision 0, even on an empty disk.
        """
        commit_index = 0 if member.node is None else member.node.log.commit_index
        committed = (at for index, at in self._revisions.items() if index <= commit_index)
        at_least = min(1, max(self._revisions.values(), default=0))
        self._oldest_revisions[member.name] = max([at_least, *committed])

    def check(self, member: CatalogueMember) -> None:
        """Check that a stale read through a member would not return too old a revision."""
        if (node := member.node) is None:
            return  # It has not met its cluster yet.
        revision = node.machine.revision
        self._revisions[node.core.applied_index] = revision
        oldest = self._oldest_revisions[member.name]
        if revision >= oldest:
            return
        try:
            view = member.open_reader().view("stale")
        except NoLeader:
            self.stats["stale reads refused"] += 1
        else:
            raise Violation(f"{member.name} served revision {view.revision} instead of {oldest}")
