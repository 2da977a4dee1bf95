"""Each invariant violation is detected, and a valid state has none."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.base.codec import pack, pack_canonical, unpack
from heroctl_core.state.acl_commands import PutPolicy, PutToken
from heroctl_core.state.commands import (
    AppendMetrics,
    Command,
    PutIngress,
    PutJob,
    PutKeyring,
    PutNode,
    PutSecret,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.state.view import View

NOW_MS = 1_700_000_000_000
SPEC = {"host": "shop.example.org", "path": "/", "job": "web", "port": 8080, "tls": True}
COMMANDS: list[Command] = [
    PutJob("web", pack_canonical({"image": "a", "ports": [1]}), {}),
    PutSecret("db", b"sealed", {}),
    PutPolicy("ci", []),
    PutToken("t1", "ci", b"h" * 32, ["ci"]),
    PutIngress("shop", SPEC),
    PutNode("n", "10.0.0.1", {}, {"cpu": 4}),
    PutKeyring(b"wrapped"),
    AppendMetrics([["cpu", {"node": "n"}, [[NOW_MS, 1], [NOW_MS + 1, 2]]]]),
]


@pytest.fixture
def machine() -> StateMachine:
    machine = StateMachine()
    for i, command in enumerate(COMMANDS):
        envelope = Envelope(i.to_bytes(16), NOW_MS, "operator", "test", command)
        assert isinstance(machine.apply(encode(envelope), Stamp(i, NOW_MS)), Applied)
    return machine


def violations_after(view: View, **changed: bytes | None) -> list[str]:
    """Return the violations after replacing or dropping the rows of the kinds in `changed`."""
    rows = []
    for kind, key, row in view.rows():
        name = key.partition("/")[0] if kind == "acl" else kind
        new = changed.get(name, row)
        if new is not None:
            rows.append((kind, key, new))
    machine = StateMachine()
    machine.load(rows, revision=view.revision, epoch=1, time_ms=view.time_ms)
    return find_violations(machine.view())


def test_valid_state_has_no_violations(machine: StateMachine) -> None:
    rows = [*machine.view().rows(), ("ext-x", "../any key", b"\xc1")]
    machine.load(rows, revision=8, epoch=1, time_ms=NOW_MS)
    assert find_violations(machine.view()) == []


@pytest.mark.parametrize(
    ("kind", "change", "message"),
    [
        ("jobs", {"spec": b"\x82\xa1b\x01\xa1a\x01"}, "job web: the spec is not canonical"),
        ("jobs", {"spec": b"\x81\xa1a\xcd\x00\x01"}, "job web: the spec is not canonical"),
        ("jobs", {"spec": b"\x91\xcb\x7f\xf8" + bytes(6)}, "job web: the spec is not canonical"),
        ("jobs", {"spec": b"\x91\xcf" + b"\xff" * 8}, "job web: the spec is not canonical"),
        ("jobs", {"spec": b"\xd4\x01\x00"}, "job web: the spec is not canonical"),
        ("jobs", {"spec": b"\x81\xc4\x01a\x01"}, "job web: the spec is not canonical"),
        ("jobs", {"spec": b"\xc1"}, "job web: the spec cannot be read"),
        ("jobs", {"revision": 99}, "job web: its revision 99 conflicts with state revision 8"),
        ("jobs", {"created_revision": 0}, "job web: its revision 1 conflicts with"),
        (
            "jobs",
            {"modified_ms": NOW_MS + 1},
            "job web: its timestamps are inconsistent with the state's time",
        ),
        (
            "jobs",
            {"version": "1"},
            "job web: its revisions, timestamps and version are not all integers",
        ),
        ("jobs", {"extra": 1}, "job web: the row has missing or unexpected fields"),
        ("secrets", {"sealed": "plain"}, "secret db: the value is not sealed"),
        ("ingress", {"job": "gone"}, "ingress shop: its job gone does not exist"),
        ("token", {"policies": ["gone"]}, "token t1: its policy gone does not exist"),
        ("policy", {"rules": {}}, "policy ci: its rules are not a list"),
        ("metrics", {"count": 3}, "2 samples, but the block's count is 3"),
        ("metrics", {"series": "mem"}, "its key does not match its series and labels"),
        ("metrics", {"last_ms": 0}, "its last time is not that of its last sample"),
        (
            "metrics",
            {"points": b"\x00\x00"},
            "its sample times are out of order or outside its block",
        ),
        ("metrics", {"points": b"\x80"}, "the block ends in the middle of a sample"),
    ],
)
def test_inconsistent_field_is_reported_with_its_row(
    machine: StateMachine, kind: str, change: dict[str, Any], message: str
) -> None:
    view = machine.view()
    row = next(row for k, key, row in view.rows() if kind in (k, key.partition("/")[0]))
    violations = violations_after(view, **{kind: pack_canonical({**unpack(row), **change})})
    assert any(message in line for line in violations), violations


def test_undecodable_or_non_canonical_row_is_reported(machine: StateMachine) -> None:
    view = machine.view()
    fields = unpack(view.get("nodes", "n") or b"")
    backwards = pack({key: fields[key] for key in sorted(fields, reverse=True)})
    assert violations_after(view, nodes=backwards) == ["node n: the row is not canonical"]
    assert violations_after(view, nodes=b"\xc1")[0].startswith("node n: the row cannot be read")
    assert violations_after(view, nodes=pack([])) == [
        "node n: the row has missing or unexpected fields"
    ]


def test_dangling_reference_is_reported(machine: StateMachine) -> None:
    assert violations_after(machine.view(), jobs=None) == [
        "ingress shop: its job web does not exist"
    ]
    assert violations_after(machine.view(), policy=None) == [
        "token t1: its policy ci does not exist"
    ]


def test_invalid_name_is_reported(machine: StateMachine) -> None:
    row = machine.get("jobs", "web") or b""
    other = StateMachine()
    other.load([("jobs", "../web", row)], revision=8, epoch=1, time_ms=NOW_MS)
    assert find_violations(other.view()) == ['job ../web: its name has ".." in it']


def test_wrong_count_or_fingerprint_is_reported(machine: StateMachine) -> None:
    view = machine.view()
    table = view.tables["jobs"]
    counted = {**view.tables, "jobs": replace(table, count=2)}
    summed = {**view.tables, "jobs": replace(table, fingerprint=0)}
    assert find_violations(replace(view, tables=counted)) == [
        "jobs: 1 rows, but the table's counter is 2"
    ]
    assert find_violations(replace(view, tables=summed)) == [
        "jobs: the fingerprint does not match the rows"
    ]
