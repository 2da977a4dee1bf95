"""Tests for version history, job status, selectors and key rotation in the CLI."""

from __future__ import annotations

import json
from typing import Any

import pytest

from heroctl_core.base.threads.periodic import PeriodicRunner
from heroctl_core.config.documents import parse_values
from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.services import rotation
from heroctl_core.services.access_control.authorization import Actor
from tests.harness.in_memory.memory_node import ServedNode


def test_job_can_be_reverted_to_a_former_version(cli: Any, served: ServedNode) -> None:
    for number in (1, 2, 3):
        served.node.jobs.put("web", {"image": f"web:{number}", "replicas": number})
    table = cli("job", "history", "web").out.splitlines()
    assert table[0].split() == [
        *("VERSION", "WRITTEN", "BY", "IMAGE", "REPLICAS", "LABELS", "STATUS", "REVISION"),
        "CHANGED",
    ]
    assert [(line.split()[0], line.split()[3]) for line in table[1:]] == [
        ("3", "web:3"),
        ("2", "web:2"),
        ("1", "web:1"),
    ]
    (first,) = parse_values(cli("job", "get", "web", "--version", 1).out, name="web")
    assert (first["spec"]["image"], first["meta"]["version"]) == ("web:1", 1)
    assert cli("job", "revert", "web").out == "job web: revision 4\n"
    assert served.node.jobs.get("web").spec["image"] == "web:2"
    assert cli("job", "revert", "web", "--to", 1, "--expect", 4).code == 0
    assert served.node.jobs.get("web").spec["image"] == "web:1"
    refused = cli("job", "revert", "web", "--to", 9)
    assert (refused.code, refused.err) == (6, "error: job web has no former version 9\n")
    assert cli("job", "revert", "web", "--expect", 4).code == 14


def test_history_shows_authors_and_changed_fields(cli: Any, served: ServedNode) -> None:
    served.node.jobs.put("web", {"image": "web:1", "env": {"A": "1"}}, actor=operator("ana"))
    served.node.jobs.put("other", {}, actor=operator("eve"))
    served.node.jobs.put("web", {"image": "web:2", "env": {}}, actor=operator("ben"))
    newest, first = json.loads(cli("job", "history", "web", "-o", "json").out)
    assert (newest["meta"]["by"], first["meta"]["by"]) == ("ben", "ana")
    assert newest["meta"]["changes"] == {
        "spec.env.A": ["1", None],
        "spec.image": ["web:1", "web:2"],
    }
    assert "changes" not in first["meta"]
    assert cli("job", "history", "web").out.splitlines()[1].endswith("spec.env.A,spec.image")


def test_authors_require_permission_to_read_the_audit_log(served: ServedNode) -> None:
    served.node.jobs.put("web", {"image": "web:1"}, actor=operator("ana"))
    may_read = served.token({"resource": "job", "name": "*", "actions": ["read"]})
    client = served.client(may_read)
    [version] = client.get("/v1/job-history/web").body["items"]
    assert "by" not in version["meta"]
    with pytest.raises(CommandRejected, match="may not read operator audit"):
        client.get("/v1/audit/authors", {"revisions": "1"})
    revision = version["meta"]["revision"]
    answer = served.client().get("/v1/audit/authors", {"revisions": f"{revision},999"})
    assert answer.body == {"authors": {str(revision): "ana"}}
    with pytest.raises(UsageError, match="such as 17,42"):
        served.client().get("/v1/audit/authors", {"revisions": "1,,2"})


def operator(name: str) -> Actor:
    """Return an actor with all permissions."""
    return Actor(name, operator=True)


def test_secret_history_never_shows_values(cli: Any, served: ServedNode) -> None:
    for value in ("hunter1", "hunter2"):
        served.node.secrets.put("db", value, metadata={"for": "shop"})
    for words in (["history", "db"], ["history", "db", "-o", "json"], ["list"]):
        assert "hunter" not in cli("secret", *words).out
    assert "value: hunter1" in cli("secret", "get", "db", "--version", 1).out
    assert cli("secret", "revert", "db").code == 0
    assert "value: hunter1" in cli("secret", "get", "db").out


def test_job_status_is_written_and_shown(cli: Any, served: ServedNode) -> None:
    served.node.jobs.put("web", {})
    assert cli("job", "status", "web", "-f", "-", stdin="running: 3\n").out == (
        "job web: status written\n"
    )
    assert "running=3" in cli("job", "list").out
    (shown,) = parse_values(cli("job", "get", "web").out, name="web")
    assert shown["meta"]["status"] == {"running": 3}
    for wrong in ("", "- 1\n", "a: 1\n---\nb: 2\n"):
        refused = cli("job", "status", "web", "-f", "-", stdin=wrong)
        assert (refused.code, refused.err) == (
            2,
            "error: stdin: must contain exactly one mapping\n",
        )


def test_selector_filters_a_list(cli: Any, served: ServedNode) -> None:
    for number in range(4):
        labels = {"team": "ab"[number % 2], "n": str(number)}
        served.node.jobs.put(f"j{number}", {}, labels=labels)
        served.node.nodes.put(f"n{number}", address="10.0.0.1", labels=labels)
    for kind in ("job", "node"):
        found = json.loads(cli(kind, "list", "--selector", "team=b", "-o", "json").out)
        assert [each["name"][1:] for each in found] == ["1", "3"]
    found = json.loads(cli("job", "list", "--selector", "team=b,n=3", "-o", "json").out)
    assert [each["name"] for each in found] == ["j3"]
    for selector, names in {
        "n in (0, 3), team==b": ["j3"],
        "team!=b,n": ["j0", "j2"],
        "!old, n notin (0,1,2)": ["j3"],
    }.items():
        found = json.loads(cli("job", "list", "--selector", selector, "-o", "json").out)
        assert [each["name"] for each in found] == names
    refused = cli("job", "list", "--selector", "team b")
    assert refused.code == 2 and "selector 'team b' is not understood" in refused.err
    assert "team in (shop, web)" in refused.err
    assert cli("secret", "list", "--selector", "team=b").code == 2


def test_key_rotate_is_refused_with_both_of_its_meanings(cli: Any, served: ServedNode) -> None:
    revision = served.node.revision
    refused = cli("key", "rotate")
    assert refused.code == 2 and served.node.revision == revision
    assert "heroctl key change KIT" in refused.err and "heroctl secret reencrypt" in refused.err


def test_secret_reencrypt_reports_progress_and_finishes(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rotation, "_IN_FLIGHT_WRITE_MS", 0)
    for number in range(3):
        served.node.secrets.put(f"s{number}", "x")
    runner = PeriodicRunner(served.node.rotation._advance, every_s=0.01)
    runner.start()
    try:
        done = cli("secret", "reencrypt")
    finally:
        runner.close()
    assert (done.code, done.out) == (0, "3 secrets re-encrypted with a new data key\n")
    assert "3 of 3 secrets still use the old data key" in done.err
    assert served.node.secrets.get("s1").value == b"x"
