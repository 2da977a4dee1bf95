"""What would be left if every node burned now, in one sentence and for each destination. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from ...base.clock import rfc3339
from ..recovery_point import recovery_point_of
from .lag import Exposure


@dataclass(frozen=True, slots=True)
class Outlook:
    """The exposure of every destination at `now_ms`, a time of the state, seen from one node. The
    leader knows it; other nodes know what it put on record, up to a minute ago; without a leader
    nobody sends anything."""

    exposures: tuple[Exposure, ...]
    offsite: Collection[str]  # the destinations that outlive the nodes
    now_ms: int
    leads: bool
    has_leader: bool
    conditions: Mapping[str, str] = field(default_factory=dict)  # see find_conditions

    @property
    def seconds(self) -> dict[str, float]:
        """By destination: the age of the oldest change that it lacks, 0 when it has all."""
        return {each.destination: each.seconds_at(self.now_ms) for each in self.exposures}

    @property
    def best(self) -> Exposure | None:
        """Of the destination that has most: an offsite one, where there is any."""
        offsite = [each for each in self.exposures if each.destination in self.offsite]

        def rank(each: Exposure) -> tuple[float, int, bool]:
            is_conditional = each.destination in self.conditions
            return each.seconds_at(self.now_ms), -each.sent_revision, is_conditional

        return min(offsite or self.exposures, key=rank, default=None)

    @property
    def text(self) -> str:
        """The headline."""
        best = self.best
        if best is None or not best.sent_revision:
            return "no destination has the changes yet"
        if not self.has_leader:
            return f"changes are stored up to {rfc3339(best.sent_ms)}, at {best.destination}"
        return recovery_point_of(self, (), (), self.offsite, self.now_ms, self.conditions).text

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {
            "text": self.text,
            "at_most": not self.leads,
            "destinations": {
                each.destination: {
                    "lacks_s": round(each.seconds_at(self.now_ms), 1),
                    "stored_until": rfc3339(each.sent_ms) if each.sent_revision else None,
                    "revision": each.sent_revision,
                    "offsite": each.destination in self.offsite,
                    "problem": each.problem,
                }
                for each in self.exposures
            },
        }
