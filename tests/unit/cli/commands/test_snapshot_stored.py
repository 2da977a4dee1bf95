"""Tests for `snapshot list`, `prune` and `delete`, and for `backup status`."""

from __future__ import annotations

import json
import re
import shutil
import threading
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.shell_completion import ShellComplete

from heroctl_cli.commands.snapshot_prune import _prune_snapshots, _was_refused
from heroctl_cli.main import heroctl
from heroctl_cli.terminal import output
from heroctl_cli.terminal.output import CliSettings
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.backup.naming.names import (
    build_archive_name,
    build_segment_name,
    parse_archive_name,
)
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.backup.runs.planned import Planned
from heroctl_core.client import retry
from heroctl_core.config.model import Backup
from heroctl_core.errors import (
    NoLeader,
    ObjectMissing,
    StorageDenied,
    StorageUnavailable,
    Unreachable,
)
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.server import backups as backup_routes
from heroctl_core.services.backup_records.backup_records import (
    Copy,
    CopyState,
    Pruned,
    RestoreTest,
    RetentionHold,
    Run,
    RunState,
    Verdict,
    replace_archive_copy,
)
from heroctl_core.services.backup_records.backup_store import change_damage
from heroctl_core.services.backup_records.declarations import EARLY_DELETIONS, HOLD, RESTORE_TESTS
from heroctl_core.services.backup_records.record_types import EarlyDeletion
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import SegmentHeader
from heroctl_core.snapshot.manifest import Manifest
from heroctl_core.values.alerts import Alert, Severity
from tests.harness.in_memory.memory_node import ServedNode

Cli = Callable[..., Any]
DAY_MS = 86_400_000


@pytest.fixture
def names(served: ServedNode, tmp_path: Path) -> list[str]:
    """Store verified backups aged 0, 9, ... 54 days and one run; return their names."""
    node = served.node
    path = tmp_path / "snap"
    node.snapshot.save(path)
    real = outline(path)
    made = []
    now_ms = node.replicator.time_ms()
    for days in range(0, 63, 9):
        header = replace(real.manifest.header, created_ms=now_ms - days * DAY_MS)
        found = replace(real, manifest=Manifest(header, (), None))
        archive = build_archive_record(found)
        copies = {"far": Copy(CopyState.OK, now_ms), "local@memory": Copy(CopyState.OK, now_ms)}
        node.far.put(archive.name, path, build_metadata(found))
        record = replace(archive, copies=copies, run=f"run-{days}")
        node.backups._change_archive(archive.name, lambda _, record=record: record)
        made.append(archive.name)
    run = Run(now_ms, now_ms, "memory", "m1", state=RunState.DONE, archive=made[0])
    node.backups._put_run(run)
    return made


def list_far_objects(served: ServedNode) -> list[str]:
    """Return the object names at destination `far`, newest first."""
    return [listed.name for listed in served.node.far.list()][::-1]


@pytest.mark.parametrize("words", ["list", "prune --yes", "delete {0} --newest --yes --dest far"])
def test_slow_destination_does_not_cause_failover(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    """The next node would only query it again, or find the work already done."""
    far = type(served.node.far)
    late = threading.Event()
    for name in ("list", "head"):
        call = getattr(far, name)
        monkeypatch.setattr(far, name, lambda *given, call=call: late.wait(0.02) or call(*given))
    monkeypatch.setattr(retry, "FIRST_BYTE_TIMEOUT_S", 0.01)
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", f"unix:{served.socket},unix:/none")
    assert cli("snapshot", *words.format(*names).split()).code == 0


def test_list_shows_each_backup_once_with_its_copies(
    cli: Cli, served: ServedNode, names: list[str], tmp_path: Path
) -> None:
    served.node.far.delete(names[1])
    other = parse_archive_name(names[0])
    assert other is not None
    theirs = build_archive_name("shop", "b2" * 16, 1, 1, other.created_ms, other.sha256)
    served.node.far.put(theirs, tmp_path / "snap", {})
    done = cli("snapshot", "list")
    assert done.code == 0
    lines = done.out.splitlines()
    assert lines[0].split() == ["NAME", "CREATED", "SIZE", "COPIES"]
    assert [line.split()[0] for line in lines[1:]] == names
    assert lines[1].endswith("far=ok,local@memory=ok")
    assert lines[2].endswith("far=missing,local@memory=ok")
    assert cli("snapshot", "list", "--dest", "near").code == 6


def test_prune_without_yes_shows_the_plan_and_changes_nothing(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    done = cli("snapshot", "prune")
    assert done.code == 0
    assert done.err == "3 objects would be deleted; pass --yes to delete\n"
    assert [line.split(maxsplit=3)[2:] for line in done.out.splitlines()] == [
        ["ACTION", "REASON"],
        ["keep", "the newest verified backup"],
        ["keep", "not older than 30 days"],
        ["keep", "not older than 30 days"],
        ["keep", "not older than 30 days"],
        ["delete", "older than 30 days"],
        ["delete", "older than 30 days"],
        ["delete", "older than 30 days"],
    ]
    assert list_far_objects(served) == names


def test_prune_deletes_oldest_first_and_clears_the_warning(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    complaint = Pruned(0, 0, "nothing is deleted: see heroctl snapshot prune")
    served.node.backups._change("retention/far", lambda _: complaint)
    assert "warning: retention at far: nothing is deleted" in cli("backup", "status").err
    done = cli("snapshot", "prune", "--yes")
    assert done.code == 0
    assert done.out == "far: 3 backups deleted\n"
    result = [line.split()[2].rstrip(":") for line in done.err.splitlines()]
    assert result == names[:3:-1]
    assert list_far_objects(served) == names[:4]
    assert cli("snapshot", "prune", "--yes").out == "far: 0 backups deleted\n"
    assert "warning" not in cli("backup", "status").err


@pytest.mark.parametrize("options", [(), ("--yes",)])
def test_prune_that_frees_nothing_says_what_would(
    cli: Cli, served: ServedNode, names: list[str], options: tuple[str, ...], monkeypatch
) -> None:
    now_ms = served.node.replicator.time_ms() + 1
    served.node.backups._put_run(Run(now_ms, now_ms, "memory", "m1", state=RunState.FAILED))
    assert "to free space at far, resolve the warning" in cli("snapshot", "prune", *options).err
    for name in names[4:]:
        served.node.far.delete(name)
    for routine in (("--yes",), ("-o", "json")):
        assert cli("snapshot", "prune", *routine).err == "", "cron would mail this"
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert "lower backup.retention_days" in cli("snapshot", "prune", *options).err


def test_prune_summarizes_change_segments_in_one_line(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    changes = served.node.changes
    for number, revision in enumerate([1, 1, 1, 1, 1, 2, 3]):
        head = SegmentHeader("00" * 16, ((1, "ab" * 8),), 1, revision - 1, revision)
        changes.put_bytes(build_segment_name(head, f"{number:016x}"), b"")
    done = cli("snapshot", "prune")
    assert "far: delete 5 change segments: the backup from " in done.out
    assert done.err == "8 objects would be deleted; pass --yes to delete\n"
    assert len([*changes.list()]) == 7
    done = cli("snapshot", "prune", "--yes")
    assert done.out == "far: 3 backups deleted\nfar: 5 change segments deleted\n"
    assert len([*changes.list()]) == 2
    with pytest.raises(
        Exception, match="is no longer the base snapshot for the changes to keep"
    ) as caught:
        body = {"delete": [], "changes": names[1]}
        served.client().request("POST", "/v1/backup/retention/far", body=body)
    assert getattr(caught.value, "exit_code", None) == 14


def test_locked_object_is_kept_and_reported(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    far = served.node.far
    until_ms = 4_102_444_800_000
    head = far.head
    monkeypatch.setattr(far, "head", lambda name: replace(head(name), locked_until_ms=until_ms))
    done = cli("snapshot", "prune", "--yes")
    assert done.code == 0 and f"far: {names[-1]} was kept: locked until 2100-01-01" in done.out
    done = cli("snapshot", "delete", names[-1], "--dest", "far", "--yes")
    assert done.code == 10 and "was kept: locked until" in done.out
    assert list_far_objects(served) == names


def test_unreachable_destination_is_not_reported_as_empty(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    served.node.far.failures["list"] = StorageUnavailable("far: no answer")
    for words in (("prune",), ("prune", "--yes")):
        done = cli("snapshot", *words)
        assert (done.code, done.out) == (10, "")
        assert done.err == "warning: far could not be checked: no answer\n"
    listed = cli("snapshot", "list")
    assert listed.code == 10 and names[0] in listed.out
    assert listed.err == "warning: could not query far: no answer\n"


def test_prune_without_delete_permission_exits_5(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    served.node.far.failures["delete"] = StorageDenied("far: AccessDenied")
    done = cli("snapshot", "prune", "--yes")
    assert done.code == 5
    assert "warning: 3 old backups cannot be deleted with these credentials: far: Acc" in done.err
    assert list_far_objects(served) == names


@pytest.mark.parametrize("is_bucket", [False, True])
def test_denied_prune_raises_no_alert_at_a_bucket(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch, is_bucket: bool
) -> None:
    monkeypatch.setattr(Retention, "is_bucket", property(lambda _: is_bucket), raising=False)
    served.node.far.failures["delete"] = StorageDenied("far: AccessDenied")
    assert cli("snapshot", "prune", "--yes").code == 5
    assert ("far" not in served.node.backups.pruned()) == is_bucket


def test_stale_plan_cannot_delete_a_retained_backup(served: ServedNode, names: list[str]) -> None:
    client = served.client()
    with pytest.raises(Exception, match="far: retention keeps heroctl-") as caught:
        client.request("POST", "/v1/backup/retention/far", body={"delete": [names[6], names[0]]})
    assert getattr(caught.value, "exit_code", None) == 14
    assert list_far_objects(served) == names


def test_delete_recognizes_a_rewrapped_snapshot(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    backups = served.node.backups
    former = [re.sub(r"[0-9a-f]{8}(?=\.tar)", "ffffffff", name) for name in names[:2]]
    for archive, name in zip(backups.archives(), former, strict=False):
        for location, stored in (("local@memory", name), ("far", archive.name)):
            record = replace(archive, name=stored, copies={location: archive.copies[location]})
            backups._change_archive(stored, lambda _, record=record: record)
    done = cli("snapshot", "delete", names[1], "--yes")
    assert done.code == 10
    assert f"local@memory: {former[1]} was kept" in done.out
    for name in (names[0], former[0]):
        assert "is the newest verified backup" in cli("snapshot", "delete", name, "--yes").err


def test_delete_needs_yes_and_protects_the_newest_backup(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    assert cli("snapshot", "delete", names[1]).code == 2
    assert cli("snapshot", "delete", names[1], "--yes").out.splitlines() == [
        "far: 1 backup deleted",
        "local@memory: 0 backups deleted",
        (
            f"local@memory: {names[1]} was kept: it is in another node's backup directory: run "
            "this "
            "command on that node"
        ),
    ]
    assert cli("snapshot", "delete", names[2], "--yes").code == 10
    refused = cli("snapshot", "delete", names[0], "--yes")
    assert refused.code == 9
    assert "is the newest verified backup" in refused.err
    assert list_far_objects(served) == [names[0], *names[3:]]
    assert cli("snapshot", "delete", names[0], "--yes", "--newest", "--dest", "far").code == 0
    assert cli("snapshot", "delete", names[0], "--yes", "--newest").code == 6


def test_failed_delete_reports_the_underlying_cause(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """A denied HEAD request has no details, so the cause comes from a listing."""
    far = served.node.far
    far.failures["head"] = StorageDenied("far: 403, the right s3:GetObject may be missing")
    assert "s3:GetObject" in cli("snapshot", "delete", names[1], "--yes").out
    far.failures["list"] = StorageDenied("far: the secret access key does not fit the access key")
    done = cli("snapshot", "delete", names[1], "--yes")
    assert done.code == 10
    assert f"far: {names[1]} was kept: the secret access key does not fit" in done.out


def test_list_permission_does_not_allow_delete(served: ServedNode, names: list[str]) -> None:
    rule = {"resource": "backup", "name": "far", "actions": ["list"]}
    client = served.client(served.token(rule))
    assert len(client.get("/v1/backup/archives").body["items"]) == 7
    with pytest.raises(Exception, match="may not delete backup far"):
        client.request("DELETE", f"/v1/backup/archives/{names[1]}")


def test_status_exits_10_when_3_2_1_does_not_hold(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    done = cli("backup", "status")
    assert done.code == 10
    assert done.out.startswith("the newest snapshot has too few good copies")
    assert done.out.split("\n\n")[1].splitlines()[0].split() == [
        *("SNAPSHOT", "REVISION", "SIZE", "NODE'S", "DISK", "NEAR", "FAR", "3-2-1")
    ]
    assert done.out.splitlines()[-1] == "3-2-1: 2 of 3 copies"
    assert re.search(r"^last run: .+Z on memory, done$", done.out, re.MULTILINE)
    assert re.search(r"^next run: .+T03:00:00Z$", done.out, re.MULTILINE)
    add_copy(served, "near")
    done = cli("backup", "status", "-o", "json")
    assert done.code == 0
    result = json.loads(done.out)
    assert result["holds"] is True
    assert result["snapshots"][0]["copies"] == dict.fromkeys(["near", "far", "local@memory"], "ok")


def test_status_shows_the_last_restore_test(cli: Cli, served: ServedNode, names: list[str]) -> None:
    assert "last restore test" not in cli("backup", "status").out
    test = RestoreTest(0, 1, Verdict.FAILED, names[0], error="acl: nobody may manage the cluster")
    served.node.backups._change(RESTORE_TESTS.prefix + test.name, lambda _: test)
    expected = (
        "last restore test: 1970-01-01T00:00:00Z, failed: acl: nobody may manage the cluster\n"
    )
    assert expected in cli("backup", "status").out


def test_status_fails_when_automatic_backups_are_off(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    add_copy(served, "near")
    node = served.node
    off = Backup()
    planned = Planned(node.replicator, node.backups, off, node="memory", local=lambda: node.far)
    node._planned = planned
    done = cli("backup", "status")
    assert "3-2-1: ok" in done.out and "next run" not in done.out
    assert done.code == 1 and done.err.startswith("error: automatic backups are off")
    [failure] = served.client().backups.status().failures
    assert failure.startswith("automatic backups are off")


@pytest.mark.parametrize(
    ("name", "subject", "code"),
    [
        ("backup_overdue", "", 1),
        ("backup_failed", "memory/shop", 1),
        ("backup_damaged", "far", 1),
        ("changes_late", "far", 1),
        ("changes_wrong", "far", 1),
        ("copy_failed", "new", 1),
        ("copy_failed", "far", 0),  # Its newest copy is good, so self-repair has replaced a loss.
        ("evaluation_failed", "fact backups", 1),
        ("evaluation_failed", "fact jobs", 0),
        ("key_not_copied", "", 0),
        ("retention_blocked", "far", 0),
    ],
)
def test_status_fails_for_the_alerts_about_failing_backups(
    cli: Cli,
    served: ServedNode,
    names: list[str],
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    subject: str,
    code: int,
) -> None:
    add_copy(served, "near")
    alert = Alert(name, subject, Severity.WARNING, "it broke", "fix it")
    status = replace(served.node.status(), alerts=(alert,))
    monkeypatch.setattr(served.node, "status", lambda: status)
    done = cli("backup", "status")
    assert (done.code, done.err) == (code, "error: it broke\nhint: fix it\n" * code)
    assert served.client().backups.status().failures == ("it broke; fix it",) * code


def test_status_fails_as_soon_as_an_upload_has_failed(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    copy = Copy(CopyState.PENDING, 1, error="the disk is full")
    served.node.backups._change_archive(names[0], partial(replace_archive_copy, "near", copy))
    done = cli("backup", "status", "-o", "json")
    [failure] = json.loads(done.out)["failures"]
    assert done.code == 1 and failure["text"] == "the newest snapshot at near: the disk is full"


def test_status_fails_if_the_records_may_be_outdated(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse() -> None:
        raise NoLeader("there is no leader")

    add_copy(served, "near")
    monkeypatch.setattr(served.node, "view", refuse)
    done = cli("backup", "status")
    assert done.code == 1 and "on hold until there is a quorum" in done.err


def test_status_of_a_node_that_reports_no_failures_is_judged_by_the_client(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def build_old_status(*arguments: Any) -> dict[str, Any]:
        return {key: value for key, value in build(*arguments).items() if key != "failures"}

    build = backup_routes.build_backup_status
    monkeypatch.setattr(backup_routes, "build_backup_status", build_old_status)
    add_copy(served, "near")
    assert cli("backup", "status").code == 0 and not served.client().backups.status().failures
    status = replace(served.node.status(), is_paused=True)
    monkeypatch.setattr(served.node, "status", lambda: status)
    assert cli("backup", "status").code == 1 and served.client().backups.status().failures


@pytest.mark.parametrize(
    ("by", "count", "is_failure"), [(None, 1, False), (None, 2, True), ("alice", 1, True)]
)
def test_status_and_doctor_fail_if_snapshots_keep_missing_the_data_of_a_hook(
    cli: Cli, served: ServedNode, names: list[str], by: str | None, count: int, is_failure: bool
) -> None:
    add_copy(served, "near")
    for number in range(count):
        run = Run(number, number, "n2", "", by is not None, RunState.DONE, by=by)
        served.node.backups._put_run(replace(run, missing_data="the data of shop"))
    assert cli("backup", "status").code == is_failure
    assert bool(re.search("fail +hooks .* data of shop", cli("backup", "doctor").out)) is is_failure


def test_copy_on_a_removed_node_does_not_count(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    add_copy(served, "local@gone")
    done = cli("backup", "status")
    assert done.code == 10
    assert "gone" not in done.out


@pytest.mark.parametrize(
    ("near", "verdict"), [(CopyState.MISSING, "not verified yet"), (CopyState.FAILED, "0 of 3")]
)
def test_unverified_snapshot_is_not_shown_as_lost(
    cli: Cli, served: ServedNode, names: list[str], near: CopyState, verdict: str
) -> None:
    archive = served.node.backups.archives()[0]
    copies = {"near": Copy(near, 0), "far": Copy(CopyState.UNVERIFIED, 0)}
    served.node.backups._change_archive(archive.name, lambda _: replace(archive, copies=copies))
    done = cli("backup", "status")
    assert done.code == 10 and f"\n3-2-1: {verdict}" in done.out
    assert re.search(f"unverified +{verdict}", done.out)


def test_status_promises_nothing_during_a_timeline_conflict(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "you would lose" in cli("backup", "status").out
    conflict = Alert("timeline_conflict", "", Severity.CRITICAL, "far has a rival", "stop it")
    status = replace(served.node.status(), alerts=(conflict,))
    monkeypatch.setattr(served.node, "status", lambda: status)
    text = cli("backup", "status").out
    assert text.startswith("critical: far has a rival (timeline_conflict)\n  what to do: stop it")
    assert "you would lose" not in text


def add_copy(served: ServedNode, place: str) -> None:
    """Record a verified copy of the newest archive."""
    archive = served.node.backups.archives()[0]
    more = {**archive.copies, place: archive.copies["far"]}
    served.node.backups._change_archive(archive.name, lambda _: replace(archive, copies=more))


def test_list_works_from_server_yaml_without_a_node(
    cli: Cli, names: list[str], served: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = tmp_path / "data/backups"
    config = tmp_path / "server.yaml"
    near = tmp_path / "near"
    for folder, name in ((own, names[0]), (near, names[0]), (near, names[1])):
        folder.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(b"archive")
    config.write_text(
        f"node: {{name: n1, data_dir: {tmp_path}/data}}\n"
        "backup:\n  storage:\n"
        f"    - {{type: local, name: near, path: {near}}}\n"
        f"    - {{type: local, name: usb, path: {tmp_path}/not-mounted}}\n"
    )
    monkeypatch.delenv("HEROCTL_DATA_DIR")
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    done = cli("snapshot", "list")
    assert done.code == 10
    assert [line.split()[0] for line in done.out.splitlines()[1:]] == names[:2]
    assert "local@n1=unverified,near=unverified\n" in done.out
    assert "no node is reachable: reading the destinations in server.yaml directly" in done.err
    assert "warning: could not query usb: directory" in done.err
    shutil.rmtree(own)
    near.rename(tmp_path / "away")
    done = cli("snapshot", "list")
    assert (done.code, done.out) == (10, "")
    assert done.err.endswith("\nno backups at the destinations that responded\n")


def test_schedule_status_and_doctor_agree_on_the_next_run(cli: Cli, served: ServedNode) -> None:
    _, following, *_ = cli("backup", "schedule").out.splitlines()
    assert f"next run: {following}\n" in cli("backup", "status").out
    assert f"next at {following}\n" in cli("backup", "doctor").out


def tab(*words: str) -> list[str]:
    """Return the shell completions for the last word."""
    *before, begin = words
    shell = ShellComplete(heroctl, {"obj": CliSettings()}, "heroctl", "")
    return [item.value for item in shell.get_completions(before, begin)]


def test_shell_completes_backup_names_and_destinations(
    served: ServedNode, names: list[str]
) -> None:

    assert tab("snapshot", "delete", "") == names
    assert tab("snapshot", "delete", "x") == []
    for command in ("list", "prune", "delete", "restore", "rewrap"):
        assert tab("snapshot", command, "--dest", "") == ["all", "near", "far"], command
    assert tab("snapshot", "verify", "far/heroctl") == [f"far/{name}" for name in names]
    # The shell completes files itself.
    assert tab("snapshot", "verify", "near/heroctl") == ["near/heroctl"]


def test_shell_completes_destinations_without_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "server.yaml"
    config.write_text("backup: {storage: [{type: local, name: usb, path: /mnt}]}\n")
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    assert tab("snapshot", "restore", "--latest", "--dest", "") == ["all", "usb"]
    config.write_text("?")
    assert tab("snapshot", "restore", "--latest", "--dest", "") == ["all"]


def test_node_fetches_the_archive_for_a_restore(served: ServedNode, tmp_path: Path) -> None:
    """The client needs neither the archive nor the keys, and the spool is cleaned up."""
    node = served.node
    path = tmp_path / "snap"
    node.snapshot.save(path)
    found = outline(path)
    name = build_archive_record(found).name
    node.far.put(name, path, build_metadata(found))
    where = f"/v1/backup/restore/{name}?dry_run=1"
    metadata = served.client().request("POST", where, body={}).body
    assert metadata == {"sha256": sha256(path.read_bytes()).hexdigest(), "dry_run": True}
    assert [*node._spool_dir.iterdir()] == []
    node.far.delete(name)
    with pytest.raises(ObjectMissing, match="was not found at far"):
        served.client().request("POST", where, body={})


def test_each_prune_request_opens_at_most_one_backup() -> None:
    """Deleting a superseded archive first downloads and reads its replacement, which is slow."""
    asked = []

    def request(timeout_s: float, method: str, path: str, body: Any) -> Any:
        asked.append((body["delete"], timeout_s))
        rest = {"skipped": {}, "warning": None, "keeps_versions": False}
        return SimpleNamespace(body={"deleted": body["delete"], **rest})

    def within(timeout_s: float) -> Any:
        return SimpleNamespace(request=partial(request, timeout_s))

    newest_first = {"e": None, "d": "new d", "c": "new c", "b": None, "a": None}
    plan = [
        {"name": n, "delete": True, "reason": "", "instead": i} for n, i in newest_first.items()
    ]
    with click.Context(click.Command("prune"), obj=output.CliSettings()):
        done = _prune_snapshots(
            SimpleNamespace(within=within), "far", {"archives": plan, "ends_hold": False}
        )
    assert [names for names, _ in asked] == [["a", "b", "c"], ["d"], ["e"]]
    assert all(timeout_s >= TRANSFER_TIMEOUT_S for _, timeout_s in asked)
    assert done["deleted"] == [*"abcde"]


def test_prune_ends_the_hold_even_with_nothing_to_delete(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    for name in names[4:]:
        served.node.far.delete(name)
    served.node.backups._change(HOLD.name, lambda _: RetentionHold(2, 100, 0, None))
    assert "--yes ends the hold" in cli("snapshot", "prune").err
    assert served.node.backups.retention_hold() == RetentionHold(2, 100, 0, None)
    assert cli("snapshot", "prune", "--yes").code == 0
    assert served.node.backups.retention_hold() == RetentionHold(2, 100, 0, None, ("far",))
    assert "hold" not in cli("snapshot", "prune").err


def test_prune_gives_advice_only_if_it_has_deleted_nothing(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    served.node.far.failures["delete"] = StorageDenied("far: AccessDenied")
    assert "remove what prevents the deletion" in cli("snapshot", "prune", "--yes").err
    served.node.far.failures.clear()
    assert "to free space" not in cli("snapshot", "prune", "--yes").err
    head = SegmentHeader("00" * 16, ((1, "ab" * 8),), 1, 0, 1)
    served.node.changes.put_bytes(build_segment_name(head, "0" * 16), b"")
    done = cli("snapshot", "prune", "--yes")
    assert "1 change segment deleted" in done.out
    assert "to free space" not in done.err


def test_unreadable_snapshot_is_not_shown_as_awaiting_verification(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    copies = {"far": Copy(CopyState.OK, 1, error="no such bucket", failing_ms=1)}
    served.node.backups._change_archive(names[0], lambda old: replace(old, copies=copies))
    assert "\n3-2-1: 0 of 3" in cli("backup", "status").out


def test_list_of_an_unreachable_cluster_does_not_show_the_local_backups(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "server.yaml"
    config.write_text(f"node: {{data_dir: {tmp_path}/data}}\n")
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    done = cli("snapshot", "list", "--addr", f"unix:{tmp_path}/absent")
    assert done.code == Unreachable.exit_code


def fail_last_run(served):
    now_ms = served.node.replicator.time_ms() + 1
    served.node.backups._put_run(Run(now_ms, now_ms, "memory", "m1", state=RunState.FAILED))


@pytest.mark.parametrize("output_format", ["table", "json"])
def test_blocked_prune_exits_9(cli, served, names, output_format):
    fail_last_run(served)
    assert cli("snapshot", "prune", "-o", output_format).code == 0
    done = cli("snapshot", "prune", "--yes", "-o", output_format)
    assert done.code == 9 and "has no verified backup from the last run" in done.err
    assert list_far_objects(served) == names
    assert cli("snapshot", "prune", "--yes", "--versions").code == 0


def test_prune_with_nothing_expired_succeeds_after_a_failed_run(cli, served, names):
    assert cli("snapshot", "prune", "--yes").code == 0
    fail_last_run(served)
    assert cli("snapshot", "prune", "--yes").code == 0


def test_deletion_at_one_destination_outweighs_a_refusal_at_another():
    plans = {"far": {"blocked": "no verified backup", "archives": [{"delete": False}]}}
    nothing = {"deleted": [], "changes": {"deleted": 0}}
    assert _was_refused(plans, {"far": nothing, "near": nothing})
    for result in ({**nothing, "deleted": ["old"]}, {**nothing, "changes": {"deleted": 1}}):
        assert not _was_refused(plans, {"far": nothing, "near": result})


def test_status_reports_an_early_deletion_until_that_snapshot_expires(cli, served, names):
    EARLY_DELETIONS["local@memory"].write(served.node.backups, EarlyDeletion(names[-1], DAY_MS))
    EARLY_DELETIONS["local@removed"].write(served.node.backups, EarlyDeletion(names[0], 0))
    shown = cli("backup", "status")
    assert "local@memory was short of space" in shown.out and "space" not in shown.err
    report = json.loads(cli("backup", "status", "-o", "json").out)
    assert report["deleted_early"] == {"local@memory": "1970-01-02T00:00:00Z"}
    served.node.backups._change_archive(names[-1], lambda _: None)
    assert "short of space" not in cli("backup", "status").out


def test_list_shows_a_damaged_copy_as_failed(cli, served, names):
    archive = served.node.backups.archives()[0]
    finding = build_finding(archive.name, 0, "verification", is_missing=False)
    change_damage(served.node.backups, "far", lambda damage: damage.add([finding]))
    [newest, *_] = json.loads(cli("snapshot", "list", "-o", "json").out)
    assert newest["copies"]["far"] == "failed"
