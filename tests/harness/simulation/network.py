"""The network between simulated nodes, which delays, drops, duplicates and reorders frames.

Frames between two nodes stay in order until the connection is replaced. Frames in flight on the old
connection may then arrive after those on the new one. On a slow link, the target also sees that
a large frame is arriving.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple


class Arrival(NamedTuple):
    """A frame in flight. `boots` identifies the target's process that it was sent to.

    An empty `frame` stands for bytes that complete no frame.
    """

    due_s: float
    number: int
    source: str
    target: str
    boots: int
    frame: list[Any]


class NetworkConditions(NamedTuple):
    """Network conditions: the fault probabilities and latencies for each frame."""

    lost: float
    duplicated: float
    slow: float
    latency_s: tuple[float, float]
    slow_latency_s: tuple[float, float]
    duplicate_delay_s: float


RELIABLE: Final = NetworkConditions(0, 0, 0, (0.001, 0.02), (0.001, 0.02), 0)
TYPICAL: Final = NetworkConditions(0.01, 0.005, 0.1, (0.001, 0.02), (0.03, 0.4), 0.5)
HIGH_LATENCY: Final = NetworkConditions(0.002, 0.001, 0.02, (0.04, 0.12), (0.1, 0.3), 0.5)
LOSSY: Final = NetworkConditions(0.08, 0.05, 0.3, (0.001, 0.05), (0.05, 1.5), 4.0)
FAULTY_CONDITIONS: Final = (TYPICAL, TYPICAL, HIGH_LATENCY, LOSSY)

_PARTIAL_FRAME_INTERVAL_S: Final = 0.05
_BACKLOG_MAX_S: Final = 4.5  # Longer than a follower waits for one frame.


class SlowLink(NamedTuple):
    """A bandwidth limit. Simulated writes are tiny, so each frame with data counts as large."""

    until_s: float
    large_frame_s: float


@dataclass(slots=True)
class Network:
    """The directed links between all nodes."""

    rng: random.Random
    conditions: NetworkConditions = TYPICAL
    cut: set[tuple[str, str]] = field(default_factory=set)  # Directed (source, target) pairs.
    # Cuts that neither end has detected yet.
    unnoticed: set[tuple[str, str]] = field(default_factory=set)
    # Connections that silently lose all frames, and when their senders give up on them.
    dead_until_s: dict[tuple[str, str], float] = field(default_factory=dict)
    slow_links: dict[tuple[str, str], SlowLink] = field(default_factory=dict)
    sent: int = 0
    _busy_until_s: dict[tuple[str, str], float] = field(default_factory=dict)
    _arrivals: list[Arrival] = field(default_factory=list)
    _last_due_s: dict[tuple[str, str], float] = field(default_factory=dict)

    def send(self, source: str, target: str, boots: int, frame: list[object], at_s: float) -> None:
        """Send a frame at `at_s`, unless the link is cut or the frame is dropped."""
        rng = self.rng
        conditions = self.conditions
        link = (source, target)
        chance = rng.random()
        if link in self.cut or link in self.dead_until_s or chance < conditions.lost:
            return
        if link in self.slow_links:
            at_s = self._transmit_slowly(link, boots, frame, at_s)
        takes_s = (
            conditions.slow_latency_s if chance > 1 - conditions.slow else conditions.latency_s
        )
        due_s = at_s + rng.uniform(*takes_s)
        last_s = self._last_due_s.get(link, 0.0)
        if due_s <= last_s:
            due_s = last_s + 1e-6
        self._last_due_s[link] = due_s
        wire = _convert_tuples_to_lists(frame)
        self._enqueue_frame(due_s, source, target, boots, wire)
        if rng.random() < conditions.duplicated:
            behind_s = rng.uniform(0, conditions.duplicate_delay_s)
            self._enqueue_frame(due_s + behind_s, source, target, boots, wire)

    def _transmit_slowly(
        self, link: tuple[str, str], boots: int, frame: list[object], at_s: float
    ) -> float:
        """Queue a frame behind the link's backlog, and return when its last byte is sent."""
        limit = self.slow_links[link]
        sent_s = max(at_s, self._busy_until_s.get(link, 0.0))
        has_data = frame[0] in ("prop", "inst") or (frame[0] == "ae" and bool(frame[5]))
        if has_data:
            end_s = min(sent_s + limit.large_frame_s, at_s + _BACKLOG_MAX_S, limit.until_s)
            while sent_s < end_s:
                sent_s += _PARTIAL_FRAME_INTERVAL_S
                self._enqueue_frame(sent_s, *link, boots, [])
        self._busy_until_s[link] = sent_s
        return sent_s

    def _enqueue_frame(
        self, due_s: float, source: str, target: str, boots: int, frame: list[Any]
    ) -> None:
        self.sent += 1
        heapq.heappush(self._arrivals, Arrival(due_s, self.sent, source, target, boots, frame))

    def pop_arrivals(self, now_s: float) -> Iterator[Arrival]:
        """Yield the frames that have arrived by `now_s`, in order."""
        while self._arrivals and self._arrivals[0].due_s <= now_s:
            arrival = heapq.heappop(self._arrivals)
            if (arrival.source, arrival.target) not in self.cut:
                yield arrival

    def postpone(self, arrival: Arrival, due_s: float) -> None:
        """Delay a frame until `due_s`, because its target is busy."""
        heapq.heappush(self._arrivals, arrival._replace(due_s=due_s))

    def seems_open(self, source: str, target: str) -> bool:
        """Check whether both ends believe that the link is open."""
        link = (source, target)
        return link not in self.cut or link in self.unnoticed

    def cut_off(self, links: Iterable[tuple[str, str]], *, noticed: bool) -> None:
        """Cut the links. If the cut is unnoticed, connections stay open and frames are lost."""
        new = set(links) - self.cut
        self.cut |= new
        if not noticed:
            self.unnoticed |= new
        for link in new:
            self._last_due_s.pop(link, None)

    def stall(self, source: str, target: str, until_s: float) -> None:
        """Delay the connection's subsequent frames until after `until_s`, keeping their order."""
        link = (source, target)
        self._last_due_s[link] = max(until_s, self._last_due_s.get(link, 0.0))

    def reconnect(self, source: str, target: str) -> None:
        """Replace a connection, so that new frames may overtake those in flight."""
        self._last_due_s.pop((source, target), None)
        self.dead_until_s.pop((source, target), None)

    def heal(self) -> None:
        """Restore every cut link. Dead connections and bandwidth limits end by themselves."""
        self.cut.clear()
        self.unnoticed.clear()
        self._last_due_s.clear()


def _convert_tuples_to_lists(value: list[object]) -> list[Any]:
    """Return the frame as msgpack would decode it, with lists instead of tuples."""
    return [_convert_tuples_to_lists(list(v)) if isinstance(v, list | tuple) else v for v in value]
