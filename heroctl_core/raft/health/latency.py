"""Measure each member's disk and link, so that the status can name the cause of slow writes.

Nothing here affects Raft. Members send each other their sync times once per second, outside the
log. Round trips come from the kernel, so they include neither a peer's disk nor its CPU.
"""

from __future__ import annotations

import math
import struct
import time
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import field
from typing import TYPE_CHECKING, Final

from ...base.deferred import dataclass
from ...base.portable import TcpInfo
from ..interface import SlowParts
from ..network import frame_types

if TYPE_CHECKING:
    from ..consensus.node import RaftNode

SLOW_FOR_S: Final = 30.0
_REPORT: Final = struct.Struct(">q??")  # sync time in µs or -1, disk is slow, receiver is silent
_INTERVAL_S: Final = 1.0
_SYNC_SAMPLES: Final = 64
_SLOW_SAMPLE_MAX_S: Final = 5.0  # A slow sample says little about the idle time before it.
_RECOVERY_FACTOR: Final = 3
_FORGET_AFTER_S: Final = 90.0
_CPU_WAITS_PER_SYNC: Final = 4  # Each system call of a sync waits for a core and for the GIL.
# These are multiples of the election timeout, or of one second if that is longer.
_SLOW_SYNC: Final = 0.1
_SLOW_ROUND_TRIP: Final = 0.25
_FORGET_STALLS_AFTER: Final = 30
_UNHEARD_MAX: Final = 3
_BEHIND_MAX: Final = 5


@dataclass(slots=True)
class SlownessFilter:
    """Distinguishes sustained slowness from spikes, with a leaky bucket of slow seconds."""

    is_slow: bool = False
    _level_s: float = 0.0
    _sampled_s: float = -math.inf

    def record(self, now_s: float, *, is_slow: bool) -> None:
        """Add a sample, which stands for the time since the previous one."""
        gap_s = now_s - self._sampled_s
        self._sampled_s = now_s
        change_s = min(gap_s, _SLOW_SAMPLE_MAX_S) if is_slow else -_RECOVERY_FACTOR * gap_s
        self._level_s = min(max(0.0, self._level_s + change_s), SLOW_FOR_S)
        if self._level_s == SLOW_FOR_S:
            self.is_slow = True
        elif self._level_s == 0:
            self.is_slow = False

    def forget_if_older(self, than_s: float) -> None:
        """Start again if there has been no sample since `than_s`."""
        if self._sampled_s < than_s:
            self.is_slow = False
            self._level_s = 0.0


@dataclass(frozen=True, slots=True)
class _Report:
    """What a member last said about its disk, and since when it has not heard from this node."""

    received_s: float = -math.inf
    sync_s: float | None = None
    is_disk_slow: bool = False
    unheard_since_s: float = math.inf


@dataclass(slots=True)
class _MemberLatency:
    report: _Report = field(default_factory=_Report)
    tcp: TcpInfo | None = None
    round_trips: SlownessFilter = field(default_factory=SlownessFilter)
    stalls: SlownessFilter = field(default_factory=SlownessFilter)


def measure_cpu_wait_s() -> float:
    """Return how long this thread now waits for a core and the GIL after a blocking call."""
    started_s = time.monotonic()
    time.sleep(0.001)
    return time.monotonic() - started_s


class LatencyMonitor:
    """The sync and round-trip times that one node knows. Use only from the engine thread."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._timeout_s = max(1.0, node.timing.election_timeout_s)
        self._syncs_s: deque[float] = deque(maxlen=_SYNC_SAMPLES)
        self.record_sync = self._syncs_s.append
        self._sync_s: float | None = None
        self._disk = SlownessFilter()
        self._members: defaultdict[str, _MemberLatency] = defaultdict(_MemberLatency)
        self._sampled_s = -math.inf

    def sample_if_due(self, now_s: float, get_tcp_info: Callable[[str], TcpInfo | None]) -> None:
        """Sample the disk and the links, and send a report to each member."""
        if now_s < self._sampled_s + _INTERVAL_S:
            return
        # This node may have spent most of the time since the last sample in a sync or a stall, and
        # not have read its followers' messages yet. If it reported them as silent, they would blame
        # the network and say that they are not ready.
        silent_before_s = min(self._sampled_s, now_s - self._timeout_s)
        node = self._node
        self._sampled_s = now_s
        self._sample_disk(now_s)
        for member_id in self._members.keys() - node.configuration.members:
            del self._members[member_id]
        for member_id in node.configuration.members.keys() - {node.member_id}:
            self._sample_member(self._members[member_id], get_tcp_info(member_id), now_s)
            self._send_report(member_id, silent_before_s)
        node.flush()

    def _sample_disk(self, now_s: float) -> None:
        self._disk.forget_if_older(now_s - _FORGET_AFTER_S)
        if self._syncs_s:
            self._sync_s = round(sorted(self._syncs_s)[len(self._syncs_s) // 2], 6)
            self._syncs_s.clear()
            excess_s = self._sync_s - _SLOW_SYNC * self._timeout_s
            is_slow = excess_s > 0 and excess_s > _CPU_WAITS_PER_SYNC * measure_cpu_wait_s()
            self._disk.record(now_s, is_slow=is_slow)
        self._members[self._node.member_id].report = _Report(
            now_s, self._sync_s, self._disk.is_slow
        )

    def _sample_member(self, member: _MemberLatency, tcp: TcpInfo | None, now_s: float) -> None:
        member.tcp = tcp
        is_slow = tcp is not None and tcp.rtt_s > _SLOW_ROUND_TRIP * self._timeout_s
        member.round_trips.record(now_s, is_slow=is_slow)
        member.stalls.forget_if_older(now_s - _FORGET_STALLS_AFTER * self._timeout_s)
        if now_s - member.report.received_s > _FORGET_AFTER_S:
            member.report = _Report()

    def _send_report(self, member_id: str, silent_before_s: float) -> None:
        node = self._node
        sync_us = -1 if self._sync_s is None else round(self._sync_s * 1e6)
        is_silent = node.last_contact_s.get(member_id, -math.inf) < silent_before_s
        report = _REPORT.pack(sync_us, self._disk.is_slow, is_silent)
        node.send(
            member_id, [frame_types.ADMIN_RESPONSE, frame_types.LATENCY_REPORT_NUMBER, report]
        )

    def handle_report(self, sender: str, data: bytes) -> str | None:
        """Store a member's report. Return a reason to disconnect it, or None."""
        if len(data) < _REPORT.size:  # A later release may append fields.
            return "malformed latency report"
        sync_us, is_disk_slow, is_unheard = _REPORT.unpack_from(data)
        member = self._members[sender]
        now_s = self._node.clock.monotonic_s()
        since_s = min(member.report.unheard_since_s, now_s) if is_unheard else math.inf
        member.report = _Report(
            now_s, None if sync_us < 0 else sync_us / 1e6, is_disk_slow, since_s
        )
        return None

    def record_stalled_connection(self, address: str) -> None:
        """Record that a connection with the member at `address` closed with undelivered data.

        A lost host causes this once. If it keeps happening, the small packets that open a
        connection arrive, and others do not.
        """
        node = self._node
        for member_id, spec in node.configuration.members.items():
            if spec.address == address and member_id != node.member_id:
                self._members[member_id].stalls.record(node.clock.monotonic_s(), is_slow=True)

    def get_sync_s(self, member_id: str) -> float | None:
        """Return the median of a member's latest syncs, or None if it is unknown."""
        return self._members[member_id].report.sync_s

    def get_rtt_s(self, member_id: str) -> float | None:
        """Return the round-trip time to a member, or None if it is unknown."""
        tcp = self._members[member_id].tcp
        return None if tcp is None else tcp.rtt_s

    def find_slow_parts(self) -> SlowParts:
        """Return the disks and links that have stayed slow."""
        specs = self._node.configuration.members.items()
        members = [(spec.name, self._members[member_id]) for member_id, spec in specs]
        return SlowParts(
            disks=tuple(name for name, member in members if member.report.is_disk_slow),
            links=tuple(name for name, member in members if member.round_trips.is_slow),
            stalling_links=tuple(name for name, member in members if member.stalls.is_slow),
        )

    def find_write_obstacle(self, now_s: float) -> str | None:
        """Return why a follower cannot complete writes although it hears its leader, or None."""
        node = self._node
        leader_id = self._node.leader_id
        if node.leading or leader_id is None:
            return None
        tcp = self._members[leader_id].tcp
        report = self._members[leader_id].report
        is_stalled = tcp is not None and tcp.is_stalled and tcp.ack_age_s > self._timeout_s
        # A proxy acknowledges data that it cannot deliver, so the leader's report counts too.
        is_unheard = report.received_s - report.unheard_since_s > _UNHEARD_MAX * self._timeout_s
        if leader_id not in node.connected or is_stalled or is_unheard:
            return "this node's messages do not arrive at the leader: check routes and firewalls"
        if now_s - node.freshness.current_at_s > _BEHIND_MAX * self._timeout_s:
            return "this node is far behind the leader: if that lasts, check its disk and network"
        return None
