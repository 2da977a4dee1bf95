"""Tests for comparing two states without revealing secrets."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.base.redaction import HIDDEN
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import Damaged
from heroctl_core.snapshot.diff import DiffSide, ObjectChange, diff
from heroctl_core.state.acl_commands import PutPolicy, PutToken
from heroctl_core.state.commands import (
    AppendMetrics,
    Command,
    DeleteJob,
    PutJob,
    PutJobStatus,
    PutSecret,
    PutTask,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.tasks.records import TaskRecord

KEYRING = Keyring.create()
T0 = 1_780_000_000_000
_ids = count(1)


def job(name: str, labels: dict[str, str] | None = None, **spec: Any) -> PutJob:
    return PutJob(name, pack_canonical(spec), labels or {})


def secret(name: str, value: bytes, keyring: Keyring = KEYRING) -> PutSecret:
    return PutSecret(name, keyring.seal(name, value), {})


def policy(*rules: tuple[str, str]) -> PutPolicy:
    return PutPolicy(
        "p", [{"resource": r, "name": "*", "actions": [a], "effect": "allow"} for a, r in rules]
    )


def state(*commands: Command, keyring: Keyring | None = KEYRING) -> DiffSide:
    """Return the state after applying `commands` one second apart."""
    machine = StateMachine()
    for command in commands:
        number = next(_ids)
        envelope = Envelope(number.to_bytes(16), T0 + number * 1000, "root", "test", command)
        assert isinstance(machine.apply(encode(envelope), Stamp(1, T0 + number * 1000)), Applied)
    view = machine.view()
    return DiffSide(view.kinds, view.items, keyring)


def describe_diff(before: DiffSide, after: DiffSide) -> dict[str, tuple[str, dict[str, Any]]]:
    return {f"{c.kind} {c.name}": (c.action, dict(c.fields)) for c in diff(before, after)}


def test_jobs_are_compared_field_by_field() -> None:
    before = state(job("web", image="a:1", ports=[80, 443]), job("old"), job("same", image="x"))
    after = state(
        job("same", image="x"), job("new"), job("web", {"t": "1"}, image="a:2", ports=[80])
    )
    assert describe_diff(before, after) == {
        "job new": ("added", {}),
        "job old": ("removed", {}),
        "job web": (
            "changed",
            {
                "labels.t": (None, "1"),
                "spec.image": ("a:1", "a:2"),
                "spec.ports[1]": (443, None),
            },
        ),
    }


def test_rows_are_matched_across_all_shards() -> None:
    before = state(*(job(f"j{i}") for i in range(300) if i % 3))
    after = state(*(job(f"j{i}") for i in range(300) if i % 5))
    actions = [change.action for change in diff(before, after)]
    assert (actions.count("added"), actions.count("removed")) == (80, 40)
    assert "changed" not in actions
    assert not list(diff(before, before))


def test_removal_of_the_last_job_is_reported() -> None:
    assert describe_diff(state(job("web")), state()) == {"job web": ("removed", {})}


def test_revisions_history_and_job_status_are_ignored() -> None:
    once = state(job("web", image="a"))
    again = state(
        job("x"),
        job("web", image="b"),
        job("web", image="a"),
        PutJobStatus("web", pack({"ready": 1})),
        DeleteJob("x"),
    )
    assert describe_diff(once, again) == {}


def test_policy_shows_fields_and_token_hides_its_hash() -> None:
    one = state(policy(("read", "job")), PutToken("ci", "ci", b"a" * 32, ["p"]))
    two = state(policy(("write", "job")), PutToken("ci", "ci", b"b" * 32, ["p"]))
    assert describe_diff(one, two) == {
        "policy p": ("changed", {"rules[0].actions[0]": ("read", "write")}),
        "token ci": ("changed", {"secret_hash": (HIDDEN, HIDDEN)}),
    }


def test_secrets_are_compared_by_value_and_never_shown() -> None:
    other = Keyring.create()
    before = state(secret("a", b"hunter2"), secret("b", b"hunter2"))
    after = state(secret("a", b"hunter2", other), secret("b", b"hunter3", other), keyring=other)
    changes = list(diff(before, after))
    assert changes == [ObjectChange("changed", "secret", "b", {"value": (HIDDEN, HIDDEN)})]
    assert "hunter" not in repr(changes) and b"hunter3".hex() not in repr(changes)
    with pytest.raises(Damaged, match="secret a: there is no keyring"):
        list(diff(before, replace(after, keyring=None)))


def test_metrics_and_added_rows_have_no_fields() -> None:
    one = state(AppendMetrics([["cpu", {}, [[T0, 1.0]]]]))
    two = state(AppendMetrics([["cpu", {}, [[T0, 2.0]]]]))
    (change,) = diff(one, two)
    assert (change.action, change.kind, change.fields) == ("changed", "metrics", {})
    rows = {"ext-x": [("k", b"\xc1")]}
    extended = DiffSide([*one.kinds, "ext-x"], lambda kind: rows.get(kind) or one.rows(kind), None)
    assert list(diff(one, extended)) == [ObjectChange("added", "ext-x", "k")]


@pytest.mark.parametrize(
    ("old", "new", "fields"),
    [
        (pack({"a": 1, "b": 2}), pack({"a": 1, "b": 3}), {"value.b": (2, 3)}),
        (pack(1), pack(53), {"value": (1, 53)}),
        (b"old", b"new", {"text": ("old", "new")}),
        (b"old", b"\xc1", {}),
    ],
)
def test_changed_row_of_an_extension_has_fields_if_both_sides_can_be_read(
    old: bytes, new: bytes, fields: dict[str, tuple[object, object]]
) -> None:
    before = DiffSide(["ext-x"], lambda _: [("k", old)], None)
    after = DiffSide(["ext-x"], lambda _: [("k", new)], None)
    assert list(diff(before, after)) == [ObjectChange("changed", "ext-x", "k", fields)]


@pytest.mark.parametrize(
    "row", [b"", b"\x05", pack({}), pack({"spec": 5}), pack({"spec": b"\xc1"})]
)
def test_unreadable_row_is_named(row: bytes) -> None:
    good = state(job("web"))
    strange = DiffSide(["jobs"], lambda _: [("web", row)], None)
    with pytest.raises(Damaged, match="job web: its row cannot be read"):
        list(diff(good, strange))


def test_values_that_are_not_json_do_not_end_the_comparison() -> None:
    """Every task that was run manually has bytes in its record."""
    requested = TaskRecord("0 3 * * *", "UTC", 0, 0, asked=((b"\xff", 1),))
    before = state(PutTask("t", replace(requested, asked=()).to_bytes(), None), job("a"), job("b"))
    after = state(
        PutTask("t", requested.to_bytes(), None),
        PutJob("a", b"\xc1", {}),
        PutJob("b", pack({"n": float("nan")}), {}),
    )
    changes = {change.name: change.to_json() for change in diff(before, after)}
    assert changes["a"]["problem"] == "job a: its spec cannot be decoded"
    assert changes["b"]["fields"] == {"spec.n": [None, "nan"]}
    assert list(changes["t"]["fields"]) == ["record.asked[0]"]
