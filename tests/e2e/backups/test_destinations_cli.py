"""CLI access to archives at a destination, from a machine that has only server.yaml."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.snapshot.archive import outline
from tests.harness.cli.subprocesses import heroctl
from tests.harness.injectors.s3_faults import Fault, s3_faults
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.s3_server import S3Server, s3_server


@dataclass(frozen=True, slots=True)
class Copies:
    """A bucket with one archive, and the configuration of a machine that may read it."""

    server: S3Server
    name: str
    config_file: Path
    key_file: Path


@pytest.fixture
def copies(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Copies]:
    directory = tmp_path_factory.mktemp("copies")
    key = directory / "backup.key"
    saved = directory / "saved.tar.gz"
    config = directory / "server.yaml"
    generate_key_file(key)
    with ControlPlane.open(data_dir=directory / "lost", key_file=key) as plane:
        plane.jobs.put("web", {"image": "shop/web:2.14"})
        plane.snapshot.save(saved)
    found = outline(saved)
    with s3_server(directory) as server:
        open_storage(server.storage()).put(
            build_archive_record(found).name, saved, build_metadata(found)
        )
        config.write_text(
            f"node: {{name: new, data_dir: {directory / 'new'}}}\n"
            f"backup: {{encryption_key_file: {key}, storage: {server.format_yaml_entry()}}}\n"
        )
        config.chmod(0o600)
        yield Copies(server, build_archive_record(found).name, config, key)


def test_remote_archive_is_inspected_by_destination_or_url(copies: Copies) -> None:
    here = {"HEROCTL_CONFIG": str(copies.config_file)}
    inspected = heroctl("snapshot", "inspect", f"far/{copies.name}", "-o", "json", **here)
    assert json.loads(inspected.stdout)["sections"]["jobs"] == 1, inspected.stderr
    verified = heroctl("snapshot", "verify", f"s3://backups/prod/{copies.name}", **here)
    assert verified.stdout.startswith(f"s3://backups/prod/{copies.name}: ok"), verified.stderr
    missing = heroctl("snapshot", "inspect", "far/nothing.tar.gz", **here)
    assert missing.returncode == 6
    assert "far: there is no s3://backups/prod/nothing.tar.gz" in missing.stderr
    bare = heroctl("snapshot", "restore", "far", **here)
    assert bare.returncode == 2 and "--latest --dest far" in bare.stderr


def test_s3_url_works_with_aws_environment_variables(copies: Copies) -> None:
    done = heroctl(
        *("snapshot", "verify", f"s3://backups/prod/{copies.name}", "--key-file", copies.key_file),
        AWS_ENDPOINT_URL=copies.server.endpoint_url,
        AWS_CA_BUNDLE=str(copies.server.ca_file),
        AWS_ACCESS_KEY_ID=copies.server.access_key_id,
        AWS_SECRET_ACCESS_KEY=copies.server.secret_access_key,
    )
    assert done.returncode == 0, done.stderr


def test_new_machine_restores_from_bucket(copies: Copies) -> None:
    arguments = (
        "snapshot",
        "restore",
        f"far/{copies.name}",
        "--yes",
        "--confirm-cluster",
        "heroctl",
    )
    done = heroctl(*arguments, HEROCTL_CONFIG=str(copies.config_file))
    assert done.returncode == 0, done.stderr
    assert "included: 1 jobs" in done.stdout


def test_missing_read_permission_is_reported_once(copies: Copies, tmp_path: Path) -> None:
    for number in range(3):
        other = copies.name.replace("-r", f"-r{number}")
        (copies.server.directory / "prod" / other).write_bytes(b"one more")
    with s3_faults(copies.server) as proxy:
        proxy.plan_fault(
            "(GET|HEAD) /backups/prod/", Fault(status=403, code="AccessDenied"), times=99
        )
        config = tmp_path / "server.yaml"
        config.write_text(f"backup: {{storage: {proxy.server.format_yaml_entry()}}}")
        config.chmod(0o600)
        arguments = ("--latest", "--dry-run", "--data-dir", tmp_path / "new")
        done = heroctl("snapshot", "restore", *arguments, HEROCTL_CONFIG=str(config))
    assert done.returncode == 5 and "allow s3:GetObject for this access key" in done.stderr
    assert done.stderr.count("AccessDenied") == 1


def test_latest_skips_damaged_archive_on_request(copies: Copies, tmp_path: Path) -> None:
    newer = copies.name.replace("-r", "-r9")
    (copies.server.directory / "prod" / newer).write_bytes(b"no archive")
    here = {"HEROCTL_CONFIG": str(copies.config_file)}
    arguments = ("snapshot", "restore", "--latest", "--dry-run", "--data-dir", tmp_path / "new")
    refused = heroctl(*arguments, **here)
    assert refused.returncode == 9 and f"error: {newer}" in refused.stderr
    done = heroctl(*arguments, "--allow-older", **here)
    assert done.returncode == 0, done.stderr
    assert f"{newer} at far differs from the snapshot that was stored there" in done.stderr
    assert f"the newest snapshot is far/{copies.name}" in done.stderr
    before = heroctl(*arguments[:2], "--at", "2020-01-01T00:00:00Z", *arguments[3:], **here)
    assert before.returncode == 6 and "is before the oldest snapshot" in before.stderr
    elsewhere = heroctl(*arguments, "--dest", "moon", **here)
    assert elsewhere.returncode == 2 and "there is no destination 'moon'" in elsewhere.stderr
    assert heroctl("snapshot", "restore", **here).returncode == 2


@pytest.mark.system
def test_overwritten_backup_is_restored_from_its_former_version(
    copies: Copies, tmp_path: Path
) -> None:
    saved = copies.server.directory / "prod" / copies.name
    forged = tmp_path / "forged"
    forged.write_bytes(b"pay me")
    with run_minio(tmp_path) as running:
        server = running.create_bucket("kept", versions=True)
        storage = open_storage(server.storage())
        storage.put(copies.name, saved, build_metadata(outline(saved)))
        storage.put(copies.name, forged, {})
        config = tmp_path / "server.yaml"
        config.write_text(
            f"node: {{name: new, data_dir: {tmp_path / 'new'}}}\n"
            f"backup: {{encryption_key_file: {copies.key_file}, "
            f"storage: {server.format_yaml_entry()}}}\n"
        )
        config.chmod(0o600)
        here = {"HEROCTL_CONFIG": str(config)}
        for which in (f"far/{copies.name}", "--latest"):
            refused = heroctl("snapshot", "restore", which, "--dry-run", **here)
            assert refused.returncode == 7, refused.stderr
            [hint] = [line for line in refused.stderr.splitlines() if "former version" in line]
        command = shlex.split(hint.partition(": heroctl ")[2])
        done = heroctl(*command, "--yes", "--confirm-cluster", "heroctl", **here)
        assert done.returncode == 0 and "included: 1 jobs" in done.stdout, done.stderr
        storage.delete(copies.name)
        gone = heroctl("snapshot", "restore", "--latest", "--dry-run", **here)
        assert gone.returncode == 6 and "the bucket keeps a former version" in gone.stderr


@pytest.mark.system
def test_former_versions_are_reported_after_delete_and_rewrap(
    copies: Copies, tmp_path: Path
) -> None:
    saved = [tmp_path / "1.tar.gz", tmp_path / "2.tar.gz"]
    new = tmp_path / "new.key"
    with ControlPlane.open(data_dir=tmp_path / "lost", key_file=copies.key_file) as plane:
        for path in saved:
            plane.jobs.put(path.name, {"image": "shop/web:2.14"})
            plane.snapshot.save(path)
    older, newer = (build_archive_record(outline(path)).name for path in saved)
    with run_minio(tmp_path) as running:
        server = running.create_bucket("kept", versions=True)
        storage = open_storage(server.storage())
        for path, name in zip(saved, (older, newer), strict=True):
            storage.put(name, path, build_metadata(outline(path)))
        storage.delete(newer)
        config = tmp_path / "server.yaml"
        config.write_text(
            f"node: {{name: new, data_dir: {tmp_path / 'new'}}}\n"
            f"backup: {{encryption_key_file: {copies.key_file}, "
            f"storage: {server.format_yaml_entry()}}}\n"
        )
        config.chmod(0o600)
        here = {"HEROCTL_CONFIG": str(config)}
        found = heroctl("snapshot", "restore", "--latest", "--dry-run", **here)
        assert found.returncode == 0 and f"far/{older}" in found.stderr, found.stderr
        assert (
            f"the bucket keeps a former version with a newer state: 'far/{newer}?versionId="
            in found.stderr
        )
        generate_key_file(new)
        keys = ("--key-file", new, "--key-file", copies.key_file)
        done = heroctl("snapshot", "rewrap", "--dest", "far", *keys, **here)
        assert done.returncode == 0, done.stderr
        assert "far keeps old object versions, which the old key can decrypt" in done.stderr


def test_rewrap_at_destination_renames_copies_and_needs_new_key(
    copies: Copies, tmp_path: Path
) -> None:
    new = tmp_path / "new.key"
    here = {"HEROCTL_CONFIG": str(copies.config_file)}
    generate_key_file(new)
    storage = open_storage(copies.server.storage())
    for listed in list(storage.list()):
        if listed.name != copies.name:
            storage.delete(listed.name)  # Remove what other tests left.
    keys = ("--key-file", new, "--key-file", copies.key_file)
    done = heroctl("snapshot", "rewrap", "--dest", "far", "-o", "json", *keys, **here)
    assert done.returncode == 0, done.stderr
    renamed = json.loads(done.stdout)["rewrapped"]["far"]
    verified = heroctl(
        "snapshot", "verify", f"far/{renamed[copies.name]}", "--key-file", new, **here
    )
    assert verified.returncode == 0, verified.stderr
    examined = heroctl("backup", "doctor", "--config", copies.config_file)
    assert "the newest backup needs key" in examined.stdout, examined.stderr
