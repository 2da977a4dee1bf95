"""Backups of three real nodes, at an S3 server and in a folder, by schedule and by hand."""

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

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.backup.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.retention import DAY_MS
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.snapshot.archive import outline
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.s3_faults import Fault, s3_faults
from tests.harness.s3_server import S3Server, s3_server

# Of the schedule: half a day away, so that no run begins by itself while tests count them.
HOUR = (datetime.now(UTC).hour + 12) % 24
PAGE = Path(__file__).parents[2] / "docs/how-to/backups.md"


def guides_block() -> dict[str, Any]:
    """The guide's configuration, as the docs show it."""
    text = re.search(r"```yaml\n(backup:\n  enabled: true.*?)```", PAGE.read_text(), re.DOTALL)
    assert text is not None
    block: dict[str, Any] = yaml.safe_load(text[1])["backup"]
    return block


@dataclass(slots=True)
class Site:
    """A cluster, its bucket, and a folder that can be away."""

    cluster: LocalCluster
    server: S3Server
    far: Path

    def client(self) -> Client:
        """Of a node that runs."""
        node = next(node for node in self.cluster.nodes.values() if node.is_running)
        return node.client()

    def runs(self) -> list[dict[str, Any]]:
        with self.client() as client:
            return list(client.get("/v1/backup/runs").body["items"])

    def backup(self, *arguments: str, verb: str = "run") -> subprocess.CompletedProcess[str]:
        """`heroctl backup run`, or another verb."""
        return self.heroctl("backup", verb, "-o", "json", *arguments)

    def heroctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        """The command line against a node that runs."""
        node = next(node for node in self.cluster.nodes.values() if node.is_running)
        return run_command(*words, env=os.environ | {"HEROCTL_ADDR": f"unix:{node.socket}"})

    def objects(self) -> list[Path]:
        """The archives in the bucket."""
        return sorted((self.server.directory / "cluster-prod").glob("*.tar.gz"))


def at(server: S3Server) -> dict[str, str]:
    """The keys of a storage by which it is found."""
    return {
        "bucket": server.bucket,
        "access_key_id": server.access_key_id,
        "secret_access_key": server.secret_access_key,
        "endpoint_url": server.endpoint_url,
        "ca_file": str(server.ca_file),
    }


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("backups")
    far = folder / "far"
    far.mkdir()
    with s3_server(folder) as server:
        block = guides_block()
        folder_away = {"type": "local", "name": "far", "path": str(far)}
        block["storage"] = [block["storage"] | at(server), folder_away]
        block["keep_at_least"] = 1
        block["schedule"] = f"0 {HOUR} * * *"
        with ForkedCluster(folder / "nodes", blocks={"backup": block}) as cluster:
            cluster.start()
            cluster.wait_ready()
            found = Site(cluster, server, far)
            _missed_run(found)  # while it is under way there is no room for one by hand
            yield found


def test_a_missed_time_is_made_up_for_once(site: Site) -> None:
    """A new cluster has no backup of the schedule's last time, so it makes one: everybody sees at
    once whether it works."""

    run = _missed_run(site)
    assert run["scheduled_at"].endswith(f"T{HOUR:02}:00:00Z") and not run["by_hand"]
    assert run["copies"].keys() == {f"local@{run['node']}", "s3-1", "far"}
    assert run["copies"]["s3-1"]["opened_at"] is not None
    assert [path.name for path in site.objects()] == [run["archive"]]
    assert len(site.runs()) == 1


def _missed_run(site: Site) -> dict[str, Any]:
    """The run that a new cluster begins by itself, when all copies are stored."""

    def done() -> dict[str, Any] | None:
        found = (run for run in site.runs() if not run["by_hand"] and _is_whole(run))
        return next(found, None)

    return site.cluster.wait(done, "a backup is everywhere")


def _is_whole(run: dict[str, Any]) -> bool:
    states = {copy["state"] for copy in run["copies"].values()}
    return run["state"] == "done" and states == {"ok"}


def test_a_backup_by_hand_waits_for_its_copies(site: Site) -> None:
    """And says where they are."""
    done = site.backup()
    assert done.returncode == 0, done.stderr
    run = json.loads(done.stdout)
    assert _is_whole(run) and run["by_hand"]
    assert outline(site.far / run["archive"]).manifest.header.node == run["node"]
    name = run["archive"]  # any node fetches it: who asks has neither the file nor the key
    planned = site.heroctl("snapshot", "restore", name, "--online", "--dry-run", "-o", "json")
    assert planned.returncode == 0, planned.stderr
    plan = json.loads(planned.stdout)
    assert (plan["archive"], plan["refusals"]) == (name, [])


def test_old_backups_go_with_the_next_good_one(site: Site) -> None:
    """At every destination and on the node; status says what 3-2-1 lacks, and that retention did
    its work."""
    first, store = json.loads(site.backup().stdout)["archive"], DirectoryStorage("far", site.far)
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


def test_a_pending_copy_is_stored_by_the_node_that_has_it(site: Site) -> None:
    """Code 10 while a destination is down; then its node dies, another one leads,
    and the copy is stored all the same when both are back."""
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

    def stored() -> bool:
        with site.client() as client:
            found = client.get(f"/v1/backup/runs/{run['name']}").body
        return _is_whole(found)

    site.cluster.wait(stored, "the copy is stored")
    assert (site.far / run["archive"]).exists()


def test_a_leader_that_dies_in_a_run_is_replaced(site: Site) -> None:
    """The next leader gives its run up and makes the backup itself."""
    jobs = [{"action": "put", "kind": "job", "spec": {"text": "x" * 400}} for _ in range(500)]
    with site.client() as client:
        for part in range(20):
            named = [{**job, "name": f"{part}-{i}"} for i, job in enumerate(jobs)]
            client.request("POST", "/v1/transaction", body={"operations": named})
    name = _killed_in_a_run(site)

    def done() -> list[dict[str, Any]] | None:
        found = [run for run in site.runs() if run["name"].startswith(name.partition("-")[0])]
        return found if found[0]["state"] == "done" else None

    again, lost = site.cluster.wait(done, "another node did it")
    assert (lost["name"], lost["state"]) == (name, "abandoned")
    assert again["by_hand"] and again["node"] != lost["node"]
    site.cluster.start(lost["node"])
    site.cluster.wait_ready()


def _killed_in_a_run(site: Site) -> str:
    """The name of a run whose leader died while it was under way. One that is stopped cannot end
    it, so it is certain; a run that was too fast for us is followed by another one."""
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


def test_a_backup_is_worth_what_its_restore_shows(site: Site) -> None:
    """The newest remote copy is restored on a node of its own; a damaged one fails, with code 11,
    and is stored again by the node that has the file."""
    name = json.loads(site.backup().stdout)["archive"]
    (copy,) = (path for path in site.objects() if path.name == name)
    data, copies = copy.read_bytes(), {"bucket": copy, "far": site.far / name}
    for content, code, verdict in ((data, 0, "passed"), (data[:-1] + b"x", 11, "failed")):
        for each in copies.values():  # restore tests rotate through the destinations
            each.write_bytes(content)
        done = site.backup("--run", verb="test")
        test = json.loads(done.stdout)
        assert (done.returncode, test["verdict"], test["archive"]) == (code, verdict, name)
    copy = copies.pop("far" if test["destination"] == "far" else "bucket")
    copies.popitem()[1].write_bytes(data)

    def is_whole_again() -> bool:
        with suppress(FileNotFoundError):  # while the server puts the new one in its place
            return copy.read_bytes() == data
        return False

    site.cluster.wait(is_whole_again, "the copy is whole again")
    history = json.loads(site.backup("--history", verb="test").stdout)
    assert [test["verdict"] for test in history] == ["failed", "passed"]
    assert history[1]["recovery_s"] > 0


def test_a_reload_changes_the_schedule_and_says_who_differs(site: Site) -> None:
    """The leader's block counts, so a difference is a warning in the status of each node."""
    name = site.cluster.wait_leader()
    node = site.cluster.nodes[name]
    config = node.read_config()
    config["backup"]["schedule"] = "0 */6 * * *"
    node.write_config(config)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)

    def words() -> str:
        with node.client() as client:
            return str(client.get("/v1/backup/schedule").body["words"])

    site.cluster.wait(lambda: words().startswith("every 6 hours"), "the new schedule counts")
    other = next(each for each in site.cluster.nodes if each != name)

    def warned() -> bool:
        told = "\n".join(site.cluster.status(other)["warnings"])
        return f"the backup block in server.yaml of {name} differs" in told

    site.cluster.wait(warned, "the other node warns")


def test_an_upload_that_hangs_does_not_hold_the_node(tmp_path: Path) -> None:
    """There is no limit for a whole upload, so it may well be under way when the node is
    stopped. It goes on after the restart."""
    with s3_server(tmp_path) as server, s3_faults(server) as proxy:
        proxy.plan_fault("partNumber=2", Fault(pause_s=10))  # before each 16th of it
        storage = {"type": "s3", "name": "slow", **at(proxy.server)}
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
        with ForkedCluster(tmp_path / "node", size=1, blocks={"backup": backup}) as cluster:
            cluster.start(bootstrap=True)
            cluster.wait_ready()
            with cluster.nodes["node-1"].client() as client:

                def copies() -> list[str]:
                    runs = client.get("/v1/backup/runs").body["items"]
                    return [run["copies"].get("slow", {}).get("state") for run in runs]

                cluster.wait(lambda: copies() == ["ok"], "the first backup is stored")
                for number in range(70):  # more than one part: noise cannot be compressed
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
