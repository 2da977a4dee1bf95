"""One typed function provides the validation, the description and the retry rule of a route."""

from __future__ import annotations

from typing import Annotated, Any, cast

import pytest

from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.server.declaration import operation
from heroctl_core.server.node_interface import ApiNode
from heroctl_core.server.openapi import build_openapi_document
from heroctl_core.server.query import Consistency, integer
from heroctl_core.server.route import Retry, Route
from heroctl_core.server.schemas import Json
from heroctl_core.server.wire import ApiCall, ApiReply
from heroctl_core.services.access_control.authorization import OPERATOR, Actor

Copies = Annotated[int, integer("the number of copies", 9)]


@operation(
    "PUT /v1/notes/{name}",
    permission="any token",
    body="note",
    retry=Retry.WITH_KEY,
    returns={"text tags?": str},
)
def put_note(
    name: str, consistency: Consistency, copies: Copies = 1, *, text: str, pinned: bool = True
) -> Json:
    """Store a note."""
    return {"arguments": (name, consistency, copies, text, pinned)}


def do_nothing() -> Json:
    return {}


def send(route: Route, body: Any, **query: str) -> ApiReply:
    route.check_query(query)
    route.check_body(body, "a")
    call = ApiCall({"name": "a"}, query, body, None, None)
    return cast("ApiReply", route.run(cast("ApiNode", None), OPERATOR, call))


def test_arguments_come_from_the_path_the_query_and_the_body() -> None:
    reply = send(put_note, {"text": "", "pinned": False}, copies="3", consistency="stale")
    assert (reply.body["arguments"], reply.stale) == (("a", "stale", 3, "", False), True)


def test_absent_and_null_values_select_the_defaults() -> None:
    reply = send(put_note, {"text": "x", "pinned": None})
    assert (reply.body["arguments"], reply.stale) == (("a", "linearizable", 1, "x", True), False)


@pytest.mark.parametrize(
    ("body", "query", "message"),
    [
        ({}, {}, "note: text is missing"),
        ({"text": None}, {}, "note: text is missing"),
        ({"text": 5}, {}, "text is a number, not text"),
        ({"text": "x", "pined": True}, {}, "unknown field pined; did you mean pinned"),
        ({"text": "x"}, {"copies": "10"}, "allowed: 1 to 9"),
        ({"text": "x"}, {"text": "x"}, "allowed: consistency, copies"),
    ],
)
def test_request_that_differs_from_the_signature_is_refused(
    body: Json, query: dict[str, str], message: str
) -> None:
    with pytest.raises(UsageError if query else CommandRejected, match=message):
        send(put_note, body, **query)


def test_description_follows_the_signature() -> None:
    document = build_openapi_document([put_note])
    described = document["paths"]["/v1/notes/{name}"]["put"]
    schemas = document["components"]["schemas"]
    assert (described["operationId"], described["summary"]) == ("put_note", "Store a note.")
    names = [parameter["name"] for parameter in described["parameters"]]
    assert names == ["name", "consistency", "copies", "Idempotency-Key"]
    body = schemas["PutNoteBody"]
    assert body["properties"] == {"text": {"type": "string"}, "pinned": {"type": "boolean"}}
    assert body["required"] == schemas["PutNoteAnswer"]["required"] == ["text"]


def test_write_is_not_retried_and_takes_no_body_by_default() -> None:
    route = operation("POST /v1/reset", permission="any token")(do_nothing)
    assert (route.retry, route.headers) == (Retry.NEVER, ())
    with pytest.raises(CommandRejected, match="takes no fields"):
        send(route, {"force": True})


def test_guard_runs_before_the_fields_are_checked() -> None:
    def deny(actor: Actor) -> None:
        raise CommandRejected("denied", f"{actor.name} may not do this")

    with pytest.raises(CommandRejected, match="may not do this"):
        send(
            operation("POST /v1/reset", permission="any token", guard=deny)(do_nothing),
            {"force": True},
        )


def test_fields_without_a_body_kind_are_a_programming_error() -> None:
    def put_text(*, text: str) -> Json:
        return {"text": text}

    with pytest.raises(TypeError, match="body=KIND"):
        operation("PUT /v1/text", permission="any token")(put_text)


def test_field_may_be_a_prefix_of_the_path_parameter() -> None:
    @operation("PUT /v1/counters/{name}", permission="any token", body="counter")
    def put_counter(name: str, *, n: int) -> Json:
        return {name: n}

    assert send(put_counter, {"n": 2}).body == {"a": 2}
