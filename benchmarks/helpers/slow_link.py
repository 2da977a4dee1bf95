"""A link of limited bandwidth between local processes. It needs no root."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from typing import Final

from heroctl_core.base.addresses import split_address

_CHUNK_BYTES: Final = 32 * 1024
_BURST_S: Final = 0.02  # Without this allowance, every late wake-up would lower the bandwidth.


class SlowLink:
    """TCP proxies whose connections share one bandwidth. Call `close` when done."""

    def __init__(self, bytes_per_s: float) -> None:
        self._bytes_per_s = bytes_per_s
        self._free_at_s = 0.0
        self._lock = threading.Lock()
        self._listeners: list[socket.socket] = []

    def add_proxy(self, target: str) -> str:
        """Return a new loopback address that leads to `target` over this link."""
        listener = socket.create_server(("127.0.0.1", 0))
        self._listeners.append(listener)
        threading.Thread(target=self._accept, args=(listener, target), daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def close(self) -> None:
        """Stop listening. Each connection ends with the processes that it connects."""
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def _accept(self, listener: socket.socket, target: str) -> None:
        with suppress(OSError):  # The link was closed.
            while True:
                dialer, _ = listener.accept()
                threading.Thread(target=self._connect, args=(dialer, target), daemon=True).start()

    def _connect(self, dialer: socket.socket, target: str) -> None:
        with dialer, suppress(OSError), socket.create_connection(split_address(target)) as node:
            responses = threading.Thread(target=self._forward, args=(node, dialer), daemon=True)
            responses.start()
            self._forward(dialer, node)
            responses.join()

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(_CHUNK_BYTES):
                time.sleep(self._reserve(len(data)))
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)  # This ends the other direction too.

    def _reserve(self, size_bytes: int) -> float:
        """Reserve the link for a chunk, and return the seconds until the chunk has crossed it."""
        with self._lock:
            now_s = time.monotonic()
            start_s = max(self._free_at_s, now_s - _BURST_S)
            self._free_at_s = start_s + size_bytes / self._bytes_per_s
            return max(0.0, self._free_at_s - now_s)
