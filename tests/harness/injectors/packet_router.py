"""Forward IPv4 packets between TUN devices, with delay, loss and limited bandwidth.

This runs in user space because not every kernel has netem, and in its own process so that a busy
test does not delay packets. tests/harness/injectors/emulated_network.py starts and controls it.
"""

from __future__ import annotations

import heapq
import itertools
import os
import random
import select
import socket
import struct
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import Final, NamedTuple

MTU_BYTES: Final = 1500
_UPLINK_BUFFER_S: Final = 0.1
_PACKETS_PER_READ: Final = 64
_SYN = 0x02
_ACK = 0x10

Route = tuple[int, int]  # The numbers of the sending and the receiving machine.


@dataclass(frozen=True, slots=True)
class LinkConditions:
    """What happens to the packets from one machine to another."""

    delay_s: float = 0.0
    loss: float = 0.0
    uplink_mbit: float | None = None  # All limited links of a sender share its uplink.
    mtu_bytes: int = MTU_BYTES  # Larger packets are dropped without notice.


@dataclass(frozen=True, slots=True)
class RouterUpdate:
    """New conditions for some routes, and the routes whose open connections die."""

    conditions: dict[Route, LinkConditions] = field(default_factory=dict)
    forget: frozenset[Route] = frozenset()
    forget_port: int | None = None


class _Flow(NamedTuple):
    source: int
    target: int
    source_port: int
    target_port: int

    def reverse(self) -> _Flow:
        return _Flow(self.target, self.source, self.target_port, self.source_port)


class PacketRouter:
    """A router between machines, where the last byte of machine N's address is N + 1."""

    def __init__(self, devices: Sequence[int]) -> None:
        self._devices = devices
        self._conditions = defaultdict[Route, LinkConditions](LinkConditions)
        self._dialed: set[_Flow] = set()
        self._forgotten: set[_Flow] = set()
        self._uplink_free_s = defaultdict[int, float](float)
        self._queue: list[tuple[float, int, int, bytes]] = []  # due, order, target, packet
        self._order = itertools.count()
        self._random = random.Random(0)

    def run(self, control: Connection) -> None:
        """Forward packets until `control` closes. Answer each update with the dials per route."""
        while True:
            wait_s = max(0.0, self._queue[0][0] - time.monotonic()) if self._queue else None
            for fd in select.select([*self._devices, control.fileno()], [], [], wait_s)[0]:
                if fd != control.fileno():
                    self._read_packets(fd)
                    continue
                try:
                    self._apply(control.recv())
                except EOFError:
                    return
                control.send(Counter((flow.source, flow.target) for flow in self._dialed))
            while self._queue and self._queue[0][0] <= time.monotonic():
                _, _, target, packet = heapq.heappop(self._queue)
                os.write(self._devices[target], packet)

    def _apply(self, update: RouterUpdate) -> None:
        self._conditions.update(update.conditions)
        for flow in self._dialed:
            is_selected = (flow.source, flow.target) in update.forget
            if is_selected and update.forget_port in (None, flow.target_port):
                self._forgotten |= {flow, flow.reverse()}

    def _read_packets(self, device: int) -> None:
        with suppress(BlockingIOError):
            for _ in range(_PACKETS_PER_READ):
                self._route(self._devices.index(device), os.read(device, MTU_BYTES))

    def _route(self, source: int, packet: bytes) -> None:
        version = packet[0] >> 4
        protocol = packet[9]
        target = packet[19] - 1
        if version != 4 or target not in range(len(self._devices)):
            return
        if protocol == socket.IPPROTO_TCP:
            flow = _Flow(source, target, *struct.unpack_from("!HH", packet, 20))
            if packet[33] & (_SYN | _ACK) == _SYN:
                self._dialed.add(flow)
                self._forgotten -= {flow, flow.reverse()}
            if flow in self._forgotten:
                return
        link = self._conditions[source, target]
        if len(packet) > link.mtu_bytes or self._random.random() < link.loss:
            return
        sent_s = time.monotonic()
        if link.uplink_mbit is not None:
            if self._uplink_free_s[source] > sent_s + _UPLINK_BUFFER_S:
                return
            transmission_s = len(packet) * 8 / (link.uplink_mbit * 1e6)
            sent_s = max(sent_s, self._uplink_free_s[source]) + transmission_s
            self._uplink_free_s[source] = sent_s
        heapq.heappush(self._queue, (sent_s + link.delay_s, next(self._order), target, packet))


def main(arguments: Sequence[str]) -> None:
    """Run a router. The arguments are the descriptors of its control connection and devices."""
    control, *devices = map(int, arguments)
    PacketRouter(devices).run(Connection(control))
