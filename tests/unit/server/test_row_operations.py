"""The kind `ext-NAME` in reads, checks and transactions, with and without the extension's code."""

from __future__ import annotations

import threading
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    Client,
    CommandRejected,
    Conflict,
    Denied,
    Extension,
    Invalid,
    NotFound,
    Reply,
    TooLarge,
)
from heroctl_core.state import saved_copy
from heroctl_core.state.compatibility import PREVIOUS_RELEASE_SCHEMA
from heroctl_core.state.extensions import BUILTIN_SECTIONS, SHARED_CONFIG
from heroctl_core.state.outcome import Applied
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import DEADLINE_S

HEAD = saved_copy.Head((), 0, has_survivor_data=False, saved_ms=1).encode()
FILES = Extension("files", lambda _rows, payload, _stamp: {saved_copy.HEAD: payload})
NOTES = Extension("notes", lambda _rows, payload, _stamp: Reply({"note": payload}, b"done"))


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    """Return a node that does not have the code of the extension `tenants`."""
    with serve(tmp_path, extensions=[NOTES, FILES]) as node:
        yield node


@pytest.fixture
def client(served: ServedNode) -> Client:
    return served.client()


def put(key: str, row: bytes = b"1", **fields: Any) -> dict[str, Any]:
    operation = {"action": "put", "kind": "ext-tenants", "name": key, "version": 2}
    return operation | {"row": b64encode(row).decode()} | fields


def send(client: Client, route: str, *operations: dict[str, Any]) -> Any:
    return client.request("POST", f"/v1/{route}", body={"operations": list(operations)}).body


def read(client: Client, *keys: str) -> Any:
    return send(
        client, "read", *({"action": "get", "kind": "ext-tenants", "name": k} for k in keys)
    )


def test_member_without_the_code_restores_lists_and_reads_rows(client: Client) -> None:
    table = client.extensions["tenants"]
    with pytest.raises(NotFound, match="tenants has no rows"):
        table.list()
    assert read(client, "acme") == {"items": [], "refused": [], "next": None}
    send(client, "transaction", put("acme", expect=0), put("eu/a b", b""))
    assert [(row.name, row.row) for row in table.list()] == [("acme", b"1"), ("eu/a b", b"")]
    assert (table.get("acme"), table.get("absent")) == (b"1", None)
    assert client.get("/v1/extensions").body["items"][-1] == {
        "name": "tenants", "rows": 2, "version": 2, "members": [],
    }  # fmt: skip
    assert client.audit.list()[-1].what == ("put ext-tenants acme", "put ext-tenants eu/a b")


def test_digest_takes_the_place_of_a_revision(client: Client) -> None:
    send(client, "transaction", put("acme"))
    [document] = read(client, "acme", "absent")["items"]
    change = put("acme", b"2", expect=document["meta"]["digest"])
    assert send(client, "check", change)["items"] == []
    assert client.extensions["tenants"].get("acme") == b"1"
    send(client, "transaction", change)
    assert client.extensions["tenants"].get("acme") == b"2"
    with pytest.raises(Conflict, match="operation 2: ext-tenants acme has changed"):
        send(client, "transaction", put("other"), change)
    assert client.extensions["tenants"].get("other") is None


@pytest.mark.parametrize(
    ("operation", "reason", "message"),
    [
        (put("acme", expect=0), "conflict", "ext-tenants acme already exists"),
        (put("new", expect="0" * 32), "conflict", "has changed"),
        (put("new", expect=7), "invalid", "expect must be 0, or the digest"),
        (put("new", version=1), "invalid", "but its table has version 2"),
        (put("new", version=3), "invalid", "but its table has version 2"),
        (put("new", kind="ext-empty", version=0), "invalid", "must be positive"),
        (put("new", version="2"), "invalid", "version is text"),
        (put("new") | {"row": "?"}, "invalid", "row is not base64"),
        (put("new", value=1), "invalid", "unknown field value"),
        (put("a\nb"), "invalid", "control or invisible"),
        (put("new", bytes(200_000)), "too_large", "the limit is"),
        (put("acme", action="delete"), "invalid", "supports only the actions call and put"),
        (put("writer", kind="ext-files", version=1), "invalid", "data of snapshot hooks"),
        (put("head", HEAD, kind="ext-empty"), "invalid", "data of snapshot hooks"),
    ],
)
def test_check_and_transaction_refuse_the_same_rows(
    client: Client, operation: dict[str, Any], reason: str, message: str
) -> None:
    client.extensions["files"].call(HEAD)
    revision = send(client, "transaction", put("acme"))["revision"]
    [problem] = send(client, "check", operation)["items"]
    assert problem["reason"] == reason and message in problem["detail"]
    with pytest.raises(CommandRejected, match=message) as caught:
        send(client, "transaction", put("first"), operation)
    assert (caught.value.reason, client.status().revision) == (reason, revision)


@pytest.mark.parametrize("kind", [SHARED_CONFIG, *BUILTIN_SECTIONS, "ext-A"])
@pytest.mark.parametrize("route", ["read", "check", "transaction"])
def test_built_in_tables_are_not_kinds_of_rows(client: Client, route: str, kind: str) -> None:
    named = {"action": "get", "kind": kind, "name": "key"}
    with pytest.raises(Invalid, match=r"allowed: .*ext-NAME"):
        send(client, route, named if route == "read" else put("key", kind=kind))
    with pytest.raises(NotFound):
        client.extensions[kind.removeprefix("ext-")].list()


@pytest.mark.parametrize("resources", [["extension"], ["snapshot"], ["extension", "snapshot"]])
def test_restore_of_a_row_needs_two_permissions(served: ServedNode, resources: list[str]) -> None:
    actions = {"extension": ["write"], "snapshot": ["restore"]}
    rules = [{"resource": each, "name": "*", "actions": actions[each]} for each in resources]
    client = served.client(served.token(*rules))
    reasons = [problem["reason"] for problem in send(client, "check", put("acme"))["items"]]
    if len(resources) == 1:
        assert reasons == ["denied"]
        with pytest.raises(Denied):
            send(client, "transaction", put("acme"))
    else:
        assert reasons == []
        send(client, "transaction", put("acme"))
    assert [problem["reason"] for problem in read(client, "acme")["refused"]] == ["denied"]


def test_list_shows_only_permitted_extensions(served: ServedNode, client: Client) -> None:
    send(client, "transaction", put("acme"), put("a", kind="ext-other"))
    reader = served.client(
        served.token({"resource": "extension", "name": "t*", "actions": ["list"]})
    )
    assert [item["name"] for item in reader.get("/v1/extensions").body["items"]] == ["tenants"]


def test_check_reports_a_member_of_the_previous_release(
    served: ServedNode, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    raft = served.node.replicator
    status = replace(raft.status(), _schemas=(("old", PREVIOUS_RELEASE_SCHEMA),))
    monkeypatch.setattr(raft, "status", lambda: status)
    [problem] = send(client, "check", put("acme"))["items"]
    assert problem["status"] == 503 and "node old may run the previous release" in problem["detail"]


def test_full_state_refuses_only_rows_that_grow_it(served: ServedNode, client: Client) -> None:
    send(client, "transaction", put("acme", b"12"))
    served.node._command_writer.max_state_bytes = 1
    send(client, "transaction", put("acme", b"1"))
    with pytest.raises(TooLarge):
        send(client, "transaction", put("new", kind="ext-other"))


def test_client_sends_a_call_in_a_transaction_or_submits_it(client: Client) -> None:
    notes = client.extensions["notes"]
    parts = [notes.call_command(b"first"), client.secrets.put_command("key", "k", expect=0)]
    revision = client.transaction(parts, request_id="once").revision
    assert client.transaction(parts, request_id="once").revision == revision
    with pytest.raises(Conflict):
        client.transaction([notes.call_command(b"second"), parts[1]])
    assert (notes.get("note"), client.secrets.get("key").revision) == (b"first", revision)
    outcome = client.submit(notes.call_command(b"third")).result(DEADLINE_S)
    assert outcome == Applied(revision + 1, b"done")


def test_slow_call_in_a_transaction_does_not_delay_other_clients(tmp_path: Path) -> None:
    has_started = threading.Event()
    may_finish = threading.Event()

    def apply(*_: object) -> dict[str, bytes]:
        has_started.set()
        may_finish.wait(DEADLINE_S)
        return {}

    with serve(tmp_path, extensions=[Extension("slow", apply)]) as served:
        client = served.client()
        with ThreadPoolExecutor(1) as pool:
            slow = pool.submit(client.transaction, [client.extensions["slow"].call_command(b"")])
            assert has_started.wait(DEADLINE_S)
            other = served.client()
            written = other.transaction([other.settings.put_command("a", 1)])
            may_finish.set()
            assert (written.revision, slow.result().revision) == (1, 2)
