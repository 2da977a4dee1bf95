"""Put, get, list and delete for each kind of resource, and validation of their input."""

from __future__ import annotations

import json
from collections import ChainMap
from concurrent.futures import Future
from datetime import date
from enum import StrEnum
from types import MappingProxyType
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import unpack
from heroctl_core.errors import CommandRejected, Damaged, NotApplied, UsageError
from heroctl_core.services.access_control.authorization import Actor
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.writes import Written
from heroctl_core.state.metrics import BLOCK_MS
from heroctl_core.state.outcome import Applied
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


class Colour(StrEnum):
    RED = "red"


def reason_and_message(error: pytest.ExceptionInfo[CommandRejected]) -> tuple[str, str]:
    return error.value.reason, error.value.message


def test_job_round_trips_with_its_metadata(catalogue: Catalogue, clock: ManualClock) -> None:
    spec = {"image": "shop/web:2.14", "replicas": 3, "ports": [80, {"name": "x"}], "cpu": 0.5}
    assert catalogue.jobs.put("web", spec, labels={"team": "shop"}, expect=0) == Written(1)
    created_ms = clock.time_ms()
    clock.advance(60)
    assert catalogue.jobs.put("web", spec, expect=1) == Written(2)
    job = catalogue.jobs.get("web")
    assert job.spec == spec
    assert job.labels == {}
    assert (job.version, job.revision) == (2, 2)
    assert (job.created_ms, job.modified_ms) == (created_ms, created_ms + 60_000)
    assert json.loads(json.dumps(job.to_json()))["spec"] == spec


def test_job_status_is_independent_of_the_spec(catalogue: Catalogue) -> None:
    seen = catalogue.jobs.put("web", {"image": "web:1"})
    catalogue.jobs.put_status("web", {"running": 2})
    catalogue.jobs.put("web", {"image": "web:2"}, expect=seen.revision)
    job = catalogue.jobs.get("web")
    assert (job.spec, job.status) == ({"image": "web:2"}, {"running": 2})
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.put_status("nothing", {})
    assert reason_and_message(caught) == ("not_found", "job nothing does not exist")


@pytest.mark.parametrize("name", [5, None, "\ud800", b"web"])
def test_reads_reject_invalid_names(catalogue: Catalogue, name: Any) -> None:
    for read in (catalogue.jobs.get, catalogue.secrets.get, catalogue.nodes.get):
        with pytest.raises(CommandRejected) as caught:
            read(name)
        assert (
            reason_and_message(caught)[0] == "invalid" and " name " in reason_and_message(caught)[1]
        )


def test_non_command_argument_is_rejected(catalogue: Catalogue) -> None:
    wrong: Any = 5
    for call in (
        lambda: catalogue.submit(wrong),
        lambda: catalogue.submit(wrong, Actor("ci")),
        lambda: catalogue.transaction([wrong]),
    ):
        with pytest.raises(CommandRejected, match="int is not a command"):
            call()


def test_secret_value_is_revealed_only_by_get(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    catalogue.secrets.put("db-password", b"correct horse", metadata={"owner": "shop"})
    row = replicator.machine.get("secrets", "db-password")
    assert row is not None
    assert b"correct horse" not in row
    secret = catalogue.secrets.get("db-password")
    assert secret.value == b"correct horse"
    assert "correct horse" not in repr(secret)
    assert secret.to_json()["value"] == "correct horse"
    (listed,) = catalogue.secrets.list()
    assert listed.value is None
    assert "value" not in listed.to_json()
    assert listed.metadata == {"owner": "shop"}


def test_binary_secret_is_serialized_as_base64(catalogue: Catalogue) -> None:
    catalogue.secrets.put("key", b"\xff\x00")
    assert catalogue.secrets.get("key").to_json()["value_base64"] == "/wA="
    catalogue.secrets.put("word", "größe")
    assert catalogue.secrets.get("word").value == "größe".encode()


def test_secret_ciphertext_is_bound_to_its_name(catalogue: Catalogue) -> None:
    command = catalogue.secrets.put_command("a", b"value")
    moved = type(command)("b", command.sealed, {}, None)
    catalogue.submit(moved).result()
    with pytest.raises(Damaged, match="secret b: tag mismatch"):
        catalogue.secrets.get("b")


def test_ingress_and_node_round_trip(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {})
    catalogue.ingress.put("shop", host="shop.example.org", job="web", port=8080)
    route = catalogue.ingress.get("shop")
    assert (route.host, route.path, route.job, route.port, route.tls) == (
        "shop.example.org",
        "/",
        "web",
        8080,
        True,
    )
    catalogue.nodes.put("n1", address="10.0.0.1", labels={"hall": "a"}, resources={"cpu": 16})
    node = catalogue.nodes.get("n1")
    assert (node.address, node.labels, node.resources) == ("10.0.0.1", {"hall": "a"}, {"cpu": 16})
    assert json.dumps([route.to_json(), node.to_json()])
    assert [item.name for item in catalogue.ingress.list()] == ["shop"]
    assert [item.name for item in catalogue.nodes.list()] == ["n1"]


def test_deleted_resource_is_not_found(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {})
    catalogue.secrets.put("db", b"x")
    catalogue.nodes.put("n1", address="10.0.0.1")
    catalogue.ingress.put("shop", host="h", job="web", port=1)
    for facade, name in (
        (catalogue.ingress, "shop"),
        (catalogue.jobs, "web"),
        (catalogue.secrets, "db"),
        (catalogue.nodes, "n1"),
    ):
        facade.delete(name)  # type: ignore[attr-defined]
        for call in (facade.get, facade.delete):  # type: ignore[attr-defined]
            with pytest.raises(CommandRejected) as caught:
                call(name)
            assert caught.value.reason == "not_found"
            assert name in caught.value.message


def test_state_machine_rejection_raises_with_reason_and_message(catalogue: Catalogue) -> None:
    catalogue.jobs.put("web", {})
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.put("web", {}, expect=0)
    assert reason_and_message(caught) == ("conflict", "job web already exists at revision 1")
    catalogue.ingress.put("shop", host="h", job="web", port=1)
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.delete("web")
    assert reason_and_message(caught) == ("conflict", "job web is used by ingress shop")


def test_lists_are_sorted_filtered_and_paginated(catalogue: Catalogue) -> None:
    names = [f"{team}/job-{i}" for team in ("a", "b") for i in range(10)]
    for name in reversed(names):
        catalogue.jobs.put(name, {})
    assert [job.name for job in catalogue.jobs.list()] == names
    assert [job.name for job in catalogue.jobs.list("b/")] == names[10:]
    paged: list[str] = []
    while page := catalogue.jobs.list(limit=7, after=paged[-1] if paged else None):
        assert len(page) <= 7
        paged += [job.name for job in page]
    assert paged == names


def test_list_raises_not_applied_when_the_engine_hangs(
    catalogue: Catalogue, replicator: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error is safe to retry, and single rows remain readable."""
    catalogue.jobs.put("web", {})
    monkeypatch.setattr(replicator, "call", lambda _look: Future())
    with pytest.raises(NotApplied, match="engine did not respond within"):
        catalogue.jobs.list()
    assert catalogue.jobs.get("web").name == "web"


@pytest.mark.parametrize("limit", [0, -1, True, "3"])
def test_limit_must_be_a_positive_integer(catalogue: Catalogue, limit: Any) -> None:
    for call in (catalogue.jobs.list, catalogue.metrics.list, catalogue.acl.list_tokens):
        with pytest.raises(UsageError, match="not an integer from 1"):
            call(limit=limit)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (["a"], "spec of job web is a list, not a map"),
        (
            {"since": date(2026, 1, 1)},
            "spec of job web.since is a date, which JSON cannot hold: convert it to text with str",
        ),
        ({"a": [1, {"b": b"x"}]}, "spec of job web.a[1].b is bytes, which JSON cannot hold"),
        (
            {"a": float("nan")},
            "spec of job web.a is nan, which JSON cannot hold: convert it to text",
        ),
        ({"a": {1, 2}}, "spec of job web.a is a set, which JSON cannot hold: pass a list"),
        (
            {"a": [float("-inf")]},
            "spec of job web.a[0] is -inf, which JSON cannot hold: convert it to text",
        ),
        (
            {"env": {False: "x"}},
            "spec of job web.env has the key False, which is not text: convert it to text",
        ),
        (
            {5: "x"},
            "spec of job web has the key 5, which is not text: convert it to text with str()",
        ),
        (
            {Colour.RED: 1},
            "has the key <Colour.RED: 'red'>, which is not text: pass Colour.RED.value",
        ),
        ({"a": 2**63}, f"spec of job web.a is {2**63}, beyond 64 bits"),
        ({"a": 10**5000}, "spec of job web.a is a number of 16610 bits, beyond 64 bits"),
        ({"a": Colour.RED}, "is a Colour, which JSON cannot hold: pass Colour.RED.value"),
        ({"a": "\ud800"}, "spec of job web.a is not valid Unicode text"),
    ],
)
def test_non_json_value_is_rejected_with_its_path_and_a_fix(
    catalogue: Catalogue, spec: Any, message: str
) -> None:
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.put("web", spec)
    assert caught.value.reason == "invalid"
    assert message in caught.value.message


def test_spec_accepts_any_nested_mapping(catalogue: Catalogue) -> None:
    env = ChainMap({"A": "1"}, {"B": "2"})
    catalogue.jobs.put("web", MappingProxyType({"replicas": 3, "env": env}))
    assert catalogue.jobs.get("web").spec == {"replicas": 3, "env": {"A": "1", "B": "2"}}
    catalogue.jobs.put_status("web", MappingProxyType({"running": 3}))
    assert catalogue.jobs.get("web").status == {"running": 3}


def test_self_referencing_spec_is_rejected(catalogue: Catalogue) -> None:
    endless: dict[str, Any] = {}
    endless["a"] = endless
    with pytest.raises(CommandRejected, match=f"nested deeper than {limits.NESTING} levels"):
        catalogue.jobs.put("web", endless)


def test_oversized_row_error_names_size_and_limit(catalogue: Catalogue) -> None:
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.put("web", {"a": "x" * 10_000_000})
    reason, message = reason_and_message(caught)
    assert reason == "too_large"
    assert message == f"spec of job web has 10000008 bytes, the limit is {limits.ROW_BYTES}"
    with pytest.raises(CommandRejected) as caught:
        catalogue.secrets.put("s", bytes(limits.ROW_BYTES + 1))
    assert reason_and_message(caught)[0] == "too_large"


def test_command_larger_than_a_log_entry_is_rejected(
    catalogue: Catalogue, clock: ManualClock
) -> None:
    samples = [(clock.time_ms() + i, 1.5) for i in range(20_000)]
    with pytest.raises(
        CommandRejected, match=f"bytes, the limit is {limits.ENTRY_BYTES}"
    ) as caught:
        catalogue.metrics.append("cpu", samples)
    assert caught.value.reason == "too_large"


@pytest.mark.parametrize("name", ["", "..", "../x", "/x", "a\n", "x" * 254, None, b"x"])
def test_every_resource_rejects_invalid_names(catalogue: Catalogue, name: Any) -> None:
    calls = [
        lambda: catalogue.jobs.put(name, {}),
        lambda: catalogue.secrets.put(name, b"x"),
        lambda: catalogue.ingress.put(name, host="h", job="web", port=1),
        lambda: catalogue.nodes.put(name, address="10.0.0.1"),
        lambda: catalogue.acl.put_policy(name, []),
        lambda: catalogue.acl.put_token(name, []),
        lambda: catalogue.jobs.delete(name),
    ]
    for call in calls:
        with pytest.raises(CommandRejected) as caught:
            call()
        assert caught.value.reason == "invalid"


@pytest.mark.parametrize(
    ("labels", "message"),
    [
        ({"a": 1}, "labels of job web.a is a number, not text: quote this"),
        (
            {"a": date(2026, 1, 1)},
            "labels of job web.a is a date, not text: convert it to text with str()",
        ),
        ({"a": Colour.RED}, "labels of job web.a is a Colour, not text: pass Colour.RED.value"),
        (
            {1: "a"},
            "labels of job web has the key 1, which is not text: convert it to text with str()",
        ),
        ({"": "a"}, "labels of job web has an empty key"),
        (["a"], "labels of job web is a list, not a map of text to text"),
    ],
)
def test_labels_must_map_text_to_text(catalogue: Catalogue, labels: Any, message: str) -> None:
    """The advice uses YAML terms for values that YAML can produce, and Python terms otherwise."""
    with pytest.raises(CommandRejected) as caught:
        catalogue.jobs.put("web", {}, labels=labels)
    assert reason_and_message(caught) == ("invalid", message)


@pytest.mark.parametrize("expect", [-1, True, "1", 1.0])
def test_expect_must_be_a_revision(catalogue: Catalogue, expect: Any) -> None:
    """An invalid value must not turn into an unconditional write."""
    with pytest.raises(CommandRejected, match="not a revision"):
        catalogue.jobs.put("web", {}, expect=expect)


def test_stored_spec_does_not_depend_on_key_order(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    catalogue.jobs.put("a", {"x": 1, "b": {"d": 1, "c": 2}})
    catalogue.jobs.put("b", {"b": {"c": 2, "d": 1}, "x": 1})
    specs = [unpack(replicator.machine.get("jobs", name) or b"")["spec"] for name in "ab"]
    assert specs[0] == specs[1]


def test_metrics_are_appended_queried_deleted_and_expired(
    catalogue: Catalogue, clock: ManualClock
) -> None:
    now = clock.time_ms()
    old = now - 2 * BLOCK_MS
    catalogue.metrics.append("cpu", [(old, 1), (now, 2.5)], labels={"node": "a"})
    catalogue.metrics.append("cpu", [(now, 3)], labels={"node": "b"})
    catalogue.metrics.append("mem", [(now, 4)])
    both = catalogue.metrics.get("cpu")
    assert [(item.labels["node"], item.samples) for item in both] == [
        ("a", ((old, 1.0), (now, 2.5))),
        ("b", ((now, 3.0),)),
    ]
    (late,) = catalogue.metrics.get("cpu", labels={"node": "a"}, start_ms=old + 1)
    assert late.samples == ((now, 2.5),)
    (early,) = catalogue.metrics.get("cpu", start_ms=old, end_ms=now)
    assert early.samples == ((old, 1.0),)
    assert [(item.series, item.first_ms, item.last) for item in catalogue.metrics.list()] == [
        ("cpu", old, 2.5),
        ("cpu", now, 3.0),
        ("mem", now, 4.0),
    ]
    assert [item.series for item in catalogue.metrics.list(after="cpu")] == ["mem"]
    catalogue.metrics.delete("mem")
    with pytest.raises(CommandRejected, match="metrics mem does not exist"):
        catalogue.metrics.delete("mem")
    catalogue.metrics._expire(now - now % BLOCK_MS)
    assert [len(item.samples) for item in catalogue.metrics.get("cpu")] == [1, 1]
    assert json.dumps([item.to_json() for item in both])


@pytest.mark.parametrize("samples", [[1, 2], [(1, 2, 3)], 5])
def test_samples_must_be_pairs(catalogue: Catalogue, samples: Any) -> None:
    with pytest.raises(CommandRejected, match="pairs of time and value"):
        catalogue.metrics.append("cpu", samples)


def test_query_over_the_sample_limit_is_rejected(
    catalogue: Catalogue, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A week of samples from a thousand machines would exhaust a node's memory."""
    monkeypatch.setattr(limits, "METRIC_SAMPLES", 5)
    now_ms = clock.time_ms() // 60_000 * 60_000
    samples = [(now_ms + number, 1.0) for number in range(3)]
    catalogue.metrics.append_all([("cpu", {"node": node}, samples) for node in "ab"])
    assert len(catalogue.metrics.get("cpu", labels={"node": "a"})) == 1
    assert len(catalogue.metrics.get("cpu", step_ms=60_000)) == 2
    with pytest.raises(CommandRejected, match="more than 5 samples") as caught:
        catalogue.metrics.get("cpu")
    assert caught.value.reason == "too_large"


def test_samples_can_be_submitted_asynchronously(catalogue: Catalogue, clock: ManualClock) -> None:
    now = clock.time_ms()
    command = catalogue.metrics.append_command([("cpu", {"node": "a"}, [(now, 1.5)])])
    assert isinstance(catalogue.submit(command).result(), Applied)
    assert catalogue.metrics.get("cpu")[0].samples == ((now, 1.5),)
