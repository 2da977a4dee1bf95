"""snapshot list, prune and delete, and backup status, against a served node with a destination."""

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

from heroctl_cli.backups import running, stored_commands
from heroctl_cli.main import heroctl
from heroctl_cli.terminal import output
from heroctl_cli.terminal.output import CliSettings
from heroctl_core import build_path
from heroctl_core.backup.continuous.lag import LagSummary
from heroctl_core.backup.names import build_archive_name, build_segment_name, parse_archive_name
from heroctl_core.backup.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.planned import Planned
from heroctl_core.base.clock import rfc3339
from heroctl_core.catalogue.backup_records import (
    Copy,
    CopyState,
    Pruned,
    RestoreTest,
    RetentionHold,
    Run,
    RunState,
    Verdict,
)
from heroctl_core.catalogue.backups import HOLD, TEST_PREFIX
from heroctl_core.client import retry
from heroctl_core.config.model import Backup
from heroctl_core.errors import ObjectMissing, StorageDenied, StorageUnavailable
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import SegmentHeader
from heroctl_core.snapshot.manifest import Manifest
from tests.harness.memory_node import ServedNode

Cli = Callable[..., Any]
DAY_MS = 86_400_000


@pytest.fixture
def names(served: ServedNode, tmp_path: Path) -> list[str]:
    """Verified backups of today and of 9, 18, ... 54 days ago, and a run that made the first."""
    node, path = served.node, tmp_path / "snap"
    node.snapshot.save(path)
    real, made = outline(path), []
    now_ms = node.replicator.time_ms()
    for days in range(0, 63, 9):
        header = replace(real.manifest.header, created_ms=now_ms - days * DAY_MS)
        found = replace(real, manifest=Manifest(header, (), None))
        archive = build_archive_record(found)
        copies = {"far": Copy(CopyState.OK, now_ms), "local@memory": Copy(CopyState.OK, now_ms)}
        node.far.put(archive.name, path, build_metadata(found))
        record = replace(archive, copies=copies)
        node.backups.change_archive(archive.name, lambda _, record=record: record)
        made.append(archive.name)
    run = Run(now_ms, now_ms, "memory", "m1", state=RunState.DONE, archive=made[0])
    node.backups.put_run(run)
    return made


def at_far(served: ServedNode) -> list[str]:
    """The names of the objects there, the newest first."""
    return [listed.name for listed in served.node.far.list()][::-1]


@pytest.mark.parametrize("words", ["list", "prune --yes", "delete {0} --newest --yes --dest far"])
def test_destinations_may_take_their_time(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    """The next node would only ask them again, or find done what it is told to do."""
    far, late = type(served.node.far), threading.Event()
    for name in ("list", "head"):
        call = getattr(far, name)
        monkeypatch.setattr(far, name, lambda *given, call=call: late.wait(0.02) or call(*given))
    monkeypatch.setattr(retry, "FIRST_BYTE_TIMEOUT_S", 0.01)
    monkeypatch.setenv("HEROCTL_ADDR", f"unix:{served.socket},unix:/none")
    assert cli("snapshot", *words.format(*names).split()).code == 0


def test_list_shows_each_backup_once_with_its_copies(
    cli: Cli, served: ServedNode, names: list[str], tmp_path: Path
) -> None:
    """The newest first, and only this cluster's; one that somebody deleted there is missing."""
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
    """Each archive with what becomes of it and why."""
    done = cli("snapshot", "prune")
    assert done.code == 0
    assert done.err == "3 objects would be deleted; pass --yes to delete\n"
    assert [line.split(maxsplit=3)[2:] for line in done.out.splitlines()] == [
        ["ACTION", "REASON"],
        ["keep", "the newest verified one"],
        ["keep", "not older than 30 days"],
        ["keep", "not older than 30 days"],
        ["keep", "not older than 30 days"],
        ["delete", "older than 30 days"],
        ["delete", "older than 30 days"],
        ["delete", "older than 30 days"],
    ]
    assert at_far(served) == names


def test_prune_deletes_what_it_prints(cli: Cli, served: ServedNode, names: list[str]) -> None:
    """The oldest first, and nothing when it is run again. What retention complained of is over."""
    complaint = Pruned(0, 0, "nothing is deleted: see heroctl snapshot prune")
    served.node.backups.change("retention/far", lambda _: complaint)
    assert "warning: retention at far: nothing is deleted" in cli("backup", "status").err
    done = cli("snapshot", "prune", "--yes")
    assert done.code == 0
    assert done.out == "far: 3 backups deleted\n"
    told = [line.split()[2].rstrip(":") for line in done.err.splitlines()]
    assert told == names[:3:-1]
    assert at_far(served) == names[:4]
    assert cli("snapshot", "prune", "--yes").out == "far: 0 backups deleted\n"
    assert "warning" not in cli("backup", "status").err


def test_prune_has_one_line_for_all_changes(cli: Cli, served: ServedNode, names: list[str]) -> None:
    """There may be tens of thousands of pieces. Those that are in the newest backup go."""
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


def test_prune_tells_what_has_to_stay(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """An object that the store has locked is for a later look; who wants one gone by name is told
    by the exit code."""
    far, until_ms = served.node.far, 4_102_444_800_000
    head = far.head
    monkeypatch.setattr(far, "head", lambda name: replace(head(name), locked_until_ms=until_ms))
    done = cli("snapshot", "prune", "--yes")
    assert done.code == 0 and f"far: {names[-1]} was kept: locked until 2100-01-01" in done.out
    done = cli("snapshot", "delete", names[-1], "--dest", "far", "--yes")
    assert done.code == 10 and "was kept: locked until" in done.out
    assert at_far(served) == names


def test_a_destination_that_does_not_answer_is_no_empty_one(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """What is on record is listed; nobody says that there is nothing, and the code is 10."""
    served.node.far.failures["list"] = StorageUnavailable("far: no answer")
    for words in (("prune",), ("prune", "--yes")):
        done = cli("snapshot", *words)
        assert (done.code, done.out) == (10, "")
        assert done.err == "warning: far could not be checked: no answer\n"
    listed = cli("snapshot", "list")
    assert listed.code == 10 and names[0] in listed.out
    assert listed.err == "warning: could not query far: no answer\n"


def test_prune_without_the_right_to_delete_says_so(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """A warning of its own, and the exit code of a refusal."""
    served.node.far.failures["delete"] = StorageDenied("far: AccessDenied")
    done = cli("snapshot", "prune", "--yes")
    assert done.code == 5
    assert "warning: 3 old backups may not be deleted with these credentials: far: Acc" in done.err
    assert at_far(served) == names


def test_a_deletion_that_the_plan_does_not_name_is_refused(
    served: ServedNode, names: list[str]
) -> None:
    """Whoever confirmed an old plan does not delete what is kept by now."""
    client = served.client()
    with pytest.raises(Exception, match="far: retention keeps heroctl-") as caught:
        client.request("POST", "/v1/backup/retention/far", body={"delete": [names[6], names[0]]})
    assert getattr(caught.value, "exit_code", None) == 14
    assert at_far(served) == names


def test_delete_takes_one_backup(cli: Cli, served: ServedNode, names: list[str]) -> None:
    """Never the newest verified one without a word more, and nothing without --yes."""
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
    assert at_far(served) == [names[0], *names[3:]]
    assert cli("snapshot", "delete", names[0], "--yes", "--newest", "--dest", "far").code == 0
    assert cli("snapshot", "delete", names[0], "--yes", "--newest").code == 6


def test_a_copy_that_stays_says_the_true_cause(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """A store refuses to look at an object without a word; a listing says what is wrong."""
    far = served.node.far
    far.failures["head"] = StorageDenied("far: 403, the right s3:GetObject may be missing")
    assert "s3:GetObject" in cli("snapshot", "delete", names[1], "--yes").out
    far.failures["list"] = StorageDenied("far: the secret access key does not fit the access key")
    done = cli("snapshot", "delete", names[1], "--yes")
    assert done.code == 10
    assert f"far: {names[1]} was kept: the secret access key does not fit" in done.out


def test_rights_are_those_of_each_destination(served: ServedNode, names: list[str]) -> None:
    """Who may look may not delete."""
    rule = {"resource": "backup", "name": "far", "actions": ["list"]}
    client = served.client(served.token(rule))
    assert len(client.get("/v1/backup/archives").body["items"]) == 7
    with pytest.raises(Exception, match="may not delete backup far"):
        client.request("DELETE", f"/v1/backup/archives/{names[1]}")


def test_status_ends_with_10_when_3_2_1_does_not_hold(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """It says what is missing for the newest snapshot, and the last run."""
    done = cli("backup", "status")
    assert done.code == 10
    assert done.out.splitlines()[0].split() == [
        *("SNAPSHOT", "REVISION", "SIZE", "LOCAL", "NEAR", "FAR", "3-2-1")
    ]
    assert done.out.splitlines()[-1] == "3-2-1: 2 of 3 copies"
    assert re.search(r"^last run: .+Z on memory, done$", done.out, re.MULTILINE)
    assert re.search(r"^next run: .+T03:00:00Z$", done.out, re.MULTILINE)
    add_copy(served, "near")
    done = cli("backup", "status", "-o", "json")
    assert done.code == 0
    told = json.loads(done.out)
    assert told["holds"] is True
    assert told["snapshots"][0]["copies"] == dict.fromkeys(["near", "far", "local@memory"], "ok")


def test_status_says_what_the_last_restore_test_found(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """Copies that are all there may still be of no use."""
    assert "restore test" not in cli("backup", "status").out
    test = RestoreTest(0, 1, Verdict.FAILED, names[0], error="acl: nobody may manage the cluster")
    served.node.backups.change(TEST_PREFIX + test.name, lambda _: test)
    told = "last restore test: 1970-01-01T00:00:00Z, failed: acl: nobody may manage the cluster\n"
    assert told in cli("backup", "status").out


def test_status_says_that_nothing_is_made_any_more(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """Though the newest snapshot has all its copies."""
    add_copy(served, "near")
    node, off = served.node, Backup()
    planned = Planned(node.replicator, node.backups, off, node="memory", local=lambda: node.far)
    node.planned = planned
    done = cli("backup", "status")
    assert "3-2-1: ok" in done.out and "next run" not in done.out
    assert done.err == "warning: automatic backups are off: backup.enabled is false on this node\n"


def test_a_copy_on_a_node_that_is_gone_does_not_count(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    """Nor one under a name that its node no longer has."""
    add_copy(served, "local@gone")
    done = cli("backup", "status")
    assert done.code == 10
    assert "gone" not in done.out


def add_copy(served: ServedNode, place: str) -> None:
    """Puts a good copy of the newest archive on record."""
    archive = served.node.backups.archives()[0]
    more = {**archive.copies, place: archive.copies["far"]}
    served.node.backups.change_archive(archive.name, lambda _: replace(archive, copies=more))


def test_list_works_on_a_machine_without_any_node(
    cli: Cli, names: list[str], served: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With server.yaml alone, and the folder of the node that does not run. A destination that does
    not answer may have more."""
    own, config = tmp_path / "data/backups", tmp_path / "server.yaml"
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


def test_everybody_tells_the_same_next_run(cli: Cli, served: ServedNode) -> None:
    """The schedule, the status and the doctor."""
    _, following, *_ = cli("backup", "schedule").out.splitlines()
    assert f"next run: {following}\n" in cli("backup", "status").out
    assert f"next at {following}\n" in cli("backup", "doctor").out


def tab(*words: str) -> list[str]:
    """What a shell offers for the last of some words."""
    *before, begin = words
    shell = ShellComplete(heroctl, {"obj": CliSettings()}, "heroctl", "")
    return [item.value for item in shell.get_completions(before, begin)]


def test_a_shell_completes_backups(served: ServedNode, names: list[str]) -> None:
    """By what the cluster remembers, the newest first; and a FILE that is at a destination."""

    assert tab("snapshot", "delete", "") == names
    assert tab("snapshot", "delete", "x") == []
    for command in ("list", "prune", "delete", "restore", "rewrap"):
        assert tab("snapshot", command, "--dest", "") == ["all", "near", "far"], command
    assert tab("snapshot", "verify", "far/heroctl") == [f"far/{name}" for name in names]
    assert tab("snapshot", "verify", "near/heroctl") == ["near/heroctl"]  # a file: the shell looks


def test_a_shell_completes_destinations_without_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those of server.yaml: whoever restores has a node that is stopped."""
    config = tmp_path / "server.yaml"
    config.write_text("backup: {storage: [{type: local, name: usb, path: /mnt}]}\n")
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    assert tab("snapshot", "restore", "--latest", "--dest", "") == ["all", "usb"]
    config.write_text("?")
    assert tab("snapshot", "restore", "--latest", "--dest", "") == ["all"]


def test_the_node_fetches_what_it_restores(served: ServedNode, tmp_path: Path) -> None:
    """Whoever asks has neither the archive nor the keys. Nothing is left in the spool, and what
    nobody has is named."""
    node, path = served.node, tmp_path / "snap"
    node.snapshot.save(path)
    found = outline(path)
    name = build_archive_record(found).name
    node.far.put(name, path, build_metadata(found))
    where = f"/v1/backup/restore/{name}?dry_run=1"
    told = served.client().request("POST", where, body={}).body
    assert told == {"sha256": sha256(path.read_bytes()).hexdigest(), "dry_run": True}
    assert [*node.spool_dir.iterdir()] == []
    node.far.delete(name)
    with pytest.raises(ObjectMissing, match="was not found at far"):
        served.client().request("POST", where, body={})


def test_old_node_restores_a_snapshot_only_without_continuous_backup(
    cli: Cli, served: ServedNode, names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A 0.5.0 node has no export route. The newest verified backup until then counts."""
    monkeypatch.setattr(
        running, "build_path", lambda *parts: build_path(*parts).replace("export", "x")
    )
    asked: list[str] = []

    def fetch(name: str, _: Path) -> Path:
        asked.append(name)
        raise ObjectMissing("enough")

    monkeypatch.setattr(served.node.repository, "fetch", fetch)
    created = {name: parse_archive_name(name).created_ms for name in names}  # type: ignore[union-attr]
    for words, found in (
        (("--latest",), names[0]),
        (("--at", rfc3339(created[names[1]])), names[1]),
        (("--at", rfc3339(created[names[1]] - 1000)), names[2]),
    ):
        assert "enough" in cli("snapshot", "restore", "--online", "--dry-run", *words).err
        assert asked.pop() == found
    refused = cli("snapshot", "restore", "--online", "--dry-run", "--before", 1)
    assert refused.code == 6 and "no verified snapshot matches" in refused.err
    served.node.outlook = LagSummary((), (), 0, leads=True, has_leader=True)
    refused = cli("snapshot", "restore", "--online", "--dry-run", "--latest")
    assert refused.code == 9 and "too old for point-in-time recovery" in refused.err
    assert not asked


def test_a_request_of_a_prune_has_the_node_open_one_backup_at_most() -> None:
    """Before a former version goes, what took its place is fetched and read: that takes long."""
    asked = []

    def request(timeout_s: float, method: str, path: str, body: Any) -> Any:
        asked.append((body["delete"], timeout_s))
        return SimpleNamespace(body={"deleted": body["delete"], "skipped": {}, "warning": None})

    def within(timeout_s: float) -> Any:
        return SimpleNamespace(request=partial(request, timeout_s))

    newest_first = {"e": None, "d": "new d", "c": "new c", "b": None, "a": None}
    plan = [
        {"name": n, "delete": True, "reason": "", "instead": i} for n, i in newest_first.items()
    ]
    with click.Context(click.Command("prune"), obj=output.CliSettings()):
        done = stored_commands._prune_snapshots(
            SimpleNamespace(within=within), "far", {"archives": plan}
        )
    long, short = TRANSFER_TIMEOUT_S, stored_commands.DESTINATIONS_TIMEOUT_S
    assert asked == [(["a", "b", "c"], long), (["d"], long), (["e"], short)]
    assert done["deleted"] == [*"abcde"]


def test_prune_ends_the_hold_even_with_nothing_to_delete(
    cli: Cli, served: ServedNode, names: list[str]
) -> None:
    for name in names[4:]:
        served.node.far.delete(name)
    served.node.backups.change(HOLD, lambda _: RetentionHold(2, 100, 0, None))
    assert "--yes ends the hold" in cli("snapshot", "prune").err
    assert served.node.backups.retention_hold() == RetentionHold(2, 100, 0, None)
    assert cli("snapshot", "prune", "--yes").code == 0
    assert served.node.backups.retention_hold() == RetentionHold(2, 100, 0, None, ("far",))
    assert "hold" not in cli("snapshot", "prune").err
