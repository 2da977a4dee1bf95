"""Uploads and event streams of the asyncio client."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from heroctl_core import AsyncClient, OutcomeUnknown, Unreachable
from heroctl_core.client.aio import endpoints
from heroctl_core.limits import MIB
from tests.harness.in_memory.memory_node import serve


class CountingSource:
    """An archive of 64 MiB that counts how much has been read."""

    read_bytes = 0

    def read(self, size: int, /) -> bytes:
        size = min(size, 64 * MIB - self.read_bytes)
        self.read_bytes += size
        return bytes(size)


def test_upload_to_a_stalled_node_does_not_fill_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client reads the archive only as fast as the node receives it."""
    monkeypatch.setattr(endpoints, "CONTINUE_TIMEOUT_S", 0.01)
    monkeypatch.setattr(endpoints, "TRANSFER_TIMEOUT_S", 0.1)
    source = CountingSource()
    with socket.create_server(("127.0.0.1", 0)) as stalled, pytest.raises(OutcomeUnknown):
        client = AsyncClient(f"127.0.0.1:{stalled.getsockname()[1]}")
        asyncio.run(client.upload("/v1/snapshot", {}, source, 64 * MIB))
    assert 0 < source.read_bytes < 32 * MIB


def test_event_stream_yields_changes_until_it_is_aborted(tmp_path: Path) -> None:
    """`abort_streams` also reaches a stream of a client with another timeout."""

    async def read_events(address: str) -> None:
        async with AsyncClient(address) as client:
            events = client.within(60).stream_events("/v1/watch", {"prefix": "jobs/"})
            assert (await anext(events)).name == "bookmark"
            await client.jobs.put("web", {})
            change = await anext(event async for event in events if event.name != "bookmark")
            assert (change.name, change.body["name"]) == ("put", "web")
            client.abort_streams()
            with pytest.raises(Unreachable, match="lost the connection"):
                async for _ in events:
                    pass

    with serve(tmp_path) as served:
        asyncio.run(read_events(f"unix:{served.socket}"))
