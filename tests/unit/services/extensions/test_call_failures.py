"""A bug in `apply` is the service's fault, and a command that cannot be read is its caller's."""

from __future__ import annotations

import asyncio
import logging
import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import AsyncClient, CallStamp, Client, Invalid, Refusal, TypedExtension
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import wait

SECRET = "hunter2"
runs: list[str] = []


def look_up(name: str) -> Any:
    raise LookupError(name)


def recurse() -> Any:
    return recurse()


def apply(rows: Any, command: str, _stamp: CallStamp) -> Any:
    runs.append(command)
    match command:
        case "create":
            return {"a": []}
        case "forget":
            rows["a"].append(1)
            return {}
        case "refuse":
            return Refusal("invalid", "no such plan")
        case "recurse":
            return recurse()
    return look_up(SECRET)


PLANS = TypedExtension("plans", apply, command_type=str, row_type=list[int])


@pytest.fixture
def served(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Iterator[ServedNode]:
    caplog.set_level(logging.DEBUG, "heroctl")
    runs.clear()
    with serve(tmp_path, extensions=[PLANS]) as node:
        yield node


def list_errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


def test_exception_is_logged_with_its_frames_and_without_values(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(Invalid, match=rf"LookupError\('{SECRET}'\)") as caught:
        PLANS.bind(served.client()).call("raise")
    assert (caught.value.http_status, runs) == (500, ["raise"])
    [logged] = list_errors(caplog)
    line = look_up.__code__.co_firstlineno + 1
    summary, outer, inner = logged.splitlines()
    assert summary.endswith(f"cannot apply this payload: LookupError in {__file__}, line {line}")
    assert outer.startswith(f'  File "{__file__}", line ') and outer.endswith(", in apply")
    assert inner == f'  File "{__file__}", line {line}, in look_up'
    assert SECRET not in caplog.text and not any(record.exc_info for record in caplog.records)


@pytest.mark.parametrize("is_async", [False, True])
def test_client_neither_retries_nor_fails_over(
    served: ServedNode, caplog: pytest.LogCaptureFixture, *, is_async: bool
) -> None:
    addresses = [served.address, f"unix:{served.socket}"]
    token = served.token()

    async def call() -> None:
        if is_async:
            async with AsyncClient(addresses, token=token) as async_client:
                await PLANS.bind(async_client).call("raise")
        else:
            with Client(addresses, token=token) as client:
                PLANS.bind(client).call("raise")

    with pytest.raises(Invalid) as caught:
        asyncio.run(call())
    assert caught.value.http_status == 500
    assert wait(lambda: caplog.text.count("answered POST /v1/extensions/")) == 1


def test_status_holds_without_permission_to_read_and_for_a_repeated_request(
    served: ServedNode,
) -> None:
    token = served.token({"resource": "extension", "name": "plans", "actions": ["write"]})
    for _ in range(2):
        with pytest.raises(Invalid, match=r"LookupError$") as caught:
            PLANS.bind(served.client(token)).call("raise", request_id="once")
        assert caught.value.http_status == 500
    assert runs == ["raise"]


@pytest.mark.parametrize("is_remote", [False, True])
def test_bug_in_a_transaction_is_reported_likewise(
    served: ServedNode, caplog: pytest.LogCaptureFixture, *, is_remote: bool
) -> None:
    cp: Any = served.client() if is_remote else served.node
    parts = [cp.settings.put_command("a", 1), PLANS.bind(cp).call_command("raise")]
    with pytest.raises(Invalid, match=rf"^operation 2: extension plans .*{SECRET}") as caught:
        cp.transaction(parts)
    assert (caught.value.http_status, served.node.revision) == (500, 0)
    [logged] = list_errors(caplog)
    assert logged.endswith("in look_up") and SECRET not in caplog.text


def test_long_traceback_keeps_both_ends(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(Invalid, match="RecursionError") as caught:
        PLANS.bind(served.node).call("recurse")
    assert pickle.loads(pickle.dumps(caught.value)).http_status == 500
    [logged] = list_errors(caplog)
    _, first, *others = logged.splitlines()
    assert first.endswith("in apply") and len(others) == 40 and "more frames]" in others[19]


def test_change_that_is_not_returned_is_a_bug(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    plans = PLANS.bind(served.client())
    plans.call("create")
    with pytest.raises(Invalid, match="did not return it") as caught:
        plans.call("forget")
    assert caught.value.http_status == 500
    assert list_errors(caplog) == [caught.value.message]


@pytest.mark.parametrize(
    ("payload", "message"),
    [
        (b"\xc1" + SECRET.encode(), "cannot read this command: "),
        (b"\x91\xa7" + SECRET.encode(), "cannot read this command: "),
        (PLANS.encode_command("refuse"), "no such plan"),
    ],
    ids=["not msgpack", "wrong type", "refusal"],
)
def test_mistake_of_the_caller_has_status_422(
    served: ServedNode, caplog: pytest.LogCaptureFixture, payload: bytes, message: str
) -> None:
    with pytest.raises(Invalid, match=message) as caught:
        served.client().extensions["plans"].call(payload)
    assert caught.value.http_status == 422
    assert not list_errors(caplog) and SECRET not in caplog.text
