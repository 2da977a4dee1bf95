"""Tests for `snapshot restore-object`."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from heroctl_core import Rule
from heroctl_core.recovery.planning import objects
from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture
def restore_object(
    cli: Callable[..., Any], served: ServedNode, key_file: Path, tmp_path: Path
) -> Any:
    """Return a function that restores from an archive with one object of each kind."""
    node = served.node
    path = tmp_path / "a.tar.gz"
    node.jobs.put("team/web", {"image": "web:1"}, labels={"team": "a"})
    node.secrets.put("db", b"\xffold")
    node.settings.put("shop/limits", {"rate": None})
    node.acl.put_policy("look", [{"resource": "job", "name": "*", "actions": ["read"]}])
    node.acl.roles.put("team", ["look"])
    node.nodes.put("n1", address="10.0.0.1", labels={"zone": "a"})
    node.nodes.heartbeat("n1", ttl_s=3600)
    node.nodes.put_status("n1", {"jobs": {}})
    node.ingress.put("shop", host="shop.example.org", job="team/web", port=80)
    cli("snapshot", "save", path)
    return lambda *words: cli("snapshot", "restore-object", path, *words, "--key-file", key_file)


def test_changes_are_shown_and_only_that_object_is_written(
    restore_object: Any, served: ServedNode
) -> None:
    node = served.node
    node.jobs.put("team/web", {"image": "web:2"})
    node.secrets.put("db", b"new")
    planned = restore_object("job/team/web", "--dry-run")
    assert 'spec.image "web:2" -> "web:1"' in planned.err
    assert planned.out == "job team/web: nothing was changed\n"
    done = restore_object("job/team/web")
    job = node.jobs.get("team/web")
    assert done.out == f"job team/web: restored, revision {job.revision}\n"
    assert (job.spec, job.labels) == ({"image": "web:1"}, {"team": "a"})
    assert node.secrets.get("db").value == b"new"
    assert restore_object("job/team/web").out == "job team/web: nothing was changed\n"


def test_deleted_objects_of_every_kind_are_restored(
    restore_object: Any, served: ServedNode
) -> None:
    node = served.node
    node.ingress.delete("shop")
    node.acl.roles.delete("team")
    node.acl.policies.delete("look")
    node.nodes.delete("n1")
    node.secrets.delete("db")
    node.settings.delete("shop/limits")
    for name in (
        "setting/shop/limits",
        "ingress/shop",
        "policy/look",
        "role/team",
        "node/n1",
        "secret/db",
    ):
        done = restore_object(name, "-o", "json")
        assert done.code == 0, done.err
        assert json.loads(done.out)["action"] == "create"
        assert "old" not in done.out + done.err
    assert node.settings.get("shop/limits").value == {"rate": None}
    assert node.ingress.get("shop").job == "team/web"
    assert node.acl.policies.get("look").rules[0].actions == ("read",)
    assert node.acl.roles.get("team").policies == ("look",)
    assert node.nodes.get("n1").labels == {"zone": "a"}
    assert node.secrets.get("db").value == b"\xffold"


def test_several_objects_are_restored_in_one_transaction(
    restore_object: Any, served: ServedNode
) -> None:
    """The argument order does not matter. If the archive lacks one, none is restored."""
    node = served.node
    node.ingress.delete("shop")
    node.jobs.delete("team/web")
    assert restore_object("ingress/shop", "job/team/web", "job/none").code == 6
    assert node.jobs.list() == []
    done = restore_object("ingress/shop", "job/team/web", "ingress/shop", "setting/shop/limits")
    revision = node.jobs.get("team/web").revision
    assert done.out.splitlines() == [
        f"job team/web: restored, revision {revision}",
        "setting shop/limits: nothing was changed",
        f"ingress shop: restored, revision {revision}",
    ], done.err
    result = json.loads(restore_object("ingress/shop", "job/team/web", "-o", "json").out)
    assert [each["action"] for each in result] == ["unchanged", "unchanged"]


def test_missing_object_exits_6_and_invalid_kind_exits_2(restore_object: Any) -> None:
    missing = restore_object("job/none")
    assert missing.code == 6
    assert "has no job none" in missing.err
    assert restore_object("token/x").code == 2
    assert restore_object("job").code == 2


def test_pattern_needs_confirmation_and_restores_only_matches(
    restore_object: Any, served: ServedNode
) -> None:
    node = served.node
    node.jobs.put("team/web", {"image": "web:2"})
    node.jobs.put("team/new", {"image": "new:1"})
    node.secrets.put("db", b"new")
    assert "change  job team/web" in restore_object("job/te*", "--dry-run").err
    unconfirmed = restore_object("job/te*")
    assert unconfirmed.code == 2 and "pass --yes" in unconfirmed.err
    assert restore_object("job/te*", "secret/x?", "--yes").code == 6
    assert node.jobs.get("team/web").spec == {"image": "web:2"}

    done = restore_object("job/te*", "job/team/we[ab]", "--yes", "-o", "json")
    assert [(each["name"], each["action"]) for each in json.loads(done.out)] == [
        ("team/web", "change")
    ]
    assert node.jobs.get("team/web").spec == {"image": "web:1"}
    assert node.jobs.get("team/new") and node.secrets.get("db").value == b"new"
    assert restore_object("job/te*").code == 0, "there is nothing to confirm"


def test_deleted_restores_only_missing_objects(restore_object: Any, served: ServedNode) -> None:
    node = served.node
    node.ingress.delete("shop")
    node.jobs.delete("team/web")
    node.acl.roles.delete("team")
    node.secrets.put("db", b"new")
    assert restore_object("--deleted").code == 2
    assert json.loads(restore_object("--deleted", "secret/db", "-o", "json").out) == []
    assert restore_object("--deleted", "role/*", "--yes").out.startswith("role team: restored")
    done = restore_object("--deleted", "--yes", "-o", "json")
    assert [each["kind"] for each in json.loads(done.out)] == ["job", "ingress"], done.err
    assert node.ingress.get("shop").job == "team/web"
    assert node.secrets.get("db").value == b"new"
    assert restore_object("--deleted").out.startswith("nothing to restore")


@pytest.mark.parametrize("action", ["read", "write"])
def test_one_forbidden_object_stops_the_whole_plan(
    restore_object: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch, action: str
) -> None:
    """The role would be written first, outside the transaction."""
    node = served.node
    node.acl.roles.delete("team")
    node.secrets.delete("db")
    node.acl.put_policy("most", [Rule("*", "*", ("*",)), Rule("secret", "db", (action,), "deny")])
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", served.address)
    monkeypatch.setenv("HEROCTL_TOKEN", str(node.acl.put_token("most", ["most"]).text))
    refused = restore_object("--deleted", "--yes")
    assert refused.code == 5 and "secret" in refused.err
    assert node.acl.roles.list() == [] and node.secrets.list() == []


def test_exact_name_wins_over_a_pattern(
    restore_object: Any, cli: Any, served: ServedNode, tmp_path: Path
) -> None:
    jobs = served.node.jobs
    jobs.put("team/*", {"image": "odd:1"})
    cli("snapshot", "save", tmp_path / "a.tar.gz", "--overwrite")
    jobs.delete("team/*")
    jobs.put("team/web", {"image": "web:2"})
    assert json.loads(restore_object("job/team/*", "-o", "json").out)["action"] == "create"
    assert jobs.get("team/web").spec == {"image": "web:2"}


@pytest.mark.parametrize("word", ["jobs/web", "*", "*/*", "web"])
def test_mistyped_object_is_not_taken_for_an_archive(cli: Any, word: str) -> None:
    refused = cli("snapshot", "restore-object", "--latest", word)
    assert refused.code == 2
    assert f"{word} is not a valid object name" in refused.err and "the kinds are" in refused.err


def test_allocation_is_not_restored_or_applied_without_write_on_operator(
    cli: Any, served: ServedNode, key_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "heroctl/allocations/web"
    archive = tmp_path / "a.tar.gz"
    served.node.settings.put(name, 1)
    cli("snapshot", "save", archive)
    served.node.settings.put(name, 2)
    token = served.token({"resource": "setting", "name": "*", "actions": ["*"]})
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", served.address)
    monkeypatch.setenv("HEROCTL_TOKEN", token)
    for done in (
        cli("snapshot", "restore-object", archive, f"setting/{name}", "--key-file", key_file),
        cli("apply", "-f", "-", stdin=f"kind: setting\nname: {name}\nvalue: 3\n"),
        cli("setting", "revert", name),
        cli("setting", "delete", name, "--yes"),
    ):
        assert (done.code, "needs write on operator" in done.err) == (5, True), done.err
    assert served.node.settings.get(name).value == 2


def test_only_deleted_objects_are_decoded(
    restore_object: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    build = Mock(wraps=objects.build_document)
    monkeypatch.setattr(objects, "build_document", build)
    served.node.settings.delete("shop/limits")
    assert restore_object("--deleted", "--yes").code == 0
    assert [call.args[1:3] for call in build.call_args_list] == [("setting", "shop/limits")]
