"""A network between real nodes that can be cut, delayed and reset in each direction.

One proxy listens in front of each node's Raft port, all in one thread. The dialing node is looked
up in the Linux socket table, so this works without root and below TLS. Like TCP, a cut link holds
data back until the network heals, so data in flight arrives late. New connections over a cut link
stay silent.
"""

from __future__ import annotations

import asyncio
import random
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

_CHUNK: Final = 65_536
_CHUNKS: Final = 64  # The number of chunks in flight on one delayed connection.
_START_TIMEOUT_S: Final = 10.0
_CONNECTION_ERRORS: Final = (OSError, EOFError)

_NETLINK_SOCK_DIAG: Final = 4
_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ANY: Final = 0xFFFF_FFFF  # Any socket state, or any cookie.
_DIAG_HEADER: Final = struct.Struct("=IHH8x")  # The length, type and flags in an nlmsghdr.
_DIAG_INODE: Final = struct.Struct("=68xI")  # The last field of an inet_diag_msg.

Pids = Callable[[], Mapping[int, str]]


@dataclass(slots=True)
class _Link:
    """One direction between two nodes."""

    delay_s: float = 0.0
    is_open: asyncio.Event = field(default_factory=asyncio.Event)


class LinkProxy:
    """A proxy for the connections between nodes. The public methods are thread-safe."""

    can_reset = True

    def __init__(self, targets: Mapping[str, str], pids: Pids, client: str | None = None) -> None:
        """Start the proxies. Afterwards `addresses` holds the address to dial for each node.

        `targets` maps node names to Raft addresses. `pids` returns the current node names by
        process id. With `client`, every connection is attributed to that name instead, because
        searching the descriptors of a busy process would hold up all links.
        """
        self.addresses: dict[str, str] = {}
        self._targets = dict(targets)
        self._pids = pids
        self._client = client
        ends = [*targets, client] if client else [*targets]
        self._links = {(a, b): _Link() for a in ends for b in ends if a != b}
        self._writers: set[asyncio.StreamWriter] = set()
        self._servers: list[asyncio.Server] = []
        self._rng = random.Random()  # Only for jitter; real timing is not reproducible anyway.
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="link-proxy", daemon=True)
        self._thread.start()
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result(_START_TIMEOUT_S)

    def cut(self, sources: Iterable[str], targets: Iterable[str]) -> None:
        """Block all traffic from `sources` to `targets`."""
        for link in self._select_links(sources, targets):
            self._loop.call_soon_threadsafe(link.is_open.clear)

    def add_delay(self, sources: Iterable[str], targets: Iterable[str], delay_s: float) -> None:
        """Delay traffic from `sources` to `targets` by about `delay_s` seconds."""
        for link in self._select_links(sources, targets):
            link.delay_s = delay_s

    def heal(self) -> None:
        """Remove all cuts and delays, and deliver the data that was held back."""
        for link in self._links.values():
            link.delay_s = 0.0
            self._loop.call_soon_threadsafe(link.is_open.set)

    def reset(self) -> None:
        """Reset every connection and discard the data that was held back."""
        self._loop.call_soon_threadsafe(self._abort_connections)

    def close(self) -> None:
        """Close every connection and stop the thread."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def _select_links(self, sources: Iterable[str], targets: Iterable[str]) -> list[_Link]:
        pairs = {(a, b) for a in sources for b in list(targets)}
        return [link for pair, link in self._links.items() if pair in pairs]

    # -- Methods that run on the proxy thread

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_forever()
        for server in self._servers:
            server.close()  # Otherwise new connections start tasks while the others are cancelled.
        tasks = asyncio.all_tasks(self._loop)
        for task in tasks:
            task.cancel()
        self._loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
        self._loop.close()

    async def _listen(self) -> None:
        for link in self._links.values():
            link.is_open.set()
        for name in self._targets:

            async def serve(
                reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str = name
            ) -> None:
                await self._serve(name, reader, writer)

            server = await asyncio.start_server(serve, "127.0.0.1", 0)
            self._servers.append(server)
            port = server.sockets[0].getsockname()[1]
            self.addresses[name] = f"127.0.0.1:{port}"

    async def _serve(
        self, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._writers.add(writer)
        try:
            dialer = writer.get_extra_info("peername")
            proxy = writer.get_extra_info("sockname")
            source = self._client or find_dialing_node(dialer[1], proxy[1], self._pids())
            if source is None or source == target:
                return  # The dialer has exited, or a node dialed its own address.
            outbound = self._links[source, target]
            inbound = self._links[target, source]
            await outbound.is_open.wait()
            host, _, port = self._targets[target].rpartition(":")
            target_reader, target_writer = await asyncio.open_connection(host, int(port))
            self._writers.add(target_writer)
            try:
                async with asyncio.TaskGroup() as both:
                    both.create_task(self._forward_bytes(outbound, reader, target_writer))
                    both.create_task(self._forward_bytes(inbound, target_reader, writer))
            finally:
                self._close_writer(target_writer)
        except* _CONNECTION_ERRORS:
            pass  # One end has closed, so the other is closed too.
        finally:
            self._close_writer(writer)

    async def _forward_bytes(
        self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Forward bytes until one end closes, then raise to stop the other direction."""
        waiting: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_CHUNKS)

        async def read_chunks() -> None:
            data = b"first"
            while data:
                try:
                    data = await reader.read(_CHUNK)
                except OSError:
                    data = b""
                due = self._loop.time() + link.delay_s * self._rng.uniform(0.5, 1.5)
                await waiting.put((due, data))

        read_task = asyncio.create_task(read_chunks())
        try:
            while True:
                due, data = await waiting.get()
                if (left := due - self._loop.time()) > 0:
                    await asyncio.sleep(left)
                await link.is_open.wait()
                if not data:
                    raise EOFError
                writer.write(data)
                await writer.drain()
        finally:
            read_task.cancel()

    def _close_writer(self, writer: asyncio.StreamWriter) -> None:
        self._writers.discard(writer)
        writer.close()

    def _abort_connections(self) -> None:
        for writer in list(self._writers):
            writer.transport.abort()


def find_dialing_node(port: int, target_port: int, pids: Mapping[int, str]) -> str | None:
    """Return the name of the node that owns the connection from `port` to `target_port`."""
    inode = _find_socket_inode(port, target_port)
    for pid, name in pids.items() if inode else ():
        for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
            try:
                if str(descriptor.readlink()) == f"socket:[{inode}]":
                    return name
            except OSError:
                continue  # The descriptor was closed in the meantime.
    return None


def _find_socket_inode(port: int, target_port: int) -> int | None:
    """Return the inode of the socket that connects these loopback ports, or None.

    This asks for one socket, as in sock_diag(7). Reading /proc/net/tcp can take so long on a busy
    machine that the nodes redial faster than the proxy accepts.
    """
    loopback = socket.inet_aton("127.0.0.1")
    request = struct.pack("=BB2xI", socket.AF_INET, socket.IPPROTO_TCP, _ANY)
    request += struct.pack("!HH16s16s4xII", port, target_port, loopback, loopback, _ANY, _ANY)
    header = _DIAG_HEADER.pack(_DIAG_HEADER.size + len(request), _DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        response = kernel.recv(_CHUNK)
    _, kind, _ = _DIAG_HEADER.unpack_from(response)
    if kind != _DIAG_BY_FAMILY:
        return None
    return int(_DIAG_INODE.unpack_from(response, _DIAG_HEADER.size)[0])
