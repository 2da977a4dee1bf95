"""Watching with all rows: whoever takes the events one by one has a copy that is right."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.catalogue.watching.registry import Watches
from heroctl_core.client.http_client import ServerSentEvent
from heroctl_core.errors import (
    CommandRejected,
    EpochChanged,
    HeroctlError,
    NodeFault,
    RightsChanged,
)
from heroctl_core.server.http import initial_sync, watching
from heroctl_core.state import events
from tests.harness.memory_node import ServedNode, serve

LONG_S = 10.0
READS_JOBS = {"resource": "job", "name": "*", "actions": ["read"]}


class Copy:
    """What a reader keeps of jobs: the rows, and the cursor from which it goes on."""

    def __init__(self) -> None:
        self.rows: dict[str, Any] = {}
        self.cursor = ""
        self.bookmarks: list[dict[str, Any]] = []
        self.count_of_reads = 0  # of all rows
        self._next: dict[str, Any] | None = None  # until they are whole

    def take(self, stream: Iterator[ServerSentEvent], until: Callable[[], bool]) -> None:
        """Events, as docs/reference/http.md says, until `until` is true at a bookmark."""
        for event in stream:
            if event.name == "rows":
                self._next, self.count_of_reads = {}, self.count_of_reads + 1
            elif event.name == "bookmark":
                self.bookmarks.append(event.body)
                self.rows, self._next = self.rows if self._next is None else self._next, None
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
    copy: Copy,
    until: Callable[[], bool] = lambda: True,
    token: str | None = None,
) -> Iterator[ServerSentEvent]:
    """The stream of a reader who comes, or comes back."""
    query = {"prefix": "jobs/", "rows": "1", "since": copy.cursor or None}
    stream = served.client(token).stream_events("/v1/watch", query)
    copy.take(stream, until)
    return stream


@pytest.fixture(autouse=True)
def quick_bookmarks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watching, "_BOOKMARK_INTERVAL_S", 0.02)


def test_rows_come_first_then_changes(served: ServedNode) -> None:
    """All of one revision, in the form of changes, and a bookmark from which it goes on."""
    served.node.jobs.put("web", {"replicas": 1}, labels={"team": "shop"})
    served.node.secrets.put("db", b"fake")
    now = served.node.revision
    stream = served.client().stream_events("/v1/watch", {"prefix": "jobs/", "rows": "1"})
    begin, row, bookmark = (next(stream) for _ in range(3))
    assert (begin.name, begin.cursor, begin.body) == ("rows", "", {"cursor": "", "revision": now})
    shown = served.client().get("/v1/jobs/web").body
    assert (row.name, row.cursor) == ("put", "")
    told = {"cursor": "", "revision": now, "action": "put", "kind": "job", "name": "web"}
    assert row.body == {**told, "value": shown}
    assert bookmark.name == "bookmark"
    assert bookmark.body == {"cursor": bookmark.cursor, "revision": now, "age_s": 0.0}
    served.node.jobs.delete("web")
    gone = next(e for e in stream if e.name != "bookmark")
    assert (gone.name, gone.body["revision"]) == ("delete", now + 1)
    assert gone.cursor.split(".")[2] == bookmark.cursor.split(".")[2]


def test_a_write_while_rows_are_read_is_in_the_copy(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A list followed by a watch misses it for ever; a watch followed by a list goes back."""
    jobs, rows = served.node.jobs, Watches.rows

    def write_behind(*args: Any, **kwargs: Any) -> Any:
        found = rows(*args, **kwargs)
        jobs.put("old", {"replicas": 2})
        jobs.put("new", {})
        jobs.delete("gone")
        return found

    monkeypatch.setattr(Watches, "rows", write_behind)
    for name in ("old", "gone"):
        jobs.put(name, {"replicas": 1})
    copy = Copy()
    follow(served, copy, lambda: "new" in copy.rows)
    assert copy.rows == {"old": {"replicas": 2}, "new": {}}


def test_who_comes_back_goes_on(served: ServedNode) -> None:
    """Without the rows that it has."""
    served.node.jobs.put("web", {})
    copy = Copy()
    follow(served, copy)
    served.node.jobs.put("api", {})
    served.node.jobs.delete("web")
    follow(served, copy, lambda: "api" in copy.rows)
    assert (copy.rows, copy.count_of_reads) == ({"api": {}}, 1)


def _forget(served: ServedNode) -> None:
    for number in range(40):
        served.node.jobs.put(f"job-{number}", {})
    served.node.jobs.delete("web")


def _restore(served: ServedNode) -> None:
    machine = served.node.replicator.machine
    served.node.replicator.call(lambda: machine.load([], revision=90, epoch=2, time_ms=1)).result(
        LONG_S
    )
    served.node.jobs.put("restored", {})


def _wipe(served: ServedNode) -> None:
    """Another cluster at the same address, which has come as far."""
    served.node.replicator.restore_id = "11" * 16
    machine = served.node.replicator.machine
    served.node.replicator.call(lambda: machine.load([], revision=0, epoch=1, time_ms=1)).result(
        LONG_S
    )
    for number in range(3):
        served.node.jobs.put(f"other-{number}", {})


@pytest.mark.parametrize("happens", [_forget, _restore, _wipe])
def test_who_cannot_go_on_gets_all_rows(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, happens: Callable[[ServedNode], None]
) -> None:
    """By itself, on the same way: the old copy has rows of which nobody will ever tell that they
    are gone."""
    monkeypatch.setattr(limits, "WATCH_EVENTS", 10)
    monkeypatch.setattr(events, "_CHUNK_EVENTS", 5)
    served.node.jobs.put("web", {})
    copy = Copy()
    follow(served, copy)
    happens(served)
    follow(served, copy)
    assert copy.count_of_reads == 2
    assert copy.rows.keys() == {job.name for job in served.node.jobs.list()}
    assert "web" not in copy.rows


def test_a_cursor_without_its_third_part_gives_all_rows(served: ServedNode) -> None:
    """One of a release before, or of a plain watch: it says nothing of what the reader has."""
    served.node.jobs.put("web", {})
    copy = Copy()
    copy.cursor = "1.1"
    follow(served, copy)
    assert (copy.count_of_reads, copy.rows) == (1, {"web": {}})


@pytest.mark.parametrize(
    ("before", "after"), [("web*", "*"), ("*", "web*")], ids=["more rights", "fewer rights"]
)
def test_other_rights_are_other_rows(served: ServedNode, before: str, after: str) -> None:
    """What a token may see now was not told when it was written, and of what it may see no more
    nobody tells the end."""
    served.node.jobs.put("web-1", {})
    served.node.jobs.put("api", {})
    text = served.token({**READS_JOBS, "name": before})
    copy = Copy()
    stream = follow(served, copy, token=text)
    served.node.acl.put_policy("test", [{**READS_JOBS, "name": after}])
    with pytest.raises(RightsChanged):
        list(stream)
    follow(served, copy, token=text)
    assert copy.rows.keys() == ({"web-1", "api"} if after == "*" else {"web-1"})


def test_another_token_with_the_same_rights_goes_on(served: ServedNode) -> None:
    """Tokens are exchanged now and then: nobody has to read all rows for that."""
    served.node.jobs.put("web", {})
    copy = Copy()
    follow(served, copy, token=served.token(READS_JOBS))
    other = served.node.acl.put_token("other", ["test"]).text
    follow(served, copy, token=other)
    assert copy.count_of_reads == 1


def test_a_reader_hears_how_old_the_copy_of_the_node_is(served: ServedNode) -> None:
    """A node that has lost its quorum tells changes no more, and must not look well."""
    copy = Copy()
    follow(served, copy)
    assert copy.bookmarks[-1]["age_s"] == 0.0
    served.node.replicator.go_read_only()
    stream = follow(served, copy, lambda: copy.bookmarks[-1]["age_s"] > 0.05)
    served.node.replicator.go_normal()
    copy.take(stream, lambda: copy.bookmarks[-1]["age_s"] == 0.0)


def test_a_reader_with_more_on_its_way_hears_no_age(served: ServedNode) -> None:
    """What it has may be hours old until all of that has come."""
    copy = Copy()
    follow(served, copy)
    served.node.jobs.put("web", {})
    follow(served, copy, lambda: "web" in copy.rows)
    assert [each["age_s"] for each in copy.bookmarks] == [0.0, None, 0.0]


def test_without_a_quorum_a_reader_begins_with_what_is_here(served: ServedNode) -> None:
    """And hears that it is old. One who has seen more is sent away: no copy goes back."""
    served.node.jobs.put("web", {})
    served.node.replicator.go_read_only()
    copy = Copy()
    follow(served, copy)
    assert copy.rows == {"web": {}}
    start, _, mark = copy.cursor.rpartition(".")
    copy.cursor = f"1.7.{mark}"
    assert start == "1.1"
    with pytest.raises(HeroctlError) as caught:
        follow(served, copy)
    assert caught.value.http_status == 503


def test_what_must_not_be_read_is_refused_before_the_stream(served: ServedNode) -> None:
    """With the status of a refusal."""
    text = served.token(READS_JOBS)
    with pytest.raises(CommandRejected, match="may not list secret") as caught:
        next(served.client(text).stream_events("/v1/watch", {"prefix": "secrets/", "rows": "1"}))
    assert caught.value.http_status == 403
    with pytest.raises(CommandRejected, match=r"EPOCH\.REVISION"):
        next(served.client().stream_events("/v1/watch", {"rows": "1", "since": "soon"}))


def test_a_few_read_rows_at_a_time(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """The others wait, hear that the node is still there, and get theirs."""
    monkeypatch.setattr(initial_sync, "_KEEPALIVE_INTERVAL_S", 0.01)
    rows, under_way, most = Watches.rows, [0], [0]

    def counted(*args: Any, **kwargs: Any) -> Any:
        cursor, found = rows(*args, **kwargs)

        def told() -> Iterator[Any]:
            under_way[0] += 1
            most[0] = max(most[0], under_way[0])
            yield from found
            under_way[0] -= 1

        return cursor, told()

    monkeypatch.setattr(Watches, "rows", counted)
    monkeypatch.setattr(initial_sync, "_CHUNK_BYTES", 1)
    for number in range(20):
        served.node.jobs.put(f"job-{number}", {})
    copies = [Copy() for _ in range(8)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda copy: follow(served, copy), copies))
    assert [len(copy.rows) for copy in copies] == [20] * 8
    assert 1 < most[0] <= limits.INITIAL_SYNCS


def test_who_does_not_read_keeps_nobody_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The only turn is taken from it."""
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
            copy = Copy()
            follow(served, copy)
            assert len(copy.rows) == 100


def test_a_restore_ends_the_reading_of_rows(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At once: half of them are of another state."""
    monkeypatch.setattr(initial_sync, "_CHUNK_BYTES", 1)
    for number in range(5):
        served.node.jobs.put(f"job-{number}", {"filling": "x" * 100_000})
    stream = served.client().stream_events("/v1/watch", {"rows": "1"})
    assert next(stream).name == "rows"
    _restore(served)
    with pytest.raises(EpochChanged):
        list(stream)


def test_a_server_that_stops_ends_the_reading_of_rows(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a word, as it does with changes."""
    monkeypatch.setattr(initial_sync, "_CHUNK_BYTES", 1)
    for number in range(50):
        served.node.jobs.put(f"job-{number}", {"filling": "x" * 100_000})
    stream = served.client().stream_events("/v1/watch", {"rows": "1"})
    assert next(stream).name == "rows"
    with ThreadPoolExecutor(1) as pool:
        ends = pool.submit(lambda: list(stream))
        served.server.close()
        assert isinstance(ends.exception(LONG_S), NodeFault)
