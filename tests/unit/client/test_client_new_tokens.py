"""A token is replaced while a program runs: its file has the new one before the old one ends."""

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
from tests.harness.memory_node import ServedNode, serve
from tests.harness.scripted_node import ScriptedNode

EVERYTHING = {"resource": "*", "name": "*", "actions": ["*"]}


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    """A node."""
    with serve(tmp_path) as node:
        yield node


@pytest.fixture
def replace(served: ServedNode, tmp_path: Path) -> Callable[[], None]:
    """Gives the program another token, and ends the one that it had."""
    acl, file, names = served.node.acl, tmp_path / "token", ["0"]
    acl.put_policy("all", [EVERYTHING])
    file.touch(0o600)
    file.write_text(acl.put_token("0", ["all"]).text or "")

    def replace() -> None:
        names.append(str(len(names)))
        new = tmp_path / "new"
        new.touch(0o600)
        new.write_text(acl.put_token(names[-1], ["all"]).text or "")
        new.replace(file)
        acl.delete_token(names[-2])

    return replace


def test_no_thread_hears_of_a_new_token(
    served: ServedNode, replace: Callable[[], None], tmp_path: Path
) -> None:
    """All of them meet the end of the old one at the same moment."""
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
                replace()
                ended.wait(0.05)
            ended.set()
            assert all(each.result() for each in reading)


def test_a_copy_and_a_watch_live_longer_than_their_token(
    served: ServedNode, replace: Callable[[], None], tmp_path: Path
) -> None:
    """Readers of the copy see its rows at every moment."""
    jobs = served.node.jobs
    jobs.put("web", {})
    with (
        Client(served.address, token_file=tmp_path / "token") as cp,
        cp.jobs.follow() as copy,
        cp.watch("jobs/") as watch,
    ):
        changes = iter(watch)
        for number in range(5):
            replace()
            revision = jobs.put("web", {"number": number}).revision
            while copy.revision < revision:
                assert "web" in copy
            assert next(changes).revision == revision


def test_who_watches_does_not_hear_that_a_token_expired(tmp_path: Path) -> None:
    """Its node ends the stream; the next one is begun with what the file has by then."""
    begun = (
        b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
        b'event: bookmark\nid: 1.1\ndata: {"age_s":0}\n\n'
    )
    end = b'event: end\ndata: {"reason":"denied","detail":"token ci expired","status":401}\n\n'
    put = b'event: delete\nid: 1.2\ndata: {"cursor":"1.2","revision":2,"action":"delete","kind":'
    put += b'"setting","name":"a","value":{"name":"a","value":1,"meta":{"version":1,"revision":1,'
    put += b'"created_at":"2026-01-01T00:00:00Z","modified_at":"2026-01-01T00:00:00Z"}}}\n\n'
    node = ScriptedNode(begun + end, begun + put)
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("token")
    with closing(node), Client(node.address, token_file=file).watch("settings/") as watch:
        assert next(iter(watch)).revision == 2


def sockets() -> int:
    """How many this process has open."""
    return sum(path.is_socket() for path in Path("/proc/self/fd").iterdir())


def test_a_watch_of_asyncio_closes_the_streams_that_it_leaves(
    served: ServedNode, replace: Callable[[], None], tmp_path: Path
) -> None:
    """The loop would keep each of them open."""

    async def main() -> None:
        cp = AsyncClient(served.address, token_file=tmp_path / "token")
        async with cp, await cp.watch("jobs/") as watch:
            changes, before = aiter(watch), sockets()
            for number in range(4):
                coming = asyncio.ensure_future(anext(changes))
                await asyncio.sleep(0)  # it waits in the stream that ends now
                replace()
                revision = served.node.jobs.put("web", {"number": number}).revision
                assert (await coming).revision == revision
            assert sockets() <= before + 2  # the last one may be closing

    asyncio.run(main())


def test_nothing_is_open_after_close(served: ServedNode) -> None:
    """Also of locks, which have connections of their own."""
    with Client(f"unix:{served.socket}") as cp:
        cp.jobs.put("web", {})
        with cp.lock("deploy"):
            pass
    assert not (cp._calls._pools or cp._cache_sources.calls._pools)


def test_a_token_is_never_sent_without_tls() -> None:
    """Also when another thread finds at this moment that the files may have been renewed."""

    class Node(NodeAddress):
        @property
        def has_tls(self) -> bool:
            credentials.handle_connect_error(ConnectionRefusedError(), NodeAddress(self.text))
            return True

    found = resolve_settings("https://a:7100", "secret", None, (None, None, None))
    assert "secret" not in repr(found)
    assert found.tls.named_in == "ca_file"  # what a program names, and not its environment
    credentials = ClientCredentials(found)
    assert credentials.get_tls_context(NodeAddress("https://a:7100")) is not None
    assert credentials.get_tls_context(Node("https://a:7100")) is not None
