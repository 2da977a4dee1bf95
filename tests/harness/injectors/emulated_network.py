"""Machines with real TCP stacks, joined by a network that can delay, limit and drop packets.

Each machine is an unnamed network namespace with one TUN device. No packet can leave them, any
number of networks can run at once, and nothing outlives the processes that use them. Requires root.
"""

from __future__ import annotations

import ctypes
import fcntl
import multiprocessing
import os
import struct
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, Self

from tests.harness.injectors.packet_router import MTU_BYTES, LinkConditions, Route, RouterUpdate
from tests.harness.paths import ROOT

_SUBNET: Final = "10.77.0"
# Use the congestion control of most distributions, whatever the host uses.
_CHANGE_ROUTE: Final = f"route change {_SUBNET}.0/24 dev wan congctl cubic"
_OWN_NAMESPACE: Final = Path("/proc/thread-self/ns/net")
_CLONE_NEWNET: Final = 0x40000000
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_ROUTER: Final = (
    "import sys; from tests.harness.injectors.packet_router import main; main(sys.argv[1:])"
)

Links = Iterable[tuple[str, str]]  # Pairs of a sending and a receiving machine.


def links_between(sources: Iterable[str], targets: Iterable[str]) -> set[tuple[str, str]]:
    """Return both directions of every link between two groups of machines, which may overlap."""
    others = list(targets)
    forward = {(source, target) for source in sources for target in others if source != target}
    return forward | {(target, source) for source, target in forward}


class EmulatedNetwork:
    """Named machines whose links start out perfect. It is not thread-safe."""

    def __init__(self, names: Iterable[str]) -> None:
        self._numbers = {name: number for number, name in enumerate(names)}
        self.ips = {name: f"{_SUBNET}.{number + 1}" for name, number in self._numbers.items()}
        self._namespaces: dict[str, int] = {}
        with ExitStack() as stack:
            devices = [self._create_machine(name, stack) for name in self.ips]
            self._control, remote = multiprocessing.Pipe()
            stack.enter_context(self._control)
            with remote:
                fds = [remote.fileno(), *devices]
                command = [sys.executable, "-c", _ROUTER, *map(str, fds)]
                router = stack.enter_context(subprocess.Popen(command, pass_fds=fds, cwd=ROOT))
            stack.callback(router.kill)
            self.heal()  # This also waits until the router runs.
            self._resources = stack.pop_all()

    def command_prefix(self, name: str) -> list[str]:
        """Return the command prefix that runs a program on a machine."""
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self._namespaces[name]}"]

    @contextmanager
    def enter(self, name: str) -> Iterator[None]:
        """Move this thread to a machine for the duration of the block.

        Sockets, threads and processes that are created in the block stay on that machine. Older
        threads and the fork server do not move, so the fork server must not first start here.
        """
        with _restore_namespace():
            _call_libc("setns", self._namespaces[name], _CLONE_NEWNET)
            yield

    def shape(
        self,
        links: Links,
        *,
        rtt_s: float = 0.0,
        loss: float = 0.0,
        uplink_mbit: float | None = None,
        mtu_bytes: int = MTU_BYTES,
    ) -> None:
        """Replace the conditions of `links`. Each direction gets half of `rtt_s`."""
        conditions = LinkConditions(rtt_s / 2, loss, uplink_mbit, mtu_bytes)
        self._update(RouterUpdate(dict.fromkeys(self._to_routes(links), conditions)))

    def limit_congestion_windows(self, packets: int) -> None:
        """Limit the unacknowledged packets of each connection that is opened from now on."""
        command = ["ip", *_CHANGE_ROUTE.split(), "cwnd", "lock", str(packets)]
        for name in self.ips:
            subprocess.run([*self.command_prefix(name), *command], check=True)

    def cut(self, links: Links) -> None:
        """Drop all packets on `links`, until they are shaped or healed."""
        self.shape(links, loss=1.0)

    def heal(self) -> None:
        """Make all links perfect. Forgotten connections stay dead."""
        self.shape(links_between(self.ips, self.ips))

    def forget_connections(self, links: Links, *, port: int | None = None) -> None:
        """Silently drop the open connections that were dialed along `links`, to any or one port.

        New connections work, as after the restart of a firewall.
        """
        self._update(RouterUpdate(forget=self._to_routes(links), forget_port=port))

    def count_dials(self, links: Links) -> int:
        """Return how many TCP connections have been attempted along `links`."""
        dials = self._update(RouterUpdate())
        return sum(dials[route] for route in self._to_routes(links))

    def close(self) -> None:
        """Stop the router and release the namespaces."""
        self._resources.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _to_routes(self, links: Links) -> frozenset[Route]:
        return frozenset((self._numbers[source], self._numbers[target]) for source, target in links)

    def _update(self, update: RouterUpdate) -> Counter[Route]:
        self._control.send(update)
        return Counter(self._control.recv())

    def _create_machine(self, name: str, stack: ExitStack) -> int:
        """Create a namespace and return the descriptor of its device."""
        with _restore_namespace():
            _call_libc("unshare", _CLONE_NEWNET)
            self._namespaces[name] = stack.enter_context(_OWN_NAMESPACE.open("rb")).fileno()
            device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            stack.callback(os.close, device)
            fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"wan", _IFF_TUN_NO_PI))
            commands = (
                "link set lo up\n"
                "link set wan txqueuelen 5000 up\n"
                f"address add {self.ips[name]}/24 dev wan\n"
                f"{_CHANGE_ROUTE}\n"
            )
            subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
        return device


@contextmanager
def _restore_namespace() -> Iterator[None]:
    with _OWN_NAMESPACE.open("rb") as original:
        try:
            yield
        finally:
            _call_libc("setns", original.fileno(), _CLONE_NEWNET)


def _call_libc(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{function} failed; an emulated network needs root")
