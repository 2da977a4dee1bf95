"""A data directory in memory, for the simulation of automatic recovery."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random
from typing import Any

from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.datadir.identity import Identity
from heroctl_core.recovery.planning.confirmation_rules import RestoredTimeline

from .buckets import CLUSTER


@dataclass(frozen=True, slots=True)
class RestoreReceipt:
    """What a restore leaves for the confirmation."""

    timeline: RestoredTimeline
    others_destroyed: bool


class MemoryDirectory(DataDirectory):
    """The identity, header and markers of one disk. It outlives the process.

    Attributes:
        has_seen_change: Whether a process on this disk has read two different signs at one
            destination, as the simulation itself has observed.
    """

    def __init__(self, name: str, rng: Random) -> None:
        self.new_id = lambda: f"{rng.getrandbits(128):032x}"
        self.identity = Identity(name, self.new_id(), CLUSTER)
        self.header = None
        self.receipt: RestoreReceipt | None = None
        self.has_seen_change = False
        self._markers = {}

    def write_marker(self, name: str, value: Mapping[str, Any]) -> None:
        self._markers[name] = dict(value)

    def read_marker(self, name: str) -> dict[str, Any] | None:
        return self._markers.get(name)

    def clear_marker(self, name: str) -> None:
        self._markers.pop(name, None)

    def make_current(self, header: Header) -> None:
        self.header = header
        self.clear_marker("confirmed")

    def _create_generation(self, header: Header) -> None:
        self.make_current(header)
