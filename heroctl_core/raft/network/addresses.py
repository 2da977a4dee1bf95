"""Addresses of members: resolved beside the engine's thread, listened on, and tried again in time.

A name server may take half a minute to answer or never do; the engine must not wait for it.
"""

from __future__ import annotations

import errno
import ipaddress
import select
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final

from ...base.file_limit import EXHAUSTED, accept_failures
from ...config.model import split_address
from ...errors import Busy, ConfigError
from .channel import Channel

Target = tuple[int, Any]  # family and socket address

_LOOKUPS_AT_ONCE: Final = 16
_BACKLOG: Final = 64
_PAUSE_S: Final = 1.0  # when the system had no descriptor left
_RETRY_S: Final = (0.05, 0.1, 0.2, 0.4, 0.5)
_PARKED_S: Final = 30.0  # until an address is tried again that leads to where we are already
_LONGEST_S: Final = 60.0
_RESOLVING: Final = attrgetter("resolving")


class Resolver:
    """Finds socket addresses without waiting. `wake` is called, on another thread, when an answer
    has come."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._asked: set[str] = set()
        self._answers: dict[str, list[Target] | OSError] = {}

    def look_up(self, address: str) -> list[Target] | None:
        """Where `address` is, or None when the answer is not there yet: ask again after `wake`.
        OSError when it means nothing. An answer is given once, then it is asked anew."""
        if is_numeric(address):
            return resolve(address)
        if address in self._answers:
            answer = self._answers.pop(address)
            if isinstance(answer, OSError):
                raise answer
            return answer
        if address not in self._asked and len(self._asked) < _LOOKUPS_AT_ONCE:
            self._asked.add(address)
            threading.Thread(
                target=self._ask, args=(address,), name="heroctl-resolve", daemon=True
            ).start()
        return None

    def _ask(self, address: str) -> None:
        try:
            self._answers[address] = resolve(address)
        except OSError as error:
            self._answers[address] = error
        self._asked.discard(address)
        self._wake()


def is_numeric(address: str) -> bool:
    """Whether no name server is needed for HOST:PORT; also for what is no address at all."""
    host, colon, _ = address.rpartition(":")
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return not (colon and host)
    return True


def resolve(address: str) -> list[Target]:
    """Where HOST:PORT is, at least one place; OSError when it means nothing. May take long."""
    host, _, port = address.rpartition(":")
    try:
        if port != "0":  # a listener may leave the choice to the system
            split_address(address)
        found = socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_STREAM)
    except ValueError as error:  # also a host that no encoding can hold
        raise OSError(errno.EINVAL, str(error)) from error
    return [(family, target) for family, _, _, _, target in found]


def listen(address: str, *, anywhere: bool) -> socket.socket:
    """A bound socket; only on loopback unless members prove who they are by certificates. Busy when
    another process has it, ConfigError for an address that cannot be had."""
    try:
        family, target = resolve(address)[0]
        server = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    except OSError as error:
        text = error.strerror or str(error)
        raise ConfigError(f"raft.listen {address!r} is no address: {text}") from error
    if not anywhere and not ipaddress.ip_address(target[0]).is_loopback:
        server.close()
        raise ConfigError(
            f"raft.listen {address!r} is not a loopback address",
            hint="without tls: the Raft listener binds only to loopback, as in 127.0.0.1:7101",
        )
    server.setblocking(False)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        server.bind(target)
    except OSError as error:
        server.close()
        if error.errno == errno.EADDRINUSE:
            raise Busy(
                f"another process listens at {address}",
                hint="stop it, or change raft.listen; see: ss -ltnp",
            ) from error
        hint = None
        if error.errno == errno.EADDRNOTAVAIL:
            hint = "this machine does not have that address; see: ip address"
        raise ConfigError(
            f"raft.listen {address!r} cannot be bound: {error.strerror}", hint=hint
        ) from error
    return server


class ListeningSocket:
    """Where others connect to: bound at once, opened later, paused when descriptors run out.
    `address` is where it really is."""

    def __init__(self, address: str, epoll: select.epoll, *, anywhere: bool) -> None:
        """Binds; ConfigError when the address cannot be had."""
        self._server = listen(address, anywhere=anywhere)
        self._epoll = epoll
        self.address = f"{address.rpartition(':')[0]}:{self._server.getsockname()[1]}"
        self._is_open = self._accepting = False
        self._resume_s = 0.0

    def fileno(self) -> int:
        """The descriptor that epoll names."""
        return self._server.fileno()

    def open(self) -> None:
        """Lets others connect."""
        if not self._is_open:
            self._server.listen(_BACKLOG)
            self._is_open = True
            self._register()

    def resume(self, now_s: float) -> None:
        """Goes on accepting after a pause."""
        if self._is_open and not self._accepting and self._resume_s <= now_s:
            self._register()

    def accept(self, now_s: float) -> tuple[socket.socket, str] | None:
        """One connection and the host that it comes from; None when there is none."""
        try:
            sock, where = self._server.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return None
        except OSError as error:
            # No descriptor or memory left: what is open goes on, the others wait.
            if error.errno in EXHAUSTED:
                accept_failures.record("the Raft listener", str(error.strerror).lower())
            self._epoll.unregister(self._server.fileno())
            self._accepting = False
            self._resume_s = now_s + _PAUSE_S
            return None
        return sock, str(where[0])

    def close(self) -> None:
        self._server.close()

    def _register(self) -> None:
        self._epoll.register(self._server.fileno(), select.EPOLLIN)
        self._accepting = True


@dataclass(slots=True)
class Dial:
    """One address."""

    next_s: float = 0.0
    tried_s: float = 0.0
    tries: int = 0
    channel: Channel | None = None
    parked_at: str | None = None  # the member that another address reached first
    resolving: bool = False  # a name server is asked

    def try_again(self, now_s: float) -> int:
        """Counts a try, and says how many there were before."""
        self.tried_s = now_s
        self.next_s = now_s + _RETRY_S[min(self.tries, len(_RETRY_S) - 1)]
        self.parked_at = None
        self.tries += 1
        return self.tries - 1


class Dials:
    """All of them."""

    def __init__(self) -> None:
        self._dials: dict[str, Dial] = {}

    @property
    def any_resolving(self) -> bool:
        """Whether a name server is asked for some address."""
        return any(map(_RESOLVING, self._dials.values()))

    def want(self, addresses: set[str]) -> list[Channel]:
        """Keeps these addresses from now on; the connections that are not wanted any more."""
        for address in addresses - self._dials.keys():
            self._dials[address] = Dial()
        gone = [self._dials.pop(address) for address in self._dials.keys() - addresses]
        return [dial.channel for dial in gone if dial.channel is not None]

    def due(self, now_s: float) -> Iterator[tuple[str, Dial]]:
        """What should be tried now."""
        for address, dial in list(self._dials.items()):
            if dial.channel is None and dial.next_s <= now_s:
                yield address, dial

    def wait_s(self, now_s: float) -> float:
        """Until something is due; whoever resolves wakes the loop."""
        dials = self._dials.values()
        waits = [d.next_s - now_s for d in dials if d.channel is None and not d.resolving]
        return max(0.001, min(waits, default=_LONGEST_S))

    def all_due(self) -> None:
        """Tries every address at once."""
        for dial in self._dials.values():
            dial.next_s, dial.tries = 0.0, 0

    def heard(self, address: str) -> None:
        """A peer that we do not reach has reached us, and says that it is there."""
        if dial := self._dials.get(address):
            dial.next_s = min(dial.next_s, dial.tried_s + _RETRY_S[0])

    def reached(self, channel: Channel) -> None:
        """A peer answered there."""
        if dial := self._dials.get(channel.address or ""):
            dial.tries = 0

    def park(self, channel: Channel, member_id: str, now_s: float) -> None:
        """Leaves a second address of a process alone that we reach already, or of this one."""
        if dial := self._dials.get(channel.address or ""):
            dial.next_s, dial.parked_at = now_s + _PARKED_S, member_id

    def closed(self, channel: Channel) -> None:
        """A connection that we made has ended."""
        if (dial := self._dials.get(channel.address or "")) and dial.channel is channel:
            dial.channel = None

    def lost(self, member_id: str) -> None:
        """A member is not reached any more: perhaps another address still leads to it."""
        for dial in self._dials.values():
            if dial.parked_at == member_id:
                dial.next_s = 0.0
