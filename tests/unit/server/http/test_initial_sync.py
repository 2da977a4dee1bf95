"""Watches with an initial sync: applying the events in order yields a correct local copy."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ServerSentEvent, limits
from heroctl_core.errors import (
    CommandRejected,
    EpochChanged,
    HeroctlError,
    NodeFault,
    RightsChanged,
)
from heroctl_core.server.http import initial_sync, watching
from heroctl_core.services.watching.registry import Watches
from heroctl_core.state import events
from tests.harness.in_memory.memory_node import ServedNode, serve

LONG_S = 10.0
READS_JOBS = {"resource": "job", "name": "*", "actions": ["read"]}


class WatchCache:
    """A client's copy of the jobs, and the cursor to resume from."""

    def __init__(self) -> None:
        self.rows: dict[str, Any] = {}
        self.cursor = ""
        self.bookmarks: list[dict[str, Any]] = []
        self.count_of_reads = 0  # The number of initial syncs.
        self._next: dict[str, Any] | None = None  # Holds the rows until the sync is complete.

    def consume(self, stream: Iterator[ServerSentEvent], until: Callable[[], bool]) -> None:
        """Apply events as docs/reference/http.md says, until `until` is true at a bookmark."""
        for event in stream:
            if event.name == "rows":
                self._next = {}
                self.count_of_reads = self.count_of_reads + 1
            elif event.name == "bookmark":
                self.bookmarks.append(event.body)
                self.rows = self.rows if self._next is None else self._next
                self._next = None
            else:
                rows = self.rows if self._next is None else self._next
                if event.name == "put":
                    rows[event.body["name"]] = event.body["value"]["spec"]
                else:
                    del rows[event.body["name"]]
            self.cursor = event.cursor or self.cursor
            if event.name == "bookmark" and until():
                return
        raise AssertionError("the stream has ended")


def follow(
    served: ServedNode,
    copy: WatchCache,
    until: Callable[[], bool] = lambda: True,
    token: str | None = None,
) -> Iterator[ServerSentEvent]:
    """Open or resume a watch, update `copy` from it, and return the stream."""
    query = {"prefix": "jobs/", "rows": "1", "since": copy.cursor or None}
    stream = served.client(token).stream_events("/v1/watch", query)
    copy.consume(stream, until)
    return stream


@pytest.fixture(autouse=True)
def quick_bookmarks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watching, "_BOOKMARK_INTERVAL_S", 0.02)


def test_initial_rows_precede_a_bookmark_and_later_changes(served: ServedNode) -> None:
    served.node.jobs.put("web", {"replicas": 1}, labels={"team": "shop"})
    served.node.secrets.put("db", b"fake")
    now = served.node.revision
    stream = served.client().stream_events("/v1/watch", {"prefix": "jobs/", "rows": "1"})
    begin, row, bookmark = (next(stream) for _ in range(3))
    assert (begin.name, begin.cursor, begin.body) == ("rows", "", {"cursor": "", "revision": now})
    document = served.client().get("/v1/jobs/web").body
    assert (row.name, row.cursor) == ("put", "")
    expected = {"cursor": "", "revision": now, "action": "put", "kind": "job", "name": "web"}
    assert row.body == {**expected, "value": document}
    assert bookmark.name == "bookmark"
    assert bookmark.body.pop("elapsed_s") >= 0
    assert bookmark.body == {"cursor": bookmark.cursor, "revision": now, "age_s": 0.0}
    served.node.jobs.delete("web")
    gone = next(e for e in stream if e.name != "bookmark")
    assert (gone.name, gone.body["revision"]) == ("delete", now + 1)
    assert gone.cursor.split(".")[2] == bookmark.cursor.split(".")[2]


def test_write_during_the_initial_sync_is_not_missed(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A list followed by a watch would miss it, and a watch followed by a list would go back."""
    jobs = served.node.jobs
    rows = Watches.rows

    def read_then_write(*args: Any, **kwargs: Any) -> Any:
        result = rows(*args, **kwargs)
        jobs.put("old", {"replicas": 2})
        jobs.put("new", {})
        jobs.delete("gone")
        return result

    monkeypatch.setattr(Watches, "rows", read_then_write)
    for name in ("old", "gone"):
        jobs.put(name, {"replicas": 1})
    copy = WatchCache()
    follow(served, copy, lambda: "new" in copy.rows)
    assert copy.rows == {"old": {"replicas": 2}, "new": {}}


def test_resumed_watch_skips_the_initial_sync(served: ServedNode) -> None:
    served.node.jobs.put("web", {})
    copy = WatchCache()
    follow(served, copy)
    served.node.jobs.put("api", {})
    served.node.jobs.delete("web")
    follow(served, copy, lambda: "api" in copy.rows)
    assert (copy.rows, copy.count_of_reads) == ({"api": {}}, 1)


def _compact_history(served: ServedNode) -> None:
    for number in range(40):
        served.node.jobs.put(f"job-{number}", {})
    served.node.jobs.delete("web")


def _restore(served: ServedNode) -> None:
    machine = served.node.replicator.machine
    served.node.replicator.call(lambda: machine.load([], revision=90, epoch=2, time_ms=1)).result(
        LONG_S
    )
    served.node.jobs.put("restored", {})


def _replace_cluster(served: ServedNode) -> None:
    """Simulate another cluster at the same address that has reached a similar revision."""
    served.node.replicator.restore_id = "11" * 16
    machine = served.node.replicator.machine
    served.node.replicator.call(lambda: machine.load([], revision=0, epoch=1, time_ms=1)).result(
        LONG_S
    )
    for number in range(3):
        served.node.jobs.put(f"other-{number}", {})


@pytest.mark.parametrize("disruption", [_compact_history, _restore, _replace_cluster])
def test_watch_that_cannot_resume_gets_a_full_sync(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, disruption: Callable[[ServedNode], None]
) -> None:
    """No delete event would ever arrive for the obsolete rows of the old copy."""
    monkeypatch.setattr(limits, "WATCH_EVENTS", 10)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    served.node.jobs.put("web", {})
    copy = WatchCache()
    follow(served, copy)
    disruption(served)
    follow(served, copy)
    assert copy.count_of_reads == 2
    assert copy.rows.keys() == {job.name for job in served.node.jobs.list()}
    assert "web" not in copy.rows


def test_two_part_cursor_triggers_a_full_sync(served: ServedNode) -> None:
    """A cursor from an older release or a plain watch does not identify the client's rows."""
    served.node.jobs.put("web", {})
    copy = WatchCache()
    copy.cursor = "1.1"
    follow(served, copy)
    assert (copy.count_of_reads, copy.rows) == (1, {"web": {}})


@pytest.mark.parametrize(
    ("before", "after"), [("web*", "*"), ("*", "web*")], ids=["more rights", "fewer rights"]
)
def test_changed_permissions_trigger_a_full_sync(
    served: ServedNode, before: str, after: str
) -> None:
    """No events exist for rows that became visible or invisible."""
    served.node.jobs.put("web-1", {})
    served.node.jobs.put("api", {})
    text = served.token({**READS_JOBS, "name": before})
    copy = WatchCache()
    stream = follow(served, copy, token=text)
    served.node.acl.put_policy("test", [{**READS_JOBS, "name": after}])
    with pytest.raises(RightsChanged):
        list(stream)
    follow(served, copy, token=text)
    assert copy.rows.keys() == ({"web-1", "api"} if after == "*" else {"web-1"})


def test_another_token_with_equal_permissions_resumes(served: ServedNode) -> None:
    """Rotating a token must not force a full sync."""
    served.node.jobs.put("web", {})
    copy = WatchCache()
    follow(served, copy, token=served.token(READS_JOBS))
    other = served.node.acl.put_token("other", ["test"]).text
    follow(served, copy, token=other)
    assert copy.count_of_reads == 1


def test_bookmark_reports_the_staleness_of_the_node(served: ServedNode) -> None:
    """A node without a quorum sends no more changes and must not look current."""
    copy = WatchCache()
    follow(served, copy)
    assert copy.bookmarks[-1]["age_s"] == 0.0
    served.node.replicator.go_read_only()
    stream = follow(served, copy, lambda: copy.bookmarks[-1]["age_s"] > 0.05)
    served.node.replicator.go_normal()
    copy.consume(stream, lambda: copy.bookmarks[-1]["age_s"] == 0.0)


def test_bookmark_has_no_age_while_changes_are_pending(served: ServedNode) -> None:
    """The client's copy may be hours old until they have arrived."""
    copy = WatchCache()
    follow(served, copy)
    served.node.jobs.put("web", {})
    follow(served, copy, lambda: "web" in copy.rows)
    assert [item["age_s"] for item in copy.bookmarks] == [0.0, None, 0.0]


def test_sync_without_a_quorum_never_moves_a_client_backward(served: ServedNode) -> None:
    served.node.jobs.put("web", {})
    served.node.replicator.go_read_only()
    copy = WatchCache()
    follow(served, copy)
    assert copy.rows == {"web": {}}
    start, _, marker = copy.cursor.rpartition(".")
    copy.cursor = f"1.7.{marker}"
    assert start == "1.1"
    with pytest.raises(HeroctlError) as caught:
        follow(served, copy)
    assert caught.value.http_status == 503


def test_denied_or_invalid_sync_is_rejected_before_streaming(served: ServedNode) -> None:
    text = served.token(READS_JOBS)
    with pytest.raises(CommandRejected, match="may not list secret") as caught:
        next(served.client(text).stream_events("/v1/watch", {"prefix": "secrets/", "rows": "1"}))
    assert caught.value.http_status == 403
    with pytest.raises(CommandRejected, match=r"EPOCH\.REVISION"):
        next(served.client().stream_events("/v1/watch", {"rows": "1", "since": "soon"}))


def test_concurrent_initial_syncs_are_limited(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(initial_sync, "_KEEPALIVE_INTERVAL_S", 0.01)
    rows = Watches.rows
    under_way = [0]
    most = [0]

    def count_syncs(*args: Any, **kwargs: Any) -> Any:
        cursor, result = rows(*args, **kwargs)

        def yield_rows() -> Iterator[Any]:
            under_way[0] += 1
            most[0] = max(most[0], under_way[0])
            yield from result
            under_way[0] -= 1

        return cursor, yield_rows()

    monkeypatch.setattr(Watches, "rows", count_syncs)
    monkeypatch.setattr(initial_sync, "_CHUNK_BYTES", 1)
    for number in range(20):
        served.node.jobs.put(f"job-{number}", {})
    copies = [WatchCache() for _ in range(8)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda copy: follow(served, copy), copies))
    assert [len(copy.rows) for copy in copies] == [20] * 8
    assert 1 < most[0] <= limits.INITIAL_SYNCS


def test_client_that_does_not_read_loses_its_sync_slot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_rows = initial_sync.InitialSyncSender._send_rows

    async def send_then_extend_timeout(*arguments: Any) -> None:
        try:
            await send_rows(*arguments)
        finally:  # On a busy machine, the short timeout would also end the next client's sync.
            monkeypatch.setattr(initial_sync, "_READ_TIMEOUT_S", LONG_S)

    monkeypatch.setattr(initial_sync.InitialSyncSender, "_send_rows", send_then_extend_timeout)
    monkeypatch.setattr(limits, "INITIAL_SYNCS", 1)
    monkeypatch.setattr(initial_sync, "_READ_TIMEOUT_S", 0.3)
    with serve(tmp_path) as served:
        for number in range(100):
            served.node.jobs.put(f"job-{number}", {"filling": "x" * 100_000})
        host, _, port = served.address.partition(":")
        with socket.create_connection((host, int(port)), LONG_S) as slow:
            token = f"Authorization: Bearer {served.token()}"
            slow.sendall(f"GET /v1/watch?rows=1 HTTP/1.1\r\n{token}\r\n\r\n".encode())
            assert slow.recv(12) == b"HTTP/1.1 200"
            copy = WatchCache()
            follow(served, copy)
            assert len(copy.rows) == 100


def test_restore_aborts_an_initial_sync(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rows sent so far belong to the previous state."""
    monkeypatch.setattr(initial_sync, "_CHUNK_BYTES", 1)
    for number in range(5):
        served.node.jobs.put(f"job-{number}", {"filling": "x" * 100_000})
    stream = served.client().stream_events("/v1/watch", {"rows": "1"})
    assert next(stream).name == "rows"
    _restore(served)
    with pytest.raises(EpochChanged):
        list(stream)


def test_shutdown_aborts_an_initial_sync_with_an_error(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(initial_sync, "_CHUNK_BYTES", 1)
    for number in range(50):
        served.node.jobs.put(f"job-{number}", {"filling": "x" * 100_000})
    stream = served.client().stream_events("/v1/watch", {"rows": "1"})
    assert next(stream).name == "rows"
    with ThreadPoolExecutor(1) as pool:
        ends = pool.submit(lambda: list(stream))
        served.server.close()
        assert isinstance(ends.exception(LONG_S), NodeFault)
