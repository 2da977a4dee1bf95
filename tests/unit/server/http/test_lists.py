"""`X-Heroctl-Rows`: a list of several pages is one response, from one revision."""

from __future__ import annotations

import asyncio
import gc
import json
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse, IncompleteRead
from itertools import count, product
from pathlib import Path
from typing import Any
from weakref import WeakSet

import pytest

from heroctl_core import Client, Denied, Job, Setting, Unreachable
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.responses import stored_lists
from heroctl_core.server import pages
from heroctl_core.server.http import lists
from heroctl_core.server.http.connection import ApiConnection
from heroctl_core.state.extensions import Extension
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.raw_http import send_raw

NAMES = "bcdefghij"
READ_SETTINGS = {"resource": "setting", "name": "*", "actions": ["read"]}
AfterPage = Callable[[Callable[[], object]], None]
OpenList = Callable[..., HTTPResponse]


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """Serve nine settings in pages of three."""
    monkeypatch.setattr(pages, "PAGE_ITEMS", 3)
    monkeypatch.setattr("heroctl_core.client.blocking.resources._PAGE_ITEMS", 3)
    monkeypatch.setattr(lists, "_KEEPALIVE_S", 0.01)
    fill = Extension("fill", lambda _rows, payload, _stamp: dict.fromkeys(NAMES, payload))
    with serve(tmp_path, extensions=[fill]) as node:
        for name in NAMES:
            node.node.settings.put(name, 0)
        yield node


@pytest.fixture
def after_page(monkeypatch: pytest.MonkeyPatch) -> AfterPage:
    """Return a function that makes the node run an action whenever it has read a page."""

    def install(action: Callable[[], object]) -> None:
        take = pages._take_page
        monkeypatch.setattr(pages, "_take_page", lambda *page: (take(*page), action())[0])

    return install


@pytest.fixture
def open_list(served: ServedNode) -> Iterator[OpenList]:
    """Return a function that requests the settings, and reads only the head of the response."""
    with ExitStack() as stack:

        def request(token: str, rows: str = "100") -> HTTPResponse:
            connection = HTTPConnection(served.address, timeout=DEADLINE_S)
            stack.enter_context(closing(connection))
            headers = {"Authorization": f"Bearer {token}", "X-Heroctl-Rows": rows}
            connection.request("GET", "/v1/settings", headers=headers)
            return connection.getresponse()

        yield request


@pytest.fixture
def resume_streams(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Hold each stream after its first page, until the returned function is called."""
    write = lists._write_part
    resumed = asyncio.Event()
    loops = []

    async def write_and_wait(exchange: Any, part: bytes) -> None:
        loops.append(asyncio.get_running_loop())
        await write(exchange, part)
        if part.strip():
            await resumed.wait()

    monkeypatch.setattr(lists, "_write_part", write_and_wait)
    return lambda: wait(lambda: loops)[0].call_soon_threadsafe(resumed.set)


def join_names(rows: Any) -> str:
    return "".join(row.name for row in rows)


@pytest.mark.parametrize("page_bytes", [pages.PAGE_BYTES, 200])
@pytest.mark.parametrize("is_old_node", [False, True])
def test_client_and_node_select_the_same_rows(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, page_bytes: int, is_old_node: bool
) -> None:
    monkeypatch.setattr(pages, "PAGE_BYTES", page_bytes)
    if is_old_node:
        monkeypatch.setattr(Client, "_get_list", lambda cp, path, query, *_: cp.get(path, query))
    client = served.client()
    for after, before, limit in product((None, "c"), (None, "a", "z"), (None, 3, 4, 9)):
        options = {"after": after, "before": before, "limit": limit}
        assert client.settings.page(**options) == served.node.settings.page(**options), options
    assert len(TypedApi(client).settings.list_all()["items"]) == len(NAMES)


@pytest.mark.parametrize("before", [None, "zz"])
def test_writes_during_a_list_are_not_seen(
    served: ServedNode, after_page: AfterPage, before: str | None
) -> None:
    expected = served.node.settings.list()
    after_page(lambda: [served.node.settings.put(name, 1) for name in "abjz"])
    assert served.client().settings.page(before=before) == expected


def test_total_is_from_the_same_revision(served: ServedNode, after_page: AfterPage) -> None:
    after_page(lambda: served.node.settings.put("z", 1))
    page = TypedApi(served.client()).settings.list_all()
    assert page["total"] == len(page["items"]) == len(NAMES)


def test_extension_rows_are_from_one_revision(served: ServedNode, after_page: AfterPage) -> None:
    table = served.node.extensions["fill"]
    table.call(b"old")
    expected = table.list()
    after_page(lambda: table.call(b"new"))
    assert served.client().extensions["fill"].list() == expected


def test_tokens_are_from_one_revision(served: ServedNode, after_page: AfterPage) -> None:
    served.token()
    for name in NAMES:
        served.node.acl.put_token(name, ["test"])
    after_page(lambda: served.node.acl.put_token("z", ["test"]))
    assert join_names(served.client().acl.tokens.list()) == NAMES + "test"


def test_changed_permissions_restart_the_list(served: ServedNode, after_page: AfterPage) -> None:
    client = served.client(served.token(READ_SETTINGS))
    denials = [{**READ_SETTINGS, "name": name, "effect": "deny"} for name in "bj"]
    after_page(lambda: served.node.acl.put_policy("test", [READ_SETTINGS, *denials]))
    assert join_names(client.settings.list()) == NAMES[1:-1]


def test_unrelated_permissions_do_not_end_a_list(served: ServedNode, after_page: AfterPage) -> None:
    client = served.client(served.token(READ_SETTINGS))
    rules = ({**READ_SETTINGS, "resource": "job", "name": f"job-{n}"} for n in count())
    after_page(lambda: served.node.acl.put_policy("test", [READ_SETTINGS, next(rules)]))
    assert join_names(client.settings.list()) == NAMES


def test_revoked_token_gets_no_further_rows(served: ServedNode, after_page: AfterPage) -> None:
    client = served.client(served.token(READ_SETTINGS))
    tokens = served.node.acl.tokens
    after_page(lambda: [tokens.delete(token.name) for token in tokens.list()])
    with pytest.raises(Denied):
        client.settings.list()


def test_queued_list_holds_no_view_and_delays_no_other_caller(
    served: ServedNode,
    open_list: OpenList,
    resume_streams: Callable[[], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def count_views() -> int:
        if sysconfig.get_config_var("Py_GIL_DISABLED"):
            gc.collect()  # Otherwise an object is not freed while the thread that made it sleeps.
        return len(views)

    views: WeakSet[object] = WeakSet()
    pin = pages.PinnedView
    monkeypatch.setattr(pages, "PinnedView", lambda: views.add(view := pin()) or view)
    token = served.token()
    *_, queued = [open_list(token) for _ in range(lists.LIST_STREAMS)]
    assert queued.read(2) == b"  "
    wait(lambda: count_views() == lists.LIST_STREAMS - 1)
    other = open_list(served.node.acl.put_token("other", ["test"]).text)
    wait(lambda: other.read(1) == b"{")
    assert join_names(served.client(token).settings.list("b")) == "b"
    served.node.settings.put("z", 1)
    resume_streams()
    assert json.load(queued)["items"][-1]["name"] == "z"


def test_within_ends_a_queued_list(
    served: ServedNode, open_list: OpenList, resume_streams: Callable[[], None]
) -> None:
    token = served.token()
    for _ in range(lists.LIST_STREAMS):
        open_list(token)
    with Client(served.address, token=token) as client:
        with pytest.raises(Unreachable):
            client.within(0.2).settings.list()
        resume_streams()
        assert join_names(client.settings.list()) == NAMES


def test_stalled_readers_are_dropped_and_free_their_slots(
    served: ServedNode, open_list: OpenList, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = served.token()
    write = ApiConnection.write

    def fill_buffer(connection: ApiConnection, data: bytes) -> None:
        write(connection, data)
        if b'"items"' in data:
            connection.pause_writing()

    with monkeypatch.context() as patch:
        patch.setattr(lists, "STALL_TIMEOUT_S", 0.01)
        patch.setattr(ApiConnection, "write", fill_buffer)
        for _ in range(lists.LIST_STREAMS):
            with pytest.raises((IncompleteRead, ConnectionError)):
                open_list(token).read()
    assert json.load(open_list(token, "7"))["next"] == NAMES[6]


def test_invalid_row_count_is_refused(served: ServedNode, open_list: OpenList) -> None:
    token = served.token()
    assert {open_list(token, rows).status for rows in ("", "0", "-1", "all", "9" * 19)} == {400}


def fetch_stored_form(served: ServedNode, path: str, token: str) -> tuple[str, bytes]:
    headers = {"X_Heroctl_Rows": "100", "X_Heroctl_Form": stored_lists.STORED_FORM}
    _, head, body = send_raw(served, "GET", path, Authorization=f"Bearer {token}", **headers)
    return head["Content-Type"], body


@pytest.mark.parametrize("prefix", ["", "b"])
def test_node_decodes_no_value_for_a_client(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, prefix: str
) -> None:
    node = served.node
    node.jobs.put("b", {"image": "é"}, labels={"team": "a"})
    node.submit(node.jobs.status_command("b", {"running": 1})).result()
    expected = node.settings.list(prefix), node.jobs.list(prefix)
    for service in (node.settings, node.jobs):
        monkeypatch.setattr(type(service), "_build_value", None)
    client = served.client()
    assert (client.settings.list(prefix), client.jobs.list(prefix)) == expected


@pytest.mark.parametrize("prefix", ["", "b"])
def test_stored_form_shows_no_more_than_json(served: ServedNode, prefix: str) -> None:
    """Earlier versions and sealed values need the permission to read."""
    node = served.node
    for text in ("former", "current"):
        node.settings.put("b", text)
        node.jobs.put("b", {"image": text})
        node.secrets.put("b", text)
    node.submit(node.jobs.status_command("b", {})).result()
    token = served.token({"resource": "*", "name": "*", "actions": ["list"]})
    for collection, value_type in (("settings", Setting), ("jobs", Job)):
        getattr(node, collection).list()
        _, body = fetch_stored_form(served, f"/v1/{collection}?prefix={prefix}", token)
        assert b"current" in body and b"former" not in body
        fields = stored_lists.decode_page(body)["items"][0]
        assert fields.keys() <= {*value_type.__slots__, "created_revision"}
    assert fetch_stored_form(served, "/v1/secrets", token)[0] == "application/json"


def test_incomplete_stored_form_is_not_taken_for_a_list(served: ServedNode) -> None:
    _, body = fetch_stored_form(served, "/v1/settings", served.token())
    assert len(stored_lists.decode_page(b"  " + body)["items"]) == len(NAMES)
    for length in range(len(body)):
        with pytest.raises(ValueError, match="no end"):
            stored_lists.decode_page(body[:length])


def test_short_list_takes_no_view_and_sees_every_write(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = served.client().settings
    settings.list()
    monkeypatch.setattr(pages, "PinnedView", None)
    settings.put("b2", 1)
    assert join_names(settings.list("b")) == "bb2"
    settings.delete("b")
    page = served.client().get("/v1/settings", {"limit": 2, "after": "b2"}).body
    assert ([item["name"] for item in page["items"]], page["next"]) == (["c", "d"], "d")
    assert page["total"] == len(NAMES)


def test_page_decodes_only_its_own_rows(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = served.node.settings
    monkeypatch.setattr(pages, "PAGE_BYTES", 1)
    built = []
    build = settings._build_value
    monkeypatch.setattr(settings, "_build_value", lambda *row: built.append(row[0]) or build(*row))
    assert served.client().get("/v1/settings").body["next"] == "b"
    assert built == ["b"]
