"""Embedded control planes and both clients offer the same calls, values and errors."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import pytest

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core import (
    AsyncClient,
    Client,
    ControlPlane,
    Extension,
    LockHeld,
    LockLost,
    Refusal,
    UsageError,
    errors,
    new_request_id,
)
from tests.harness.blocking_adapter import BlockingAdapter

KINDS: Final = ("alone", "member", "client", "async client")


def apply_flag(_: object, payload: bytes, __: object) -> dict[str, bytes] | Refusal:
    """Store a flag for the payload `NAME=on` or `NAME=off`."""
    name, _, state = payload.decode().partition("=")
    return {name: state.encode()} if state in ("on", "off") else Refusal("invalid", "no flag")


@pytest.fixture(scope="module")
def planes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Yield one control plane of each kind. The clients connect to the member."""
    directory = tmp_path_factory.mktemp("planes")
    address, raft = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    config = directory / "node.yaml"
    config.write_text(
        f"node: {{data_dir: {directory}/member}}\nraft: {{listen: '{raft}'}}\n"
        f"api: {{listen: '{address}'}}\n"
    )
    flags = [Extension("flags", apply_flag)]
    with ExitStack() as stack:
        alone = ControlPlane.open(data_dir=directory / "alone", extensions=flags)
        member = ControlPlane.open(config, bootstrap=True, extensions=flags)
        stack.enter_context(alone)
        stack.enter_context(member)
        member.acl.put_policy("all", [{"resource": "*", "name": "*", "actions": ["*"]}])
        token = member.acl.put_token("test", ["all"]).text
        client = stack.enter_context(Client(address, token=token))
        loop = asyncio.new_event_loop()
        stack.callback(loop.close)
        async_client = stack.enter_context(BlockingAdapter(AsyncClient(address, token=token), loop))
        yield dict(zip(KINDS, (alone, member, client, async_client), strict=True))


@pytest.fixture(params=KINDS)
def cp(request: pytest.FixtureRequest, planes: dict[str, Any]) -> Iterator[Any]:
    """Yield each control plane in turn, and delete its rows afterwards."""
    plane = planes[request.param]
    yield plane
    for rows in (plane.ingress, plane.jobs, plane.secrets, plane.settings, plane.nodes):
        for row in rows.list():
            rows.delete(row.name)


@contextmanager
def expect_rejection(reason: str) -> Iterator[None]:
    """Assert that the block raises the subclass of CommandRejected for this reason."""
    with pytest.raises(getattr(errors, reason.title().replace("_", ""))) as caught:
        yield
    assert caught.value.reason == reason, caught.value


def test_job_is_written_read_and_deleted(cp: Any) -> None:
    """The name contains characters that must be quoted in a URL."""
    written = cp.jobs.put("shop/web ä?&#%", {"image": "shop/web:2"}, labels={"team": "shop"})
    job = cp.jobs.get("shop/web ä?&#%")
    assert (job.spec, job.labels) == ({"image": "shop/web:2"}, {"team": "shop"})
    assert (job.revision, job.version, job.status) == (written.revision, 1, None)
    assert abs(job.created_ms - time.time() * 1000) < 60_000
    cp.jobs.put_status(job.name, {"running": 3})
    assert cp.jobs.get(job.name, consistency="stale").status == {"running": 3}
    assert cp.jobs.delete(job.name, expect=job.revision).revision > written.revision
    for name in (job.name, "", "../web", "a\nb", "x" * 2000):  # Users may type such names.
        with expect_rejection("not_found"):
            cp.jobs.get(name)


def test_lists_filter_by_prefix_and_labels_and_paginate(cp: Any) -> None:
    for name in ("a", "b/1", "b/2", "c"):
        cp.jobs.put(name, {}, labels={"tier": name[0]})

    def list_names(**options: Any) -> list[str]:
        return [job.name for job in cp.jobs.list(**options)]

    assert list_names() == ["a", "b/1", "b/2", "c"]
    assert list_names(prefix="b/") == ["b/1", "b/2"]
    assert list_names(limit=2, after="a") == ["b/1", "b/2"]
    assert list_names(limit=5000) == list_names()
    with pytest.raises(UsageError, match="limit is 0"):
        list_names(limit=0)
    assert list_names(labels={"tier": "c"}) == ["c"]
    assert list_names(labels="tier in (a, c), tier != a") == ["c"]
    with pytest.raises(UsageError, match=r"no labels|unknown query parameter"):
        cp.secrets.list(labels={"a": "b"})


def test_earlier_setting_versions_are_read_and_reverted(cp: Any) -> None:
    for value in (None, [1, 2.5, "x"], {"a": {"b": True}}):
        cp.settings.put("flags", value)
    assert [item.version for item in cp.settings.history("flags")] == [3, 2, 1]
    assert cp.settings.get("flags", version=2).value == [1, 2.5, "x"]
    cp.settings.revert("flags", to=1)
    assert cp.settings.get("flags").value is None


def test_secret_value_is_returned_only_by_get(cp: Any) -> None:
    cp.secrets.put("db", b"\xff\x00", metadata={"for": "web"})
    cp.secrets.put("text", "grüße")
    assert cp.secrets.get("db").value == b"\xff\x00"
    assert cp.secrets.get("text").value == "grüße".encode()
    assert [(item.name, item.value) for item in cp.secrets.list()] == [("db", None), ("text", None)]
    assert "grüße" not in repr(cp.secrets.get("text")) + repr(cp.secrets.put_command("x", "grüße"))


def test_nodes_heartbeats_and_ingress_routes_work(cp: Any) -> None:
    cp.nodes.put("n1", address="10.0.0.1", labels={"zone": "a"}, resources={"cpu": 2.5})
    cp.nodes.heartbeat("n1", ttl_s=600)
    node = cp.nodes.get("n1")
    assert (node.resources, node.state, node.ttl_s) == ({"cpu": 2.5}, "ready", 600)
    assert node.seen_ms >= node.created_ms - 1000
    with expect_rejection("invalid"):
        cp.ingress.put("web", host="shop.example", job="web", port=80)
    cp.jobs.put("web", {})
    cp.ingress.put("web", host="shop.example", job="web", port=80, tls=False)
    assert (cp.ingress.get("web").port, cp.ingress.get("web").tls) == (80, False)
    with expect_rejection("conflict"):
        cp.jobs.delete("web")


REFUSED: Final[dict[str, tuple[str, Callable[[Any], object]]]] = {
    "late": ("conflict", lambda cp: cp.jobs.put("web", {}, expect=99)),
    "no revision": ("invalid", lambda cp: cp.jobs.put("web", {}, expect="1")),
    "gone": ("not_found", lambda cp: cp.jobs.delete("nobody")),
    "name": ("invalid", lambda cp: cp.jobs.put("../web", {})),
    "no text": ("invalid", lambda cp: cp.jobs.get(5)),
    "bytes": ("invalid", lambda cp: cp.jobs.put("web", {"a": b"1"})),
    "number as key": ("invalid", lambda cp: cp.jobs.put("web", {1: "a"})),
    "no number": ("invalid", lambda cp: cp.settings.put("a", float("nan"))),
    "no map": ("invalid", lambda cp: cp.jobs.put("web", [1])),
    "labels": ("invalid", lambda cp: cp.jobs.put("web", {}, labels={"a": 1})),
    "large": ("too_large", lambda cp: cp.secrets.put("big", "x" * 300_000)),
    "rule": ("invalid", lambda cp: cp.acl.policies.put("p", [{"resource": "job"}])),
    "no list": ("invalid", lambda cp: cp.acl.roles.put("p", "all")),
}


@pytest.mark.parametrize("case", REFUSED)
def test_invalid_call_is_rejected_with_the_same_reason(cp: Any, case: str) -> None:
    reason, call = REFUSED[case]
    with expect_rejection(reason):
        call(cp)


def test_policies_roles_and_tokens_are_written_and_queried(cp: Any) -> None:
    rule = {"resource": "job", "name": "web*", "actions": ["read"]}
    cp.acl.policies.put("looks", [rule])
    cp.acl.roles.put("viewer", ["looks"])
    created = cp.acl.tokens.put("ci", roles=["viewer"], expires_ms=4_000_000_000_000)
    assert created.text.startswith(f"heroctl_{created.accessor}_")
    assert created.text not in repr(created)
    assert cp.acl.tokens.put("ci", ["looks"]).text is None
    token, policy = cp.acl.tokens.get("ci"), cp.acl.policies.get("looks")
    assert (token.policies, token.roles, token.expires_ms) == (("looks",), (), None)
    assert [item.to_json() for item in policy.rules] == [{**rule, "effect": "allow"}]
    assert cp.acl.can("ci", "read", "job", "web1").why == "rule 1 of policy looks allows it"
    assert not cp.acl.can("ci", "write", "job", "web1").allowed
    for rows, name in ((cp.acl.tokens, "ci"), (cp.acl.roles, "viewer"), (cp.acl.policies, "looks")):
        rows.delete(name)


def test_metrics_keep_millisecond_times_and_labels(cp: Any) -> None:
    now_ms = int(time.time() * 1000)
    samples = [(now_ms - 1001, 1.5), (now_ms, 2.0)]
    cp.metrics.append("cpu", samples, labels={"host": "a"})
    [series] = cp.metrics.get("cpu", labels={"host": "a"}, start_ms=now_ms - 2000)
    assert (series.samples, series.labels) == (tuple(samples), {"host": "a"})
    assert [item.series for item in cp.metrics.list("cpu")] == ["cpu"]
    cp.metrics.delete("cpu")
    with expect_rejection("not_found"):
        cp.metrics.delete("cpu")


def test_transaction_is_atomic(cp: Any) -> None:
    first = cp.jobs.put("a", {})
    parts = [cp.jobs.put_command("b", {}), cp.jobs.delete_command("a", expect=first.revision)]
    cp.transaction([*parts, cp.settings.expectation("s", 0), cp.secrets.put_command("s", "x")])
    assert [job.name for job in cp.jobs.list()] == ["b"]
    with expect_rejection("conflict"):
        cp.transaction([cp.jobs.put_command("c", {}), cp.jobs.expectation("b", 1)])
    assert [job.name for job in cp.jobs.list()] == ["b"]


def test_repeated_request_id_returns_the_first_result(cp: Any) -> None:
    request_id = new_request_id()
    first = cp.jobs.put("web", {"n": 1}, request_id=request_id)
    assert cp.jobs.put("web", {"n": 1}, request_id=request_id) == first
    cp.jobs.delete("web")


def test_watch_delivers_changes_from_now_or_from_a_cursor(cp: Any) -> None:
    with cp.watch("jobs/") as watch:
        cp.settings.put("other", 1)
        cp.jobs.put("web", {"n": 1})
        cp.jobs.delete("web")
        changes = [change for _, change in zip(range(2), watch, strict=False)]
    assert [(item.action, item.kind, item.name) for item in changes] == [
        ("put", "job", "web"),
        ("delete", "job", "web"),
    ]
    assert changes[0].value.spec == {"n": 1}
    with cp.watch("jobs/", since=changes[0].cursor) as watch:
        assert next(iter(watch)) == changes[1]


def test_local_cache_matches_the_list(cp: Any) -> None:
    cp.jobs.put("old", {"n": 1}, labels={"tier": "a"})
    cp.secrets.put("db", b"fake")
    cp.nodes.put("n1", address="10.0.0.1")
    kinds = (cp.jobs, cp.secrets, cp.settings, cp.ingress, cp.nodes, cp.locks, cp.tasks)
    for kind in (*kinds, cp.acl.policies, cp.acl.roles, cp.acl.tokens):
        with kind.follow() as copy:
            listed = {row.name: row for row in kind.list(consistency="stale")}
            assert dict(copy.items()) == listed
    with cp.jobs.follow() as copy:
        copy.wait(cp.jobs.put("new", {"n": 2}).revision, 60)
        copy.wait(cp.jobs.delete("old").revision, 60)
        assert [(job.name, job.spec) for job in copy.values()] == [("new", {"n": 2})]
        assert copy.age_s < 60


def test_status_reports_mode_leader_and_age(cp: Any) -> None:
    status = cp.status()
    assert (status.mode, status.has_quorum) == ("NORMAL", True)
    assert status.leader is not None
    assert status.age_s < 60


def test_lock_is_exclusive_and_fences_transactions(cp: Any) -> None:
    with cp.lock("deploy", note="release 2") as lock:
        lock.check()
        held = cp.locks.get("deploy")
        assert (held.revision, held.note, held.waiting) == (lock.fence, "release 2", ())
        with pytest.raises(LockHeld, match="is held by"):
            cp.lock("deploy", wait_s=0)
        cp.transaction([cp.jobs.put_command("web", {})], under=lock)
    assert not lock.is_held
    with pytest.raises(LockLost):
        cp.transaction([cp.jobs.put_command("web", {})], under=lock)
    with expect_rejection("not_found"):
        cp.locks.get("deploy")


def test_extension_table_is_called_and_read(cp: Any) -> None:
    flags = cp.extensions["flags"]
    flags.call(b"dark=on")
    assert flags.get("dark") == b"on"
    assert flags.get("none") is None
    assert [(item.name, item.row) for item in flags.list()] == [("dark", b"on")]
    with expect_rejection("invalid"):
        flags.call(b"nonsense")
