"""A running node's backup copies: write-only credentials, rewrapping and manual uploads."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import make_storage_settings, s3_server

DENIED = Fault(status=403, code="AccessDenied")


@dataclass(frozen=True, slots=True)
class TwoDestinationSite:
    """A node with a directory and a bucket, which satisfy the 3-2-1 rule."""

    cluster: LocalCluster
    node: LocalNode
    proxy: S3Faults

    def begin(self) -> None:
        """Start the node and wait for its first backup, which would block a manual one."""
        self.cluster.start(bootstrap=True)

        def is_saved() -> bool:
            with self.node.client() as client:
                runs = client.get("/v1/backup/runs").body["items"]
            return [run["state"] for run in runs] == ["done"]

        self.cluster.wait(is_saved, "the missed backup is saved")

    def heroctl(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a command on this node's machine."""
        here = {"HEROCTL_ADDR": f"unix:{self.node.socket}"}
        env = os.environ | here | {"HEROCTL_CONFIG": str(self.node.config_file)}
        return run_command(*words, env=env)


@pytest.fixture
def site(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[TwoDestinationSite]:
    near = tmp_path / "near"
    near.mkdir()
    with s3_server(tmp_path) as server, s3_faults(server) as proxy:
        directory = {"type": "local", "name": "near", "path": str(near)}
        bucket = {
            "type": "s3",
            "name": "far",
            "offsite": True,
            **make_storage_settings(proxy.server),
            **getattr(request, "param", {}),
        }
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": [directory, bucket]}
        with ForkedCluster(tmp_path / "node", size=1, blocks={"backup": backup}) as cluster:
            yield TwoDestinationSite(cluster, cluster.nodes["node-1"], proxy)


def test_undeclared_write_only_bucket_receives_uploads_but_fails(site: TwoDestinationSite) -> None:
    site.proxy.plan_fault("^(GET|HEAD|DELETE)", DENIED, times=10_000)
    site.begin()
    done = site.heroctl("backup", "run", "-o", "json")
    assert done.returncode == 10
    name = json.loads(done.stdout)["archive"]
    assert any(each.startswith("PUT") and name in each for each in site.proxy.requests)
    for command in ("status", "doctor"):
        failed = site.heroctl("backup", command)
        assert failed.returncode == 1 and "write_only: true" in failed.stdout + failed.stderr
    site.cluster.wait(
        lambda: re.search("write_only: true.*copy_failed", site.heroctl("alert", "list").stdout),
        "an alert asks for the declaration",
    )


@pytest.mark.parametrize("site", [{"write_only": True}], indirect=True)
def test_write_only_credentials_are_sufficient(site: TwoDestinationSite) -> None:
    """An upload that the store verified by digest counts as a copy, and raises no alert."""
    site.proxy.plan_fault("^(GET|HEAD|DELETE)", DENIED, times=10_000)
    site.begin()
    done = site.heroctl("backup", "run")
    assert done.returncode == 0, done.stderr
    assert re.search(r"^far +ok, not read back +-$", done.stdout, re.MULTILINE), done.stdout
    holds = "the backup that was missed before the start is stored, too"

    def read_healthy_status() -> str | None:
        """Return one healthy status. A later one may already show the other backup."""
        status = site.heroctl("backup", "status")
        return status.stdout if status.returncode == 0 and status.stderr == "" else None

    output = site.cluster.wait(read_healthy_status, holds)
    assert "ok, not read back" in output.partition("\nSNAPSHOT")[2].splitlines()[1]
    doctor = site.heroctl("backup", "doctor").stdout.splitlines()
    output = [line for line in doctor if " far " in line]
    assert len(output) == 1 and output[0].startswith("ok ") and "write-only" in output[0], output

    def fetch_retention_result() -> dict[str, object] | None:
        found = json.loads(site.heroctl("backup", "status", "-o", "json").stdout)["retention"]
        return found.get("far")  # type: ignore[no-any-return]

    assert site.cluster.wait(fetch_retention_result, "retention has run")["warning"] is None


def test_rewrapped_copies_still_count_as_backups(site: TwoDestinationSite, tmp_path: Path) -> None:
    site.begin()
    holds = "there are backups everywhere"
    site.cluster.wait(lambda: site.heroctl("backup", "status").returncode == 0, holds)
    [before] = json.loads(site.heroctl("backup", "status", "-o", "json").stdout)["snapshots"]
    generate_key_file(tmp_path / "new.key")
    keys = ("--key-file", tmp_path / "new.key", "--key-file", site.cluster.key_file)
    done = site.heroctl("snapshot", "rewrap", "--dest", "all", *keys)
    assert done.returncode == 0, done.stderr
    result = site.heroctl("backup", "status", "-o", "json")
    [snapshot] = json.loads(result.stdout)["snapshots"]
    assert result.returncode == 0 and snapshot["copies"] == before["copies"], result.stdout
    assert snapshot["name"] != before["name"]
    with site.node.client() as client:
        metrics = client.get("/metrics").body
    for place in ("local@node-1", "near", "far"):
        assert f'heroctl_backup_copies{{dest="{place}",state="ok"}} 1' in metrics


def test_manual_snapshot_is_uploaded_to_all_destinations(
    site: TwoDestinationSite, tmp_path: Path
) -> None:
    """If a destination is down, the file is still saved and the exit code is 10."""
    site.begin()
    done = site.heroctl("snapshot", "save", tmp_path / "a.tar.gz", "--upload", "-o", "json")
    assert done.returncode == 0, done.stderr
    output = json.loads(done.stdout)
    states = {place: copy["state"] for place, copy in output["copies"].items()}
    assert states == {"local@node-1": "ok", "near": "ok", "far": "ok"}
    [there] = [
        path for path in (tmp_path / "near").glob("heroctl-*") if output["sha256"][:8] in path.name
    ]
    assert there.read_bytes() == (tmp_path / "a.tar.gz").read_bytes()
    (tmp_path / "near").rename(tmp_path / "away")
    done = site.heroctl("snapshot", "save", tmp_path / "b.tar.gz", "--upload")
    assert done.returncode == 10 and "saved, but not stored at near" in done.stderr, done.stderr
    assert done.stdout.startswith("snapshot saved: ") and (tmp_path / "b.tar.gz").exists()
