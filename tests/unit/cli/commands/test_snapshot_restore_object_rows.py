"""Tests for `snapshot restore-object` and `snapshot diff` with the rows of extensions."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.documents import applying, restoring
from heroctl_core import OutcomeUnknown, Rule, TypedExtension, limits
from heroctl_core.base.codec import pack
from heroctl_core.server import operations
from tests.harness.cli.results import Cli, CommandResult
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.samples.extension_rows import (
    FILES,
    RAW,
    TENANTS,
    list_calls_of_save,
    write_raw_rows,
)

Restore = Callable[..., CommandResult]
ROWS = {key: {"plan": "pro"} for key in ("acme", "eu/one", "eu/two", "eu/*", "-it's $(x) ..//")}


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path))
    with serve(tmp_path, extensions=[TENANTS, RAW, FILES]) as node:
        yield node


@pytest.fixture
def tenants(served: ServedNode) -> Any:
    return TENANTS.bind(served.node)


@pytest.fixture
def save(cli: Cli, tmp_path: Path) -> Callable[[], object]:
    return lambda: cli("snapshot", "save", tmp_path / "a.tar.gz", "--overwrite")


@pytest.fixture
def restore(
    cli: Cli, served: ServedNode, tenants: Any, save: Any, key_file: Path, tmp_path: Path
) -> Restore:
    """Return a function that restores from an archive with ROWS, a secret and a policy."""
    tenants.call(ROWS)
    served.node.secrets.put("acme/key", "k")
    served.node.acl.put_policy("acme", [Rule("job", "*", ("read",))])
    save()
    command = ("snapshot", "restore-object", tmp_path / "a.tar.gz", "--key-file", key_file)
    return lambda *words: cli(*command, *words)


def delete_tenant(served: ServedNode) -> None:
    TENANTS.bind(served.node).call({"acme": None})
    served.node.secrets.delete("acme/key")
    served.node.acl.policies.delete("acme")


def check_only_the_other_objects_can_be_restored(
    restore: Restore, served: ServedNode, code: int, message: str
) -> None:
    revision = served.node.revision
    assert restore("--deleted", "--dry-run").code == code
    named = restore("policy/acme", "ext-tenants/acme")
    assert named.code == code and named.err.endswith("with only: policy/acme\n")
    refused = restore("--deleted", "--yes")
    assert refused.code == code and message in refused.err
    assert served.node.revision == revision
    done = restore("--deleted", "--yes", *shlex.split(refused.err.rpartition("with only:")[2]))
    assert done.code == 0, done.err
    assert served.node.secrets.get("acme/key") and served.node.acl.policies.get("acme")


def test_row_is_restored_by_its_name(restore: Restore, tenants: Any, served: ServedNode) -> None:
    tenants.call({key: {"plan": "free"} for key in ROWS})
    planned = restore("ext-tenants/acme", "--dry-run")
    assert 'change  ext-tenants acme: value.plan "free" -> "pro"' in planned.err
    assert "without a call of apply" in planned.err and "warning" not in planned.err
    for number, key in enumerate(ROWS):
        assert list(tenants.to_dict().values()).count({"plan": "pro"}) == number
        done = restore(f"ext-tenants/{key}")
        assert done.out == f"ext-tenants {key}: restored, revision {served.node.revision}\n"
    assert tenants.to_dict() == ROWS
    assert restore("ext-tenants/acme").out == "ext-tenants acme: nothing was changed\n"


def test_rows_that_differ_only_in_their_bytes_are_restored(
    restore: Restore, served: ServedNode, save: Any
) -> None:
    rows = {"binary": b"\xff\x00", "null": pack({"a": None}), "empty": b""}
    write_raw_rows(served.node, rows)
    save()
    write_raw_rows(served.node, {"binary": b"\xff\x01", "null": pack({}), "empty": None})
    assert restore("ext-raw/*", "--yes").err.count("its bytes differ") == 2
    assert {row.name: row.row for row in served.node.extensions["raw"].list()} == rows


def test_deleted_lists_rows_before_it_asks_and_patterns_narrow_it(
    restore: Restore, tenants: Any, served: ServedNode
) -> None:
    delete_tenant(served)
    tenants.call({"eu/one": None, "eu/two": {"plan": "free"}})
    unconfirmed = restore("--deleted")
    assert unconfirmed.code == 2 and "create  ext-tenants acme" in unconfirmed.err
    done = restore("--deleted", "ext-tenants/eu/???", "--yes", "-o", "json")
    assert [each["name"] for each in json.loads(done.out)] == ["eu/one"]
    assert restore("--deleted", "--yes").code == 0
    assert tenants.to_dict() == ROWS | {"eu/two": {"plan": "free"}}
    assert served.node.secrets.get("acme/key").revision == served.node.revision


@pytest.mark.parametrize("call_count", [3, 4], ids=["unfinished", "complete"])
def test_data_of_snapshot_hooks_is_refused_and_named_as_left_out(
    restore: Restore, served: ServedNode, save: Any, call_count: int
) -> None:
    assert "leaves out" not in restore("--deleted").err
    for payload in list_calls_of_save(b"data")[:call_count]:
        served.node.extensions["files"].call(payload)
    served.token()
    served.node.settings.put("heroctl/allocations/web", {})
    save()
    assert restore("--deleted").err == (
        "--deleted leaves out: tokens, settings under heroctl/, the data of snapshot hooks files\n"
    )
    refused = restore("ext-files/*", "--yes")
    assert refused.code == 2 and "snapshot hooks" in refused.err


@pytest.mark.parametrize("keys", [["head"], ["writer", "chunk/1"], ["outdated", "a"]])
def test_keys_of_snapshot_hooks_are_restored_in_other_tables(
    restore: Restore, served: ServedNode, save: Any, keys: list[str]
) -> None:
    write_raw_rows(served.node, dict.fromkeys(keys, b"1"))
    save()
    write_raw_rows(served.node, dict.fromkeys(keys))
    assert restore("--deleted", "--yes").out.count("restored") == len(keys)


@pytest.mark.parametrize("table", ["heroctl-settings", "heroctl-tasks", "heroctl-cluster"])
def test_own_tables_are_refused(cli: Cli, table: str) -> None:
    refused = cli("snapshot", "restore-object", "--latest", f"ext-{table}/*", "ext-tenants/a")
    assert refused.code == 2 and "a table of HeroCtl itself" in refused.err


def test_largest_rows_and_many_rows_take_several_transactions(
    restore: Restore, served: ServedNode, save: Any
) -> None:
    groups = [{letter * limits.NAME_BYTES: bytes(limits.ROW_BYTES)} for letter in "ab"]
    groups += [{f"{letter}{number}": b"1" for number in range(300)} for letter in "xy"]
    for rows in groups:
        write_raw_rows(served.node, rows)
    expected = served.node.extensions["raw"].list()
    save()
    for rows in groups:
        write_raw_rows(served.node, dict.fromkeys(rows))
    done = restore("--deleted", "--yes")
    assert done.code == 0, done.err[-500:]
    assert served.node.extensions["raw"].list() == expected


@pytest.mark.parametrize(
    ("error", "code"),
    [(KeyboardInterrupt(), 130), (OutcomeUnknown("lost"), OutcomeUnknown.exit_code)],
)
def test_restore_that_stops_during_a_write_says_how_far_it_came(
    restore: Restore, tenants: Any, monkeypatch: pytest.MonkeyPatch, error: BaseException, code: int
) -> None:
    tenants.call(dict.fromkeys(ROWS))
    commit = applying._commit_transaction

    def lose_second_response(*arguments: Any) -> Any:
        response = commit(*arguments)
        if len(tenants.to_dict()) == 2:
            raise error
        return response

    monkeypatch.setattr(applying, "_TRANSACTION_BYTES", 1)
    monkeypatch.setattr(applying, "_commit_transaction", lose_second_response)
    stopped = restore("--deleted", "--yes")
    assert stopped.code == code
    assert "at least 1 of 5 objects were restored: repeat the command" in stopped.err
    assert restore("--deleted", "--yes").code == 0 and tenants.to_dict() == ROWS


def test_large_plan_keeps_the_fields_of_only_its_first_rows(
    restore: Restore, tenants: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restoring, "_DETAILED_BYTES", 100)
    tenants.call(dict.fromkeys(["eu/one", "eu/two"], 1))
    first, second = json.loads(restore("ext-tenants/eu/???", "--yes", "-o", "json").out)
    assert first["fields"] and not second["fields"] and "snapshot diff" in second["why"]
    assert tenants.to_dict() == ROWS


def test_row_that_changes_after_the_plan_is_kept(restore: Restore, tenants: Any, late: Any) -> None:
    tenants.call({"acme": 1, "eu/one": None})
    late(lambda: tenants.call({"acme": 2}))
    refused = restore("ext-tenants/acme", "ext-tenants/eu/one")
    assert refused.code == 14 and "repeat the command" in refused.err
    assert (tenants.get("acme"), tenants.get("eu/one")) == (2, None)


def test_table_of_another_version_is_refused_unless_it_is_empty(
    restore: Restore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    newer: TypedExtension[Any, Any, Any] = TypedExtension(
        "tenants",
        lambda _, changes, __: changes,
        version=2,
        previous=TENANTS,
        upgrade=lambda r, _: r,
    )
    (directory := tmp_path / "upgraded").mkdir()
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(directory))
    with serve(directory, extensions=[newer]) as upgraded:
        newer.bind(upgraded.node).call({"new": 1})
        check_only_the_other_objects_can_be_restored(restore, upgraded, 2, "table has version 2")
        newer.bind(upgraded.node).call({"new": None})
        assert restore("--deleted", "--yes").code == 0
        assert newer.bind(upgraded.node).to_dict() == ROWS


def test_nothing_is_written_while_a_member_runs_an_older_release(
    restore: Restore, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete_tenant(served)
    status = replace(served.node.replicator.status(), _schemas=(("old", 11),))
    monkeypatch.setattr(served.node.replicator, "status", lambda: status)
    check_only_the_other_objects_can_be_restored(restore, served, 4, "upgrade and start node old")


def test_nothing_is_written_through_a_node_that_knows_no_rows(
    restore: Restore, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete_tenant(served)
    monkeypatch.setattr(operations, "is_application_table", lambda _: False)
    check_only_the_other_objects_can_be_restored(restore, served, 4, "upgrade every member")


def test_nothing_is_written_without_the_permission_to_restore(
    restore: Restore, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete_tenant(served)
    everything = {"resource": "*", "name": "*", "actions": ["*"]}
    denial = {"resource": "snapshot", "name": "*", "actions": ["restore"], "effect": "deny"}
    monkeypatch.delenv("HEROCTL_DATA_DIR")
    monkeypatch.setenv("HEROCTL_ADDR", served.address)
    monkeypatch.setenv("HEROCTL_TOKEN", served.token(everything, denial))
    check_only_the_other_objects_can_be_restored(restore, served, 5, "snapshot")


def test_diff_shows_the_fields_of_rows_but_not_those_of_snapshot_hooks(
    cli: Cli, restore: Restore, served: ServedNode, save: Any, key_file: Path, tmp_path: Path
) -> None:
    for payload in list_calls_of_save(b"old"):
        served.node.extensions["files"].call(payload)
    save()
    for payload in list_calls_of_save(b"new"):
        served.node.extensions["files"].call(payload)
    TENANTS.bind(served.node).call({"acme": {"plan": "free"}})
    shown = cli("snapshot", "diff", tmp_path / "a.tar.gz", "live", "--key-file", key_file).out
    assert (
        'changed ext-files head\nchanged ext-tenants acme\n        value.plan "pro" -> "free"\n'
    ) in shown
