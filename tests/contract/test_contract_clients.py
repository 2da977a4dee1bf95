"""Every kind of control plane has the same calls, values and errors: a program that was written for
one runs on the others."""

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
    CommandRejected,
    ControlPlane,
    Extension,
    LockLost,
    Refusal,
    UsageError,
    new_request_id,
)
from tests.harness.blocking_adapter import BlockingAdapter

KINDS: Final = ("alone", "member", "client", "async client")


def flip(_: object, payload: bytes, __: object) -> dict[str, bytes] | Refusal:
    """An extension of flags: NAME=on or NAME=off."""
    name, _, state = payload.decode().partition("=")
    return {name: state.encode()} if state in ("on", "off") else Refusal("invalid", "no flag")


@pytest.fixture(scope="module")
def planes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """One of each kind. The clients talk to the member."""
    folder = tmp_path_factory.mktemp("planes")
    address, raft = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    config = folder / "node.yaml"
    config.write_text(
        f"node: {{data_dir: {folder}/member}}\nraft: {{listen: '{raft}'}}\n"
        f"api: {{listen: '{address}'}}\n"
    )
    flags = [Extension("flags", flip)]
    with ExitStack() as stack:
        alone = ControlPlane.open(data_dir=folder / "alone", extensions=flags)
        member = ControlPlane.open(config, bootstrap=True, extensions=flags)
        stack.enter_context(alone)
        stack.enter_context(member)
        member.acl.put_policy("all", [{"resource": "*", "name": "*", "actions": ["*"]}])
        token = member.acl.put_token("test", ["all"]).text
        client = stack.enter_context(Client(address, token=token))
        loop = asyncio.new_event_loop()
        stack.callback(loop.close)
        waited = stack.enter_context(BlockingAdapter(AsyncClient(address, token=token), loop))
        yield dict(zip(KINDS, (alone, member, client, waited), strict=True))


@pytest.fixture(params=KINDS)
def cp(request: pytest.FixtureRequest, planes: dict[str, Any]) -> Iterator[Any]:
    """One control plane, without rows of other tests."""
    plane = planes[request.param]
    yield plane
    for rows in (plane.ingress, plane.jobs, plane.secrets, plane.settings, plane.nodes):
        for row in rows.list():
            rows.delete(row.name)


@contextmanager
def refused(reason: str) -> Iterator[None]:
    """The block raises CommandRejected for that reason."""
    with pytest.raises(CommandRejected) as caught:
        yield
    assert caught.value.reason == reason, caught.value


def test_a_job_is_written_read_and_deleted(cp: Any) -> None:
    """With its labels, its status, and names that HTTP has to quote."""
    written = cp.jobs.put("shop/web ä?&#%", {"image": "shop/web:2"}, labels={"team": "shop"})
    job = cp.jobs.get("shop/web ä?&#%")
    assert (job.spec, job.labels) == ({"image": "shop/web:2"}, {"team": "shop"})
    assert (job.revision, job.version, job.status) == (written.revision, 1, None)
    assert abs(job.created_ms - time.time() * 1000) < 60_000
    cp.jobs.put_status(job.name, {"running": 3})
    assert cp.jobs.get(job.name, consistency="stale").status == {"running": 3}
    assert cp.jobs.delete(job.name, expect=job.revision).revision > written.revision
    for name in (job.name, "", "../web", "a\nb", "x" * 2000):  # as others may type them
        with refused("not_found"):
            cp.jobs.get(name)


def test_lists_go_by_name_prefix_and_labels(cp: Any) -> None:
    """In pages, too."""
    for name in ("a", "b/1", "b/2", "c"):
        cp.jobs.put(name, {}, labels={"tier": name[0]})

    def names(**asked: Any) -> list[str]:
        return [job.name for job in cp.jobs.list(**asked)]

    assert names() == ["a", "b/1", "b/2", "c"]
    assert names(prefix="b/") == ["b/1", "b/2"]
    assert names(limit=2, after="a") == ["b/1", "b/2"]
    assert names(limit=5000) == names()
    with pytest.raises(UsageError, match="limit is 0"):
        names(limit=0)
    assert names(labels={"tier": "c"}) == ["c"]
    assert names(labels="tier in (a, c), tier != a") == ["c"]
    with pytest.raises(UsageError, match=r"no labels|unknown query parameter"):
        cp.secrets.list(labels={"a": "b"})


def test_former_versions_are_read_and_come_back(cp: Any) -> None:
    """Of settings, whose values are whatever JSON has."""
    for value in (None, [1, 2.5, "x"], {"a": {"b": True}}):
        cp.settings.put("flags", value)
    assert [each.version for each in cp.settings.history("flags")] == [3, 2, 1]
    assert cp.settings.get("flags", version=2).value == [1, 2.5, "x"]
    cp.settings.revert("flags", to=1)
    assert cp.settings.get("flags").value is None


def test_a_secret_is_read_by_name_only(cp: Any) -> None:
    """As the bytes that it has."""
    cp.secrets.put("db", b"\xff\x00", metadata={"for": "web"})
    cp.secrets.put("text", "grüße")
    assert cp.secrets.get("db").value == b"\xff\x00"
    assert cp.secrets.get("text").value == "grüße".encode()
    assert [(each.name, each.value) for each in cp.secrets.list()] == [("db", None), ("text", None)]
    assert "grüße" not in repr(cp.secrets.get("text")) + repr(cp.secrets.put_command("x", "grüße"))


def test_nodes_and_routes(cp: Any) -> None:
    """A route needs its job; a machine says that it lives."""
    cp.nodes.put("n1", address="10.0.0.1", labels={"zone": "a"}, resources={"cpu": 2.5})
    cp.nodes.heartbeat("n1", ttl_s=600)
    node = cp.nodes.get("n1")
    assert (node.resources, node.state, node.ttl_s) == ({"cpu": 2.5}, "ready", 600)
    assert node.seen_ms >= node.created_ms - 1000
    with refused("invalid"):
        cp.ingress.put("web", host="shop.example", job="web", port=80)
    cp.jobs.put("web", {})
    cp.ingress.put("web", host="shop.example", job="web", port=80, tls=False)
    assert (cp.ingress.get("web").port, cp.ingress.get("web").tls) == (80, False)
    with refused("conflict"):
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
def test_what_is_refused_is_so_everywhere(cp: Any, case: str) -> None:
    """For the same reason."""
    reason, call = REFUSED[case]
    with refused(reason):
        call(cp)


def test_rights_are_written_and_asked(cp: Any) -> None:
    """Only a new token has a text, and its repr has none."""
    rule = {"resource": "job", "name": "web*", "actions": ["read"]}
    cp.acl.policies.put("looks", [rule])
    cp.acl.roles.put("viewer", ["looks"])
    made = cp.acl.tokens.put("ci", roles=["viewer"], expires_ms=4_000_000_000_000)
    assert made.text.startswith(f"heroctl_{made.accessor}_")
    assert made.text not in repr(made)
    assert cp.acl.tokens.put("ci", ["looks"]).text is None
    token, policy = cp.acl.tokens.get("ci"), cp.acl.policies.get("looks")
    assert (token.policies, token.roles, token.expires_ms) == (("looks",), (), None)
    assert [each.to_json() for each in policy.rules] == [{**rule, "effect": "allow"}]
    assert cp.acl.can("ci", "read", "job", "web1").why == "rule 1 of policy looks allows it"
    assert not cp.acl.can("ci", "write", "job", "web1").allowed
    for rows, name in ((cp.acl.tokens, "ci"), (cp.acl.roles, "viewer"), (cp.acl.policies, "looks")):
        rows.delete(name)


def test_metrics_keep_time_and_labels(cp: Any) -> None:
    """To the millisecond."""
    now_ms = int(time.time() * 1000)
    samples = [(now_ms - 1001, 1.5), (now_ms, 2.0)]
    cp.metrics.append("cpu", samples, labels={"host": "a"})
    [series] = cp.metrics.get("cpu", labels={"host": "a"}, start_ms=now_ms - 2000)
    assert (series.samples, series.labels) == (tuple(samples), {"host": "a"})
    assert [each.series for each in cp.metrics.list("cpu")] == ["cpu"]
    cp.metrics.delete("cpu")
    with refused("not_found"):
        cp.metrics.delete("cpu")


def test_a_transaction_is_all_or_nothing(cp: Any) -> None:
    """Also when one of its rows has changed meanwhile."""
    first = cp.jobs.put("a", {})
    parts = [cp.jobs.put_command("b", {}), cp.jobs.delete_command("a", expect=first.revision)]
    cp.transaction([*parts, cp.settings.expectation("s", 0), cp.secrets.put_command("s", "x")])
    assert [job.name for job in cp.jobs.list()] == ["b"]
    with refused("conflict"):
        cp.transaction([cp.jobs.put_command("c", {}), cp.jobs.expectation("b", 1)])
    assert [job.name for job in cp.jobs.list()] == ["b"]


def test_a_request_id_makes_one_write_of_two(cp: Any) -> None:
    """The second answer is that of the first."""
    request_id = new_request_id()
    first = cp.jobs.put("web", {"n": 1}, request_id=request_id)
    assert cp.jobs.put("web", {"n": 1}, request_id=request_id) == first
    cp.jobs.delete("web")


def test_a_watch_tells_what_came_since(cp: Any) -> None:
    """From the moment when it is there, or from a cursor."""
    with cp.watch("jobs/") as watch:
        cp.settings.put("other", 1)
        cp.jobs.put("web", {"n": 1})
        cp.jobs.delete("web")
        changes = [change for _, change in zip(range(2), watch, strict=False)]
    assert [(each.action, each.kind, each.name) for each in changes] == [
        ("put", "job", "web"),
        ("delete", "job", "web"),
    ]
    assert changes[0].value.spec == {"n": 1}
    with cp.watch("jobs/", since=changes[0].cursor) as watch:
        assert next(iter(watch)) == changes[1]


def test_a_local_copy_has_what_a_list_has(cp: Any) -> None:
    """Of every kind; and each write as soon as one waits for it."""
    cp.jobs.put("old", {"n": 1}, labels={"tier": "a"})
    cp.secrets.put("db", b"fake")
    cp.nodes.put("n1", address="10.0.0.1")
    kinds = (cp.jobs, cp.secrets, cp.settings, cp.ingress, cp.nodes, cp.locks, cp.tasks)
    for kind in (*kinds, cp.acl.policies, cp.acl.roles, cp.acl.tokens):
        with kind.follow() as copy:
            found = {row.name: row for row in kind.list(consistency="stale")}
            assert dict(copy.items()) == found
    with cp.jobs.follow() as copy:
        copy.wait(cp.jobs.put("new", {"n": 2}).revision, 60)
        copy.wait(cp.jobs.delete("old").revision, 60)
        assert [(job.name, job.spec) for job in copy.values()] == [("new", {"n": 2})]
        assert copy.age_s < 60


def test_the_status_says_how_things_are(cp: Any) -> None:
    """Who leads, and how old the rows may be that are read here."""
    status = cp.status()
    assert (status.mode, status.has_quorum) == ("NORMAL", True)
    assert status.leader is not None
    assert status.age_s < 60


def test_a_lock_is_held_by_one(cp: Any) -> None:
    """What is written under it counts only while it is held."""
    with cp.lock("deploy", note="release 2") as lock:
        lock.check()
        held = cp.locks.get("deploy")
        assert (held.revision, held.note, held.waiting) == (lock.fence, "release 2", ())
        with refused("conflict"):
            cp.lock("deploy", wait_s=0)
        cp.transaction([cp.jobs.put_command("web", {})], under=lock)
    assert not lock.is_held
    with pytest.raises(LockLost):
        cp.transaction([cp.jobs.put_command("web", {})], under=lock)
    with refused("not_found"):
        cp.locks.get("deploy")


def test_a_table_of_an_extension_is_called_and_read(cp: Any) -> None:
    """Where the node carries it; its refusal is ours."""
    flags = cp.extensions["flags"]
    flags.call(b"dark=on")
    assert flags.get("dark") == b"on"
    assert flags.get("none") is None
    assert [(each.name, each.row) for each in flags.list()] == [("dark", b"on")]
    with refused("invalid"):
        flags.call(b"nonsense")
