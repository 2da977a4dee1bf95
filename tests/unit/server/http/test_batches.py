"""`POST /v1/batch`: each write is checked, counted, recorded and answered on its own."""

from __future__ import annotations

import json
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heroctl_core import Client, ControlPlane, Invalid, Overloaded, TooLarge, limits
from heroctl_core.config.model import Limits
from heroctl_core.errors import NodeFault
from heroctl_core.server.http import auth
from heroctl_core.services.access_control.authorization import OPERATOR
from tests.harness.in_memory.lagging_node import READ, copy_state
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.raw_http import send_raw

WRITE = READ | {"actions": ["write"]}


def put(name: str, **fields: object) -> dict[str, Any]:
    return {"method": "PUT", "path": f"/v1/jobs/{name}", "body": {"spec": {}}, **fields}


def send(served: ServedNode, token: str | None, *writes: object) -> list[int]:
    """Send a batch and return the status of each write."""
    response = served.client(token).request("POST", "/v1/batch", body={"writes": writes})
    return [item.get("status", 200) for item in response.body["items"]]


def test_each_write_has_its_own_permission_check_and_audit_record(served: ServedNode) -> None:
    token = served.token(WRITE | {"name": "web*"})
    assert send(served, token, put("web-1"), put("other"), put("web-2")) == [200, 403, 200]
    assert [job.name for job in served.node.jobs.list()] == ["web-1", "web-2"]
    for name in ("web-1", "web-2"):
        [record] = served.node.audit.list(contains=name)
        assert (record.actor, record.revision) == ("test", served.node.jobs.get(name).revision)


def test_key_is_shared_with_single_requests(served: ServedNode) -> None:
    written = served.client().jobs.put("web", {}, expect=0, request_id="a key")
    assert send(served, None, put("web", expect=0, key="a key"), put("web", expect=0)) == [200, 409]
    assert served.node.jobs.get("web").revision == written.revision


@pytest.mark.parametrize(
    ("write", "status"),
    [
        ({}, 400),
        (put("a?x=1"), 400),
        (put("%ff"), 400),
        (put("a", key=""), 400),
        (put("a", unknown=1), 400),
        (put("a", body=None), 422),
        (put("a", body={"spec": {}, "name": "b"}), 422),
        (put("a", expect=-1), 422),
        (put("a", method="GET"), 400),
        (put("a", path=""), 404),
        (put("a", path="/v1/batch", method="POST"), 400),
        (put("a", path="/v1/secrets/a", body={"value": "x"}), 400),
        (put("a", path="/v1/job-status/a", body={"status": {}}, expect=1), 400),
    ],
)
def test_bad_write_fails_alone(served: ServedNode, write: object, status: int) -> None:
    assert send(served, None, put("before"), write, put("after")) == [200, status, 200]
    assert [job.name for job in served.node.jobs.list()] == ["after", "before"]


def test_refused_batch_applies_nothing(served: ServedNode) -> None:
    for error, writes in (
        (TooLarge, [put("a")] * limits.BATCH_WRITES),
        (TooLarge, [put("a", body={"spec": {"v": "x" * limits.BATCH_BYTES}})]),
        (Invalid, [put("a", expect="1")]),
        (Invalid, [None]),
    ):
        with pytest.raises(error):
            send(served, None, put("first"), *writes)
    assert (send(served, None), served.node.jobs.list()) == ([], [])


@pytest.mark.parametrize("has_token", [True, False])
def test_each_write_counts_against_the_rate_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_token: bool
) -> None:
    monkeypatch.setattr(auth, "time", SimpleNamespace(monotonic=lambda: 1.0))
    with serve(tmp_path, limit=Limits(api_requests_per_s=3, api_strangers_per_s=2)) as served:
        served.node.acl.put_policy("anonymous", [WRITE])
        headers = {"Authorization": f"Bearer {served.token()}"} if has_token else {}
        body = json.dumps({"writes": [put("web")] * 10}).encode()
        reply = send_raw(
            served, "POST", "/v1/batch", body, Content_Type="application/json", **headers
        )
        statuses = [item.get("status", 200) for item in json.loads(reply[2])["items"]]
        allowed = 1 + 2 * limits.BATCHED_WRITES_PER_REQUEST if has_token else 2
        assert statuses == [200] * allowed + [429] * (10 - allowed)
        assert send(served, None, *[put("web")] * 10) == [200] * 10


def test_lagging_node_catches_up_before_it_denies_a_write(served: ServedNode) -> None:
    token = served.token(READ)
    before = copy_state(served)
    served.node.acl.put_policy("test", [WRITE])
    served.node.replicator.fall_behind(before)
    assert send(served, token, put("web"), put("other")) == [200, 403]
    served.node.replicator.go_read_only()
    assert send(served, token, put("web"), put("other")) == [503, 503]


def test_write_that_the_engine_refuses_fails_alone(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    propose = served.node.replicator.propose

    def refuse_one(command: bytes, request_id: bytes) -> Any:
        if b"refused" in command:
            raise Overloaded("too many pending writes")
        return propose(command, request_id)

    monkeypatch.setattr(served.node.replicator, "propose", refuse_one)
    assert send(served, None, put("a"), put("refused"), put("b")) == [200, 429, 200]


def test_each_write_fails_if_the_engine_has_stopped(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    stopped: Future[object] = Future()
    stopped.set_exception(error := NodeFault("this node is stopping"))
    writer = served.node._command_writer
    reports = []
    write = writer.prepare(served.node.jobs.put_command("a", {}), OPERATOR, None)
    with monkeypatch.context() as patch:
        patch.setattr(served.node.replicator, "call", lambda _: stopped)
        writer.submit_together([write] * 2, reports.extend)
    assert [future.exception() for future in reports] == [error] * 2


def test_writes_for_a_stalled_engine_are_limited(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = served.node._command_writer
    stalled = Future[Any]()
    write = writer.prepare(served.node.jobs.put_command("a", {}), OPERATOR, None)
    with monkeypatch.context() as patch:
        patch.setattr(served.node.replicator, "call", lambda _: stalled)
        writer.submit_together([write] * limits.PROPOSAL_QUEUE, len)
    assert send(served, None, put("b"), put("c")) == [429, 429]
    stalled.set_result([])
    assert send(served, None, put("b"), put("c")) == [200, 200]


def test_writes_submitted_together_are_reported_once_after_all_complete(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = served.node._command_writer
    futures = [Future() for _ in range(3)]
    reports = []
    proposed = iter(futures)
    monkeypatch.setattr(served.node.replicator, "propose", lambda *_: next(proposed))
    writes = [writer.prepare(served.node.jobs.put_command(n, {}), OPERATOR, None) for n in "abc"]
    writer.submit_together(writes, reports.append)
    for position in (2, 0, 1):
        assert reports == []
        futures[position].set_result(position)
    assert reports == [futures]


@pytest.mark.process
def test_batch_becomes_one_log_entry(tmp_path: Path) -> None:
    with (
        ControlPlane.open(data_dir=tmp_path / "data", socket=True) as node,
        Client(f"unix:{node.config.socket_path()}") as cp,
    ):
        cp.jobs.put("first", {})
        writes = [put(f"job-{n}") for n in range(limits.BATCH_WRITES)]
        cp.request("POST", "/v1/batch", body={"writes": writes})
        log = node._runtime.node.log
        entries = node._runtime.call(lambda: log.load(list(log.entries))).result()
        counts = [bytes(entry[0]).count(b"job-") for entry in entries]
        assert [count for count in counts if count] == [limits.BATCH_WRITES]


def test_defect_in_one_write_is_logged_without_its_content(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(name: str, *_: object, **__: object) -> None:
        raise ValueError(name)

    monkeypatch.setattr(served.node.settings, "put_command", fail)
    broken = put("", path="/v1/settings/hunter2", body={"value": 1})
    assert send(served, None, put("a"), broken, put("b")) == [200, 500, 200]
    assert "ValueError" in caplog.text
    assert "hunter2" not in caplog.text
