"""Selecting a stored state with `--latest`, `--at`, `--before` or its listed name."""

from __future__ import annotations

import json
import tempfile
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from time import tzset
from types import SimpleNamespace
from typing import Any

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.base.clock import rfc3339, rfc3339_ms
from heroctl_core.base.files.directory_locks import lock_dir
from heroctl_core.config import model
from heroctl_core.errors import Unreachable
from heroctl_core.snapshot.archive import outline
from tests.harness.in_memory.changing_cluster import ChangingCluster
from tests.harness.paths import VECTORS

KEY = b64encode(b"k" * 32)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ChangingCluster:
    """Return a lost cluster whose backups are at `near` and whose server.yaml is available."""
    (tmp_path / "backup.key").write_bytes(KEY)
    (tmp_path / "backup.key").chmod(0o600)
    (tmp_path / "near").mkdir()
    near = model.Storage("local", "near", path=tmp_path / "near")
    (config := tmp_path / "server.yaml").write_text(
        f"cluster: {{name: shop}}\n"
        f"node: {{name: n1, data_dir: {tmp_path / 'data'}}}\n"
        f"backup: {{encryption_key_file: {tmp_path / 'backup.key'}, "
        f"storage: [{{type: local, name: near, path: {near.path}}}]}}\n"
    )
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    cluster = ChangingCluster()
    cluster.apply_random_changes(30)
    cluster.save(file := tmp_path / "saved")
    found = outline(file)
    open_storage(near).put(build_archive_record(found).name, file, build_metadata(found))
    for _ in range(10):
        cluster.apply_random_changes(5)
        cluster.store_segment()
    cluster.upload(open_segment_storage(near))
    return cluster


def test_plan_shows_recovery_point_and_segments(
    cli: Callable[..., Any], cluster: ChangingCluster
) -> None:
    done = cli("snapshot", "restore", "--latest", "--dry-run")
    assert done.code == 0, done.err
    machine = cluster.machine
    lines = dict(line.split(maxsplit=1) for line in done.out.splitlines())
    assert lines["state"] == (
        f"revision {machine.revision} at {rfc3339(machine.time_ms)}, generation 1"
    )
    assert "+ 10 change segments, no gaps" in done.out
    assert lines["metrics"].startswith("until ")


def test_before_restores_the_preceding_revision(
    cli: Callable[..., Any], cluster: ChangingCluster
) -> None:
    wanted = cluster.machine.revision - 7
    done = cli(
        *("snapshot", "restore", "--before", str(wanted + 1), "-o", "json"),
        *("--yes", "--confirm-cluster", "shop"),
    )
    assert done.code == 0, done.err
    result = json.loads(done.out)
    assert result["archive_revision"] == wanted
    assert result["made_of"]["behind_hole"] == 0
    assert "change segments up to revision" in result["evidence"]["archive"]


def test_at_includes_changes_up_to_that_time(
    cli: Callable[..., Any], cluster: ChangingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A time without a zone is local time."""
    end_ms = cluster.machine.time_ms
    monkeypatch.setenv("TZ", "UTC")
    for time in (rfc3339_ms(end_ms), rfc3339_ms(end_ms).removesuffix("Z")):
        done = cli("snapshot", "restore", "--at", time, "--dry-run", "-o", "json")
        assert json.loads(done.out)["archive_revision"] == cluster.machine.revision, done.err


def test_future_time_is_refused(cli: Callable[..., Any], cluster: ChangingCluster) -> None:
    """The cause is usually a wrong time zone, and the newest state includes the mistake."""
    done = cli("snapshot", "restore", "--at", "2999-01-01T00:00:00", "--dry-run")
    assert done.code == 2 and "is in the future" in done.err and "add Z for UTC" in done.err
    past = rfc3339(cluster.machine.time_ms)
    assert "in the future" not in cli("snapshot", "restore", "--at", past, "--dry-run").err


def test_expected_digest_selects_the_snapshot_without_segments(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    digest = outline(tmp_path / "saved").sha256
    done = cli(
        "snapshot", "restore", "--latest", "--expect-sha256", digest, "--dry-run", "-o", "json"
    )
    assert json.loads(done.out)["archive_sha256"] == digest, done.err
    assert json.loads(done.out)["made_of"] is None


def test_diff_compares_a_point_in_time_with_a_file(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    before = outline(tmp_path / "saved").manifest.header.revision + 1
    same = cli("snapshot", "diff", "--before", before, tmp_path / "saved")
    assert same.out == "no differences\n", same.err
    other = cli("snapshot", "diff", "--latest", tmp_path / "saved", "-o", "json")
    assert json.loads(other.out)["before"] == "--latest"
    assert json.loads(other.out)["changes"]


@pytest.mark.parametrize(
    "words",
    [
        ("restore",),
        ("restore", "FILE", "--latest"),
        ("restore", "--latest", "--before", "3"),
        ("restore", "FILE", "--dest", "near"),
        ("diff", "A"),
        ("diff", "A", "B", "--before", "3"),
        ("restore-object", "job/web"),
        ("restore-object", "FILE", "job/web", "--latest"),
    ],
)
def test_exactly_one_restore_source_is_required(
    cli: Callable[..., Any], words: tuple[str, ...]
) -> None:
    done = cli("snapshot", *words)
    assert done.code == 2
    assert "specify exactly one archive" in done.err or "--dest requires" in done.err


def test_relative_time_selects_the_same_state_as_the_time_it_prints(
    cli: Callable[..., Any], cluster: ChangingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(time_ms=lambda: cluster.machine.time_ms + 600_000 - 1)
    monkeypatch.setattr("heroctl_cli.backups.states.SystemClock", lambda: clock)
    done = cli("snapshot", "restore", "--at", "10 minutes ago", "--dry-run", "-o", "json")
    revision = json.loads(done.out)["archive_revision"]
    assert revision < cluster.machine.revision
    printed = done.err.partition("10 minutes ago is ")[2].split()[0]
    again = cli("snapshot", "restore", "--at", printed, "--dry-run", "-o", "json")
    assert json.loads(again.out)["archive_revision"] == revision


@pytest.mark.usefixtures("cluster")
def test_ambiguous_local_time_is_refused(cli: Callable[..., Any]) -> None:
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
            tzset()
            twice = cli("snapshot", "restore", "--at", "2026-10-25 02:30", "--dry-run")
            never = cli("snapshot", "restore", "--at", "2026-03-29 02:30", "--dry-run")
    finally:
        tzset()
    assert (twice.code, never.code) == (2, 2)
    assert "occurs twice" in twice.err and "does not exist" in never.err
    assert "2026-10-25T02:30:00+02:00" in twice.err and "2026-10-25T02:30:00+01:00" in twice.err


def test_export_without_a_node_writes_an_ordinary_archive(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    file = tmp_path / "past.tar.gz"
    revision = cluster.machine.revision
    done = cli("snapshot", "export", "--before", revision - 6, file, "-o", "json")
    result = json.loads(done.out)
    assert (result["revision"], result["sha256"]) == (revision - 7, outline(file).sha256)
    assert cli("snapshot", "verify", file).code == 0
    assert cli("snapshot", "diff", "--before", revision - 6, file).out == "no differences\n"
    for words in (
        ("--latest", file),
        ("--latest", "-"),
        ("--overwrite", file),
        ("--overwrite", "--latest", "--before", 3, file),
        ("--overwrite", "--at", "soon", file),
        ("--overwrite", "--latest", "--timeline", "none", file),
    ):
        assert cli("snapshot", "export", *words).code != 0, words
    assert outline(file).sha256 == result["sha256"]
    at = rfc3339(cluster.machine.time_ms)
    done = cli(
        *("snapshot", "export", "--at", rfc3339_ms(cluster.machine.time_ms)),
        *("--timeline", result["timeline"], "--overwrite", file),
    )
    assert done.out.startswith(f"exported revision {revision} of {at} to {file}")


def test_timeline_and_verify_without_a_node(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    shown = cli("backup", "timeline")
    assert shown.code == 0 and "(latest)" in shown.out and "gap" not in shown.out
    assert rfc3339(cluster.machine.time_ms) in shown.out
    verified = cli("backup", "verify")
    assert verified.code == 0
    assert verified.out.startswith("near: ok; intact: 1 snapshot and later changes")
    assert [cli("backup", name, "--dest", "none").code for name in ("timeline", "verify")] == [2, 2]

    (other := tmp_path / "other.key").write_bytes(b64encode(b"x" * 32))
    other.chmod(0o600)
    assert cli("backup", "verify", "--key-file", other).code == 8
    assert "missing keys: " in cli("backup", "timeline", "--key-file", other).out

    segments = sorted((tmp_path / "near").rglob("heroctl-*.piece"))
    segments[4].unlink()
    assert "gap: changes are missing from revision" in cli("backup", "timeline").out
    assert cli("backup", "verify").code == 7
    segments[1].write_bytes(b"rot")
    damaged = cli("backup", "verify")
    assert damaged.code == 7 and f"damaged: {segments[1].name}" in damaged.out
    assert json.loads(cli("backup", "verify", "-o", "json").out)["ok"] is False


def test_deliberate_rollback_has_no_warning_about_a_newer_state(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    done = cli("snapshot", "restore", "--before", cluster.machine.revision - 7, "--dry-run")
    assert done.code == 0 and "newer state" not in done.err
    assert "newer state" in cli("snapshot", "restore", tmp_path / "saved", "--dry-run").err


def test_export_reports_a_gap_as_a_restore_does(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    sorted((tmp_path / "near").rglob("heroctl-*.piece"))[4].unlink()
    for command in (("restore", "--yes", "--confirm-cluster", "shop"), ("export", tmp_path / "x")):
        refused = cli("snapshot", *command, "--latest")
        assert refused.code == 9 and "--allow-older" in refused.err
    older = "--latest", "--allow-older"
    plan = cli("snapshot", "restore", *older, "--dry-run", "-o", "json")
    done = cli("snapshot", "export", *older, tmp_path / "out", "-o", "json")
    assert (plan.code, done.code) == (0, 0) and "changes are missing" in done.err
    assert json.loads(done.out)["made_of"] == json.loads(plan.out)["made_of"]
    assert {next(iter(json.loads(each.out))) for each in (plan, done)} == {"possible_loss"}
    text = cli("snapshot", "export", *older, tmp_path / "out", "--overwrite").out
    assert text.startswith("POSSIBLE DATA LOSS: changes are missing after revision")
    assert f"changes up to revision {cluster.machine.revision} cannot be reached" in text


def test_plan_lists_the_segments_once(
    cli: Callable[..., Any], cluster: ChangingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    listings = list[str]()
    original = DirectoryStorage.list

    def record(storage: DirectoryStorage, after: str = "") -> Any:
        listings.append(after)
        return original(storage, after)

    monkeypatch.setattr(DirectoryStorage, "list", record)
    assert cli("snapshot", "restore", "--latest", "--dry-run").code == 0
    assert len(listings) == 3, "one each of the snapshots, the segments and the claims"


def test_verify_says_that_a_running_node_was_not_reached(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    assert "not told" not in cli("backup", "verify").err
    (tmp_path / "data").mkdir()
    with lock_dir(tmp_path / "data"):
        verified = cli("backup", "verify")
    assert verified.code == 0 and "the running cluster is not told" in verified.err


def test_saved_report_has_the_possible_loss(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    sorted((tmp_path / "near").rglob("heroctl-*.piece"))[4].unlink()
    confirmed = "--yes", "--confirm-cluster", "shop"
    done = cli("snapshot", "restore", "--latest", "--allow-older", *confirmed, "-o", "json")
    result = json.loads(done.out)
    saved = json.loads(Path(result["report"]).read_text())
    assert [saved["facts"]["possible data loss"]] == result["possible_loss"]


def test_end_of_the_stored_changes_does_not_precede_the_result(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    later = rfc3339(cluster.machine.time_ms + 60_000)
    export = "snapshot", "export", "--at", later, tmp_path / "out"
    refused = cli(*export)
    assert refused.code == 9 and "--allow-older" in refused.err and not export[-1].exists()
    done = cli(*export, "--allow-older")
    assert done.code == 0 and "POSSIBLE DATA LOSS: stored changes end" in done.err
    assert "POSSIBLE DATA LOSS" not in done.out


def test_empty_mount_point_beside_another_destination_may_have_later_writes(
    cli: Callable[..., Any], cluster: ChangingCluster, tmp_path: Path
) -> None:
    (disk := tmp_path / "disk").mkdir()
    config = tmp_path / "server.yaml"
    added = f"{{type: local, name: disk, path: {disk}}}"
    config.write_text(config.read_text().replace("storage: [", f"storage: [{added}, "))
    plan = "snapshot", "restore", "--dry-run"
    refused = cli(*plan, "--latest")
    assert refused.code == 9 and "mount its disk" in refused.err
    latest = cli(*plan, "--latest", "--allow-older")
    assert latest.code == 0
    assert latest.out.startswith("POSSIBLE DATA LOSS: there is no snapshot of this cluster at disk")
    refused = cli(*plan, "--at", rfc3339(cluster.machine.time_ms + 60_000))
    assert refused.code == 9 and "mount its disk" in refused.err
    exact = cli(*plan, "--before", cluster.machine.revision)
    assert exact.code == 0 and "POSSIBLE" not in exact.out + exact.err


def test_latest_skips_an_archive_with_a_forged_seal(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The forgery is deleted before the next download, because many would fill the disk."""
    key = tmp_path / "backup.key"
    config = tmp_path / "server.yaml"
    key.write_bytes(b64encode(sha256(b"the public key of the test vectors").digest()))
    entries = []
    forged = "damaged/seal-of-another-key.Damaged"
    for place, vector in (("near", forged), ("far", "good-encrypted")):
        (folder := tmp_path / place).mkdir()
        found = outline(path := VECTORS / f"{vector}.tar.gz")
        DirectoryStorage(place, folder).put(
            build_archive_record(found).name, path, build_metadata(found)
        )
        entries.append(f"{{type: local, name: {place}, path: {folder}}}")
    config.write_text(
        f"cluster: {{name: vectors}}\n"
        f"backup: {{encryption_key_file: {key}, storage: [{', '.join(entries)}]}}\n"
    )
    for file in (key, config):
        file.chmod(0o600)
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    (spool := tmp_path / "spool").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(spool))
    beside: list[int] = []
    get = DirectoryStorage.get

    def fetch(storage: DirectoryStorage, *args: Any) -> None:
        beside.append(len(list(spool.iterdir())) - 1)
        get(storage, *args)

    monkeypatch.setattr(DirectoryStorage, "get", fetch)
    done = cli("snapshot", "restore", "--latest", "--dry-run")
    assert beside == [0, 0]
    assert "SEAL does not match SHA256SUMS: trying the next copy" in done.err
    assert "the newest snapshot is far/" in done.err


def test_local_archive_is_addressed_by_destination_and_name(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = outline(path := VECTORS / "good-encrypted.tar.gz")
    (folder := tmp_path / "data" / "backups").mkdir(parents=True)
    name = build_archive_record(found).name
    DirectoryStorage("local@n1", folder).put(name, path, build_metadata(found))
    (config := tmp_path / "server.yaml").write_text(
        f"node: {{name: n1, data_dir: {tmp_path / 'data'}}}\n"
    )
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    assert found.sha256 in cli("snapshot", "inspect", f"local@n1/{name}").out
    refused = cli("snapshot", "verify", f"local@n1/{name}")
    assert refused.code == 8 and refused.err.startswith(f"error: local@n1/{name}"), refused.err
    piped = cli("snapshot", "verify", "-", stdin=path.read_bytes())
    assert piped.code == 8 and piped.err.startswith("error: stdin"), piped.err
    alone = cli("snapshot", "inspect", name)
    assert alone.code == 2 and "DESTINATION/NAME" in alone.err


@pytest.mark.process
def test_command_for_another_cluster_ignores_a_stopped_local_program(
    cli: Callable[..., Any], key_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    far = tmp_path / "far"
    far.mkdir()
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=key_file, backup=far) as node:
        node.backups.run()
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path / "data"))
    for command in ("export", "diff"):
        words = ("snapshot", command, "--latest", tmp_path / "out.tar.gz")
        assert cli(*words, "--addr", f"unix:{tmp_path}/absent").code == Unreachable.exit_code
        assert cli(*words).code == 0
