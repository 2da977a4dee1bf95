"""Scheduled and manual backups of three real nodes, to an S3 server and a directory."""

from __future__ import annotations

import base64
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.clock import DAY_MS
from heroctl_core.snapshot.archive import outline
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.injectors.damage import overwrite
from tests.harness.injectors.s3_faults import Fault, s3_faults
from tests.harness.paths import ROOT
from tests.harness.servers.s3_server import S3Server, make_storage_settings, s3_server

# The schedule is half a day away, so that no run starts while the tests count runs.
HOUR = (datetime.now(UTC).hour + 12) % 24
PAGE = ROOT / "docs/how-to/backups.md"


def read_guide_config() -> dict[str, Any]:
    """Return the backup block that the manual shows."""
    text = re.search(r"```yaml\n(backup:\n  enabled: true.*?)```", PAGE.read_text(), re.DOTALL)
    assert text is not None
    block: dict[str, Any] = yaml.safe_load(text[1])["backup"]
    return block


@dataclass(slots=True)
class BackupSite:
    """A cluster, its bucket, and a directory destination that tests can take offline."""

    cluster: LocalCluster
    server: S3Server
    far: Path

    def client(self) -> Client:
        """Return a client of a running node."""
        node = next(node for node in self.cluster.nodes.values() if node.is_running)
        return node.client()

    def runs(self) -> list[dict[str, Any]]:
        with self.client() as client:
            return list(client.get("/v1/backup/runs").body["items"])

    def backup(self, *arguments: str, verb: str = "run") -> subprocess.CompletedProcess[str]:
        """Run `heroctl backup run`, or another subcommand."""
        return self.heroctl("backup", verb, "-o", "json", *arguments)

    def heroctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command against a running node."""
        node = next(node for node in self.cluster.nodes.values() if node.is_running)
        return run_command(*arguments, env=os.environ | {"HEROCTL_ADDR": f"unix:{node.socket}"})

    def objects(self) -> list[Path]:
        """List the archives in the bucket."""
        return sorted((self.server.directory / "cluster-prod").glob("*.tar.gz"))


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BackupSite]:
    directory = tmp_path_factory.mktemp("backups")
    far = directory / "far"
    far.mkdir()
    with s3_server(directory) as server:
        block = read_guide_config()
        folder_away = {"type": "local", "name": "far", "path": str(far)}
        block["storage"] = [block["storage"] | make_storage_settings(server), folder_away]
        block["keep_at_least"] = 1
        block["schedule"] = f"0 {HOUR} * * *"
        with ForkedCluster(directory / "nodes", blocks={"backup": block}) as cluster:
            cluster.start()
            cluster.wait_for_all_voters()
            site = BackupSite(cluster, server, far)
            _wait_for_first_run(site)  # A manual run would be refused while it is in progress.
            yield site


def test_missed_scheduled_backup_runs_once(site: BackupSite) -> None:
    """A new cluster backs up immediately, which shows whether backups work."""

    run = _wait_for_first_run(site)
    assert run["scheduled_at"].endswith(f"T{HOUR:02}:00:00Z") and not run["by_hand"]
    assert run["copies"].keys() == {f"local@{run['node']}", "s3-1", "far"}
    assert run["copies"]["s3-1"]["opened_at"] is not None
    assert [path.name for path in site.objects()] == [run["archive"]]
    assert len(site.runs()) == 1


def _wait_for_first_run(site: BackupSite) -> dict[str, Any]:
    """Return a new cluster's first run, once all its copies are stored."""

    def done() -> dict[str, Any] | None:
        found = (run for run in site.runs() if not run["by_hand"] and _is_fully_stored(run))
        return next(found, None)

    return site.cluster.wait(done, "a backup is everywhere")


def _is_fully_stored(run: dict[str, Any]) -> bool:
    states = {copy["state"] for copy in run["copies"].values()}
    return run["state"] == "done" and states == {"ok"}


def test_manual_backup_waits_for_its_copies(site: BackupSite) -> None:
    done = site.backup()
    assert done.returncode == 0, done.stderr
    run = json.loads(done.stdout)
    assert _is_fully_stored(run) and run["by_hand"]
    assert outline(site.far / run["archive"]).manifest.header.node == run["node"]
    name = run["archive"]  # Any node can fetch it; the caller needs neither file nor key.
    planned = site.heroctl("snapshot", "restore", name, "--online", "--dry-run", "-o", "json")
    assert planned.returncode == 0, planned.stderr
    plan = json.loads(planned.stdout)
    assert (plan["archive"], plan["refusals"]) == (name, [])


def test_old_backups_are_pruned_after_next_good_one(site: BackupSite) -> None:
    first = json.loads(site.backup().stdout)["archive"]
    store = DirectoryStorage("far", site.far)
    _wait_for_retention(site, "far")  # This run's pass would delete the old snapshot already.
    real = outline(site.far / first)
    header = replace(real.manifest.header, created_ms=time.time_ns() // 1_000_000 - 40 * DAY_MS)
    old = replace(real, manifest=replace(real.manifest, header=header))
    name = build_archive_record(old).name
    store.put(name, site.far / first, build_metadata(old))
    assert name in site.heroctl("snapshot", "list", "--dest", "far").stdout
    assert site.backup().returncode == 0
    site.cluster.wait(lambda: not (site.far / name).exists(), "the old one is gone")
    assert (site.far / first).exists()
    status = site.heroctl("backup", "status")
    assert status.returncode == 10, status.stderr
    assert status.stdout.splitlines()[-1] == "3-2-1: no copy offsite"
    assert "retention" not in status.stderr


def _wait_for_retention(site: BackupSite, destination: str) -> None:
    """Wait until retention has passed over `destination` after the newest run."""

    def has_passed() -> bool:
        with site.client() as client:
            history = client.get("/v1/backup/history").body
        passed_ms = history["pruned"].get(destination, {}).get("time_ms", 0)
        return bool(passed_ms >= history["archives"][0]["copies"][destination]["tried_ms"])

    site.cluster.wait(has_passed, "retention has passed")


def test_pending_copy_is_uploaded_after_node_and_destination_return(site: BackupSite) -> None:
    away = site.far.with_name("away")
    site.far.rename(away)
    done = site.backup()
    assert done.returncode == 10 and "not stored at far" in done.stderr
    run = json.loads(done.stdout)
    assert run["copies"]["s3-1"]["state"] == "ok"
    assert "does not exist" in run["copies"]["far"]["error"]
    site.cluster.kill(run["node"])
    assert site.cluster.wait_leader() != run["node"]
    away.rename(site.far)
    site.cluster.start(run["node"])

    def is_stored() -> bool:
        with site.client() as client:
            found = client.get(f"/v1/backup/runs/{run['name']}").body
        return _is_fully_stored(found)

    site.cluster.wait(is_stored, "the copy is stored")
    assert (site.far / run["archive"]).exists()


def test_run_of_killed_leader_is_abandoned_and_repeated(site: BackupSite) -> None:
    jobs = [{"action": "put", "kind": "job", "spec": {"text": "x" * 400}} for _ in range(500)]
    with site.client() as client:
        for part in range(20):
            named = [{**job, "name": f"{part}-{i}"} for i, job in enumerate(jobs)]
            client.request("POST", "/v1/transaction", body={"operations": named})
    name = _kill_leader_during_run(site)

    def done() -> list[dict[str, Any]] | None:
        found = [run for run in site.runs() if run["name"].startswith(name.partition("-")[0])]
        return found if found[0]["state"] == "done" else None

    again, lost = site.cluster.wait(done, "another node did it")
    assert (lost["name"], lost["state"]) == (name, "abandoned")
    assert again["by_hand"] and again["node"] != lost["node"]
    site.cluster.start(lost["node"])
    site.cluster.wait_ready()


def _kill_leader_during_run(site: BackupSite) -> str:
    """Kill the leader during a backup run, and return the run's name.

    SIGSTOP comes first, so that the run cannot finish. A run that was too fast is repeated.
    """
    for _ in range(20):
        leader = site.cluster.wait_leader()
        process = site.cluster.nodes[leader].process
        other = next(node for name, node in site.cluster.nodes.items() if name != leader)
        assert process is not None
        with other.client() as client:
            name = str(client.request("POST", "/v1/backup/runs", body={}).body["name"])
            path = f"/v1/backup/runs/{name}"
            site.cluster.wait(
                lambda: client.get(path).body["state"] != "requested",  # noqa: B023
                "it begins",
            )
            process.send_signal(signal.SIGSTOP)
            state = site.cluster.wait(lambda: client.get(path).body["state"], "the next leader")  # noqa: B023
            if state == "running":
                site.cluster.kill(leader)
                return name
            process.send_signal(signal.SIGCONT)
    raise AssertionError("every run was faster than we")


def test_restore_test_detects_damaged_copy_which_is_then_repaired(site: BackupSite) -> None:
    name = json.loads(site.backup().stdout)["archive"]
    (copy,) = (path for path in site.objects() if path.name == name)
    data = copy.read_bytes()
    copies = {"bucket": copy, "far": site.far / name}
    for content, code, verdict in ((data, 0, "passed"), (data[:-1] + b"x", 11, "failed")):
        for item in copies.values():  # restore tests rotate through the destinations
            overwrite(item, content)
        done = site.backup("--run", verb="test")
        test = json.loads(done.stdout)
        assert (done.returncode, test["verdict"], test["archive"]) == (code, verdict, name)
    copy = copies.pop("far" if test["destination"] == "far" else "bucket")
    overwrite(copies.popitem()[1], data)

    def is_whole_again() -> bool:
        with suppress(FileNotFoundError):  # The server may be replacing the file.
            return copy.read_bytes() == data
        return False

    site.cluster.wait(is_whole_again, "the copy is whole again")
    history = json.loads(site.backup("--history", verb="test").stdout)
    assert [test["verdict"] for test in history] == ["failed", "passed"]
    assert history[1]["recovery_s"] > 0


def test_reload_changes_schedule_and_warns_about_differing_nodes(site: BackupSite) -> None:
    name = site.cluster.wait_leader()
    node = site.cluster.nodes[name]
    config = node.read_config()
    config["backup"]["schedule"] = "0 */6 * * *"
    node.write_config(config)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)

    def read_schedule_text() -> str:
        with node.client() as client:
            return str(client.get("/v1/backup/schedule").body["words"])

    site.cluster.wait(
        lambda: read_schedule_text().startswith("every 6 hours"), "the new schedule counts"
    )
    other = next(item for item in site.cluster.nodes if item != name)

    def has_warned() -> bool:
        output = "\n".join(site.cluster.status(other)["warnings"])
        return f"the backup block in server.yaml of {name} differs" in output

    site.cluster.wait(has_warned, "the other node warns")


def test_stalled_upload_does_not_block_shutdown_and_resumes(tmp_path: Path) -> None:
    with s3_server(tmp_path) as server, s3_faults(server) as proxy:
        # The pause precedes each sixteenth of the part.
        proxy.plan_fault("partNumber=2", Fault(pause_s=10))
        storage = {"type": "s3", "name": "slow", **make_storage_settings(proxy.server)}
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
        with ForkedCluster(tmp_path / "node", size=1, blocks={"backup": backup}) as cluster:
            cluster.start(bootstrap=True)
            cluster.wait_ready()
            with cluster.nodes["node-1"].client() as client:

                def copies() -> list[str]:
                    runs = client.get("/v1/backup/runs").body["items"]
                    return [run["copies"].get("slow", {}).get("state") for run in runs]

                cluster.wait(lambda: copies() == ["ok"], "the first backup is stored")
                for number in range(70):  # Incompressible noise forces a multipart upload.
                    noise = base64.b64encode(os.urandom(130_000)).decode()
                    client.request("PUT", f"/v1/jobs/{number}", body={"spec": {"noise": noise}})
                client.request("POST", "/v1/backup/runs", body={})
                hangs = re.compile("partNumber=2")
                cluster.wait(lambda: any(map(hangs.search, proxy.requests)), "the upload hangs")
            assert cluster.stop() == {"node-1": 0}
            cluster.start()
            cluster.wait_ready()
            with cluster.nodes["node-1"].client() as client:
                cluster.wait(lambda: copies() == ["ok", "ok"], "the upload went on")
