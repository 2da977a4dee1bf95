"""Reading, calling and watching extension tables over HTTP."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from heroctl_core import HeroctlError, limits
from heroctl_core.client.wire import new_request_id
from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.state.extensions import CallStamp, Extension, Refusal, Reply
from heroctl_core.state.table_view import TableView
from tests.harness.in_memory.memory_node import ServedNode, serve

FLAGS = "/v1/extensions/flags"


def apply_flag(_rows: TableView, payload: bytes, stamp: CallStamp) -> Any:
    """Store a flag and the call's revision for `NAME=STATE`, or delete it for `NAME=`."""
    name, _, state = payload.partition(b"=")
    if payload == b"?":
        return Reply({}, b"\xff")
    if not name:
        return Refusal("conflict", "a flag needs a name")
    return {name.decode(): b"%b %d" % (state, stamp.revision) if state else None}


@pytest.fixture
def served(tmp_path: Any) -> Iterator[ServedNode]:
    with serve(tmp_path, extensions=[Extension("flags", apply_flag)]) as node:
        yield node


def call_body(payload: bytes) -> dict[str, str]:
    return {"payload": b64encode(payload).decode()}


def expected_row(name: str, content: bytes) -> dict[str, str]:
    return {"kind": "ext-flags", "name": name, "row": b64encode(content).decode()}


def test_extension_table_can_be_called_read_and_paginated(served: ServedNode) -> None:
    client = served.client()
    for payload in (b"dark=\xff\x00", b"b/beta=on", b"a=on"):
        client.request("POST", FLAGS, body=call_body(payload))
    assert client.get(FLAGS, {"key": "dark"}).body["items"] == [expected_row("dark", b"\xff\x00 1")]
    assert client.get(FLAGS, {"key": "other"}).body == {
        "kind": "ext-flags", "items": [], "next": None,
    }  # fmt: skip
    first = client.get(FLAGS, {"limit": 2}).body
    assert [item["name"] for item in first["items"]] == ["a", "b/beta"]
    rest = client.get(FLAGS, {"limit": 2, "after": first["next"]}).body
    assert ([item["name"] for item in rest["items"]], rest["next"]) == (["dark"], None)
    assert [i["name"] for i in client.get(FLAGS, {"prefix": "b/"}).body["items"]] == ["b/beta"]


def test_result_is_returned_until_it_is_evicted(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "RESULTS_BYTES", 1)
    client = served.client()
    bodies = [
        client.request("POST", FLAGS, body=call_body(b"?"), request_id=n).body for n in "aaba"
    ]
    first = {"revision": 1, "result": "/w=="}
    second = {"revision": 2, "result": "/w=="}
    assert bodies == [first, first, second, {"revision": 1, "is_result_evicted": True}]
    assert client.extensions["flags"].call(b"?", request_id="b").result == b"\xff"
    with pytest.raises(HeroctlError, match="no longer stored"):
        _ = client.extensions["flags"].call(b"?", request_id="a").result


def test_repeated_call_is_applied_once(served: ServedNode) -> None:
    client = served.client()
    once = new_request_id().hex()
    answers = [
        client.request("POST", FLAGS, body=call_body(b"dark=on"), request_id=once) for _ in range(2)
    ]
    assert [answer.body for answer in answers] == [{"revision": 1}] * 2
    assert served.node.extensions["flags"].get("dark") == b"on 1"


def test_extension_table_can_be_watched(served: ServedNode) -> None:
    client = served.client()
    client.request("POST", FLAGS, body=call_body(b"dark=on"))
    stream = served.client().stream_events("/v1/watch", {"prefix": "ext-flags/", "rows": "1"})
    assert [next(stream).name for _ in range(3)] == ["rows", "put", "bookmark"]
    client.request("POST", FLAGS, body=call_body(b"dark="))
    gone = next(event for event in stream if event.name != "bookmark")
    assert (gone.name, gone.body["value"]) == ("delete", expected_row("dark", b"on 1"))


@pytest.mark.parametrize(
    ("body", "reason", "message"),
    [
        (call_body(b"=on"), "conflict", "a flag needs a name"),
        ({"payload": "no base64!"}, "invalid", "payload is not base64"),
        ({"payload": 5}, "invalid", "payload is a number, not text"),
        ({}, "invalid", "payload is missing"),
        (call_body(b"\xff=on"), "invalid", "cannot apply this payload"),
    ],
)
def test_rejected_or_malformed_call_changes_nothing(
    served: ServedNode, body: dict[str, Any], reason: str, message: str
) -> None:
    with pytest.raises(CommandRejected, match=message) as caught:
        served.client().request("POST", FLAGS, body=body)
    assert caught.value.reason == reason
    assert served.node.revision == 0


def test_extension_routes_enforce_permissions(served: ServedNode) -> None:
    """A token cannot probe for tables that it may not read, and reading does not allow calls."""
    reads = served.client(
        served.token({"resource": "extension", "name": "fl*", "actions": ["read"]})
    )
    assert reads.get(FLAGS).body["items"] == []
    with pytest.raises(CommandRejected, match="flat has no rows, and no member has registered"):
        reads.get("/v1/extensions/flat")
    for call in (
        lambda: reads.get("/v1/extensions/other"),
        lambda: reads.request("POST", FLAGS, body=call_body(b"dark=on")),
    ):
        with pytest.raises(CommandRejected) as caught:
            call()
        assert caught.value.reason == "denied"
    with pytest.raises(UsageError, match="key selects a single row"):
        reads.get(FLAGS, {"key": "dark", "prefix": "d"})
