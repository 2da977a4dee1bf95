"""Validation and referential integrity for each kind of row."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.state.acl_commands import DeletePolicy, DeleteToken, PutPolicy, PutToken
from heroctl_core.state.commands import (
    Command,
    DeleteIngress,
    DeleteJob,
    DeleteNode,
    DeleteSecret,
    PutIngress,
    PutJob,
    PutKeyring,
    PutNode,
    PutSecret,
)
from heroctl_core.state.names import find_name_error
from heroctl_core.state.outcome import Applied
from tests.harness.in_memory.command_sender import HASH, NOW_MS, RULE, CommandSender

SPEC = {"host": "shop.example.org", "path": "/", "job": "web", "port": 8080, "tls": True}


def web() -> PutJob:
    return PutJob("web", b"\x80", {})


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("", "is empty"),
        (None, "must be text, not NoneType"),
        (b"web", "must be text, not bytes"),
        ("x" * 253, None),
        ("x" * 254, "has 254 bytes, the limit is 253"),
        ("é" * 126, None),
        ("é" * 127, "has 254 bytes, the limit is 253"),
        ("/etc/passwd", 'begins with "/"'),
        ("..", 'has ".." in it'),
        ("a/../b", 'has ".." in it'),
        ("a..b", 'has ".." in it'),
        (".", 'has the segment "."'),
        ("a/./b", 'has the segment "."'),
        ("a//b", 'has the segment ""'),
        ("a/", 'has the segment ""'),
        ("a\\b", "has a backslash in it"),
        ("a\nb", "has a control or invisible character"),
        ("a\x7f", "has a control or invisible character"),
        ("a\u202eb", "has a control or invisible character"),
        (" a", "has a space at the edge of a segment"),
        ("a /b", "has a space at the edge of a segment"),
        ("a.", None),
        (".hidden", None),
        ("web", None),
        ("team/shop/web-1.2_x", None),
        ("größe", None),
        ("two words", None),
        ("web\n", "has a control or invisible character"),
    ],
)
def test_name_validation_reports_the_reason(name: object, fault: str | None) -> None:
    assert find_name_error(name) == fault


@pytest.mark.parametrize(
    "command",
    [
        PutJob("../x", b"\x80", {}),
        PutSecret("../x", b"s", {}),
        PutPolicy("../x", []),
        PutToken("t", "../x", HASH, []),
        PutIngress("../x", SPEC),
        PutNode("../x", "10.0.0.1", {}, {}),
        DeleteJob("../x"),
        DeleteSecret("../x"),
        DeletePolicy("../x"),
        DeleteIngress("../x"),
        DeleteNode("../x"),
    ],
)
def test_every_command_validates_its_name(command: Command) -> None:
    reason, message = CommandSender(web()).refused(command)
    assert reason == "invalid"
    assert message.endswith("name '../x' has \"..\" in it")


@pytest.mark.parametrize(
    ("command", "key"),
    [
        (PutPolicy("ci", [RULE]), ("acl", "policy/ci")),
        (PutIngress("shop", SPEC), ("ingress", "shop")),
        (PutNode("node-1", "10.0.0.1", {"zone": "a"}, {"cpu": 1.5}), ("nodes", "node-1")),
        (PutKeyring(b"wrapped"), ("keyring", "keyring")),
        (PutToken("t1", "ci", HASH, []), ("acl", "token/t1")),
    ],
)
def test_second_put_updates_the_row_and_keeps_its_creation(
    command: Command, key: tuple[str, str]
) -> None:
    sender = CommandSender(web(), command)
    assert sender.row(*key)["version"] == 1
    sender.send(command)
    row = sender.row(*key)
    assert (row["version"], row["created_revision"], row["revision"]) == (2, 2, 3)


@pytest.mark.parametrize(
    ("put", "delete", "key"),
    [
        (PutSecret("db", b"sealed", {}), DeleteSecret("db"), ("secrets", "db")),
        (PutPolicy("ci", []), DeletePolicy("ci"), ("acl", "policy/ci")),
        (PutToken("t1", "ci", HASH, []), DeleteToken("t1"), ("acl", "token/t1")),
        (PutIngress("shop", SPEC), DeleteIngress("shop"), ("ingress", "shop")),
        (PutNode("n", "10.0.0.1", {}, {}), DeleteNode("n"), ("nodes", "n")),
    ],
)
def test_second_delete_is_not_found(put: Command, delete: Command, key: tuple[str, str]) -> None:
    sender = CommandSender(web(), put)
    assert sender.send(delete) == Applied(3)
    assert sender.machine.get(*key) is None
    reason, message = sender.refused(delete)
    assert reason == "not_found"
    assert message.endswith("does not exist")


def test_labels_are_stored_in_canonical_order() -> None:
    one = CommandSender(PutJob("web", b"\x80", {"a": "1", "b": "2"}))
    two = CommandSender(PutJob("web", b"\x80", {"b": "2", "a": "1"}))
    assert one.machine.get("jobs", "web") == two.machine.get("jobs", "web")


@pytest.mark.parametrize("labels", [None, [], {"a": 1}, {"": "x"}])
def test_labels_must_map_text_to_text(labels: Any) -> None:
    sender = CommandSender()
    assert sender.refused(PutJob("web", b"\x80", labels))[0] == "invalid"
    assert sender.refused(PutSecret("db", b"s", labels))[0] == "invalid"
    assert sender.refused(PutNode("n", "10.0.0.1", labels, {}))[0] == "invalid"


@pytest.mark.parametrize("sealed", [b"", None, "text"])
def test_blobs_must_be_non_empty_bytes(sealed: Any) -> None:
    sender = CommandSender()
    assert sender.refused(PutJob("web", sealed, {}))[0] == "invalid"
    assert sender.refused(PutSecret("db", sealed, {}))[0] == "invalid"
    assert sender.refused(PutKeyring(sealed))[0] == "invalid"


def test_ingress_requires_an_existing_job() -> None:
    expected = ("invalid", "ingress shop: job web does not exist")
    assert CommandSender().refused(PutIngress("shop", SPEC)) == expected


def test_job_used_by_an_ingress_cannot_be_deleted() -> None:
    sender = CommandSender(web(), PutJob("api", b"\x80", {}))
    sender.send(PutIngress("shop", SPEC))
    sender.send(PutIngress("b2b", {**SPEC, "path": "/b2b"}))
    assert sender.refused(DeleteJob("web")) == ("conflict", "job web is used by ingress b2b")
    sender.send(PutIngress("b2b", {**SPEC, "path": "/b2b", "job": "api"}))
    assert sender.refused(DeleteJob("web")) == ("conflict", "job web is used by ingress shop")
    sender.send(DeleteIngress("shop"))
    assert isinstance(sender.send(DeleteJob("web")), Applied)
    assert sender.refused(DeleteJob("api")) == ("conflict", "job api is used by ingress b2b")


def test_references_survive_a_load() -> None:
    sender = CommandSender(web(), PutPolicy("ci", [RULE]), PutToken("t1", "ci", HASH, ["ci"]))
    sender.send(PutIngress("shop", SPEC))
    rows = list(sender.machine.view().rows())
    sender.machine.load(rows, revision=9, epoch=1, time_ms=NOW_MS)
    assert sender.refused(DeleteJob("web")) == ("conflict", "job web is used by ingress shop")
    assert sender.refused(DeletePolicy("ci")) == ("conflict", "policy ci is used by token ci")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"resource": "jobs"}, "resource is 'jobs', allowed: *, acl, "),
        ({"effect": "maybe"}, "effect is 'maybe', allowed: allow, deny"),
        ({"actions": []}, "actions must be a non-empty list"),
        ({"actions": ["fly"]}, "action is 'fly', allowed: *, delete, "),
        ({"actions": [["read"]]}, "action is ['read'], allowed"),
        ({"name": ""}, "name must be text"),
        ({"extra": 1}, "must have the fields actions, effect, name, resource"),
    ],
)
def test_invalid_policy_rule_is_rejected_with_its_number(
    change: dict[str, Any], message: str
) -> None:
    reason, actual = CommandSender().refused(PutPolicy("ci", [RULE, {**RULE, **change}]))
    assert reason == "invalid"
    assert actual.startswith("policy ci, rule 2")
    assert message in actual


def test_rule_actions_are_sorted_and_deduplicated() -> None:
    sender = CommandSender(PutPolicy("ci", [{**RULE, "actions": ["write", "read", "read"]}]))
    assert sender.row("acl", "policy/ci")["rules"] == [{**RULE, "actions": ["read", "write"]}]


def test_token_requires_existing_policies() -> None:
    expected = ("invalid", "token t1: policy ci does not exist")
    assert CommandSender().refused(PutToken("t1", "x", HASH, ["ci"])) == expected


def test_policy_used_by_a_token_cannot_be_deleted() -> None:
    sender = CommandSender(PutPolicy("ci", [RULE]), PutPolicy("ro", [RULE]))
    sender.send(PutToken("t1", "x", HASH, ["ci", "ci"]))
    assert sender.refused(DeletePolicy("ci")) == ("conflict", "policy ci is used by token x")
    sender.send(PutToken("t1", "x", HASH, ["ro"]))
    assert isinstance(sender.send(DeletePolicy("ci")), Applied)
    sender.send(DeleteToken("t1"))
    assert isinstance(sender.send(DeletePolicy("ro")), Applied)


@pytest.mark.parametrize(
    "command",
    [
        PutToken("", "x", HASH, []),
        PutToken("A1", "x", HASH, []),
        PutToken("a_b", "x", HASH, []),
        PutToken("a" * 65, "x", HASH, []),
        PutToken("t", "x", HASH[:-1], []),
        PutToken("t", "x", HASH, [], -1),
        PutToken("t", "x", HASH, [], True),
        DeleteToken("../x"),
    ],
)
def test_invalid_token_accessor_hash_or_expiry_is_rejected(command: Command) -> None:
    assert CommandSender().refused(command)[0] == "invalid"


@pytest.mark.parametrize(
    ("resources", "message"),
    [
        ({"cpu": "16"}, "resource 'cpu' must be a number"),
        ({"cpu": True}, "resource 'cpu' must be a number"),
        ({"cpu": float("nan")}, "resource cpu is nan, which JSON cannot hold"),
        ({"cpu": 2**63}, "resource cpu is beyond 64 bits"),
        (None, "resources must be a map of text to numbers"),
    ],
)
def test_node_resources_must_be_finite_numbers(resources: Any, message: str) -> None:
    expected = ("invalid", f"node n: {message}")
    assert CommandSender().refused(PutNode("n", "10.0.0.1", {}, resources)) == expected


@pytest.mark.parametrize("address", ["", None, "a\nb", "x" * 254])
def test_node_address_must_be_one_short_line(address: Any) -> None:
    assert CommandSender().refused(PutNode("n", address, {}, {}))[0] == "invalid"
