"""Token rotation in a running client: the file is updated before the old token is revoked."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core import AsyncClient, Client
from heroctl_core.client.credentials import ClientCredentials
from heroctl_core.client.dialing import NodeAddress
from heroctl_core.client.discovery import resolve_settings
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.servers.scripted_node import ScriptedNode

EVERYTHING = {"resource": "*", "name": "*", "actions": ["*"]}


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    """Serve an in-memory node."""
    with serve(tmp_path) as node:
        yield node


@pytest.fixture
def rotate_token(served: ServedNode, tmp_path: Path) -> Callable[[], None]:
    """Return a function that writes a new token to the file and revokes the old one."""
    acl = served.node.acl
    file = tmp_path / "token"
    names = ["0"]
    acl.put_policy("all", [EVERYTHING])
    file.touch(0o600)
    file.write_text(acl.put_token("0", ["all"]).text or "")

    def rotate_token() -> None:
        names.append(str(len(names)))
        new = tmp_path / "new"
        new.touch(0o600)
        new.write_text(acl.put_token(names[-1], ["all"]).text or "")
        new.replace(file)
        acl.delete_token(names[-2])

    return rotate_token


def test_token_rotation_is_invisible_to_concurrent_threads(
    served: ServedNode, rotate_token: Callable[[], None], tmp_path: Path
) -> None:
    served.node.jobs.put("web", {})
    ended = threading.Event()
    with Client(served.address, token_file=tmp_path / "token") as cp:

        def read() -> int:
            count = 0
            while not ended.is_set():
                assert cp.jobs.get("web").name == "web"
                count += 1
            return count

        with ThreadPoolExecutor(12) as pool:
            reading = [pool.submit(read) for _ in range(12)]
            for _ in range(10):
                rotate_token()
                ended.wait(0.05)
            ended.set()
            assert all(item.result() for item in reading)


def test_cache_and_watch_survive_token_rotation(
    served: ServedNode, rotate_token: Callable[[], None], tmp_path: Path
) -> None:
    jobs = served.node.jobs
    jobs.put("web", {})
    with (
        Client(served.address, token_file=tmp_path / "token") as cp,
        cp.jobs.follow() as copy,
        cp.watch("jobs/") as watch,
    ):
        changes = iter(watch)
        for number in range(5):
            rotate_token()
            revision = jobs.put("web", {"number": number}).revision
            while copy.revision < revision:
                assert "web" in copy
            assert next(changes).revision == revision


def test_watch_reconnects_after_its_token_expires(tmp_path: Path) -> None:
    stream_start = (
        b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
        b'event: bookmark\nid: 1.1\ndata: {"age_s":0}\n\n'
    )
    end = b'event: end\ndata: {"reason":"denied","detail":"token ci expired","status":401}\n\n'
    put = b'event: delete\nid: 1.2\ndata: {"cursor":"1.2","revision":2,"action":"delete","kind":'
    put += b'"setting","name":"a","value":{"name":"a","value":1,"meta":{"version":1,"revision":1,'
    put += b'"created_at":"2026-01-01T00:00:00Z","modified_at":"2026-01-01T00:00:00Z"}}}\n\n'
    node = ScriptedNode(stream_start + end, stream_start + put)
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("token")
    with closing(node), Client(node.address, token_file=file).watch("settings/") as watch:
        assert next(iter(watch)).revision == 2


def count_open_sockets() -> int:
    return sum(path.is_socket() for path in Path("/proc/self/fd").iterdir())


def test_async_watch_closes_abandoned_streams(
    served: ServedNode, rotate_token: Callable[[], None], tmp_path: Path
) -> None:

    async def main() -> None:
        cp = AsyncClient(served.address, token_file=tmp_path / "token")
        async with cp, await cp.watch("jobs/") as watch:
            changes = aiter(watch)
            before = count_open_sockets()
            for number in range(4):
                pending = asyncio.ensure_future(anext(changes))
                await asyncio.sleep(0)  # The watch now waits on the stream that is about to end.
                rotate_token()
                revision = served.node.jobs.put("web", {"number": number}).revision
                assert (await pending).revision == revision
            assert count_open_sockets() <= before + 2  # The last stream may still be closing.

    asyncio.run(main())


def test_close_releases_all_connection_pools(served: ServedNode) -> None:
    """Locks use their own connections."""
    with Client(f"unix:{served.socket}") as cp:
        cp.jobs.put("web", {})
        with cp.lock("deploy"):
            pass
    assert not (cp._calls._pools or cp._background_calls._pools)


def test_tls_context_survives_a_concurrent_reload() -> None:
    """Without a context, the token would be sent unencrypted."""

    class Node(NodeAddress):
        @property
        def has_tls(self) -> bool:
            credentials.handle_connect_error(ConnectionRefusedError(), NodeAddress(self.text))
            return True

    settings = resolve_settings("https://a:7100", "secret", None, (None, None, None))
    assert "secret" not in repr(settings)
    # Errors name the argument, not the environment variable.
    assert settings.tls.named_in == "ca_file"
    credentials = ClientCredentials(settings)
    assert credentials.get_tls_context(NodeAddress("https://a:7100")) is not None
    assert credentials.get_tls_context(Node("https://a:7100")) is not None
