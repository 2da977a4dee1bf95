"""Restore tests in a staging cluster that production reaches only through its API."""

from __future__ import annotations

import io
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalNode
from heroctl_core import Client
from heroctl_core.client.local_socket import get_login_name
from heroctl_core.crypto.pki import CA_CERTIFICATE
from heroctl_core.errors import CommandRejected, RecoveryError
from heroctl_core.responses.restores import KEY_HEADER
from heroctl_core.snapshot.archive import outline
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.polling import wait

SERVED = ("jobs", "secrets", "acl", "keyring")

DRILL_TOKEN = "heroctl_0_" + "a" * 43


@pytest.fixture
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalNode, LocalNode]]:
    """Yield a production node and a staging node whose CA production trusts."""
    directory = tmp_path_factory.mktemp("drill")
    far = directory / "far"
    token = directory / "drill.token"
    far.mkdir()
    token.write_text(f"token drill: revision 7\ntoken: {DRILL_TOKEN}\n")  # From token put.
    token.chmod(0o600)
    drill = {"drill": {"may_be_wiped": True, "token_file": str(token)}}
    with ForkedCluster(directory / "s", size=1, name="staging", blocks=drill, tls=True) as staging:
        staging.start(bootstrap=True)
        staging.wait_ready()
        target = staging.nodes["node-1"]
        blocks: dict[str, dict[str, object]] = {
            "backup": {
                "enabled": True,
                "schedule": "0 0 29 2 *",  # No daily run starts in the middle of a test.
                "storage": {"type": "local", "name": "far", "path": str(far)},
                "test_restore": {"enabled": True, "target": "staging-cluster"},
            },
            "clusters": {
                "staging-cluster": {"addr": f"https://{target.api}", "token_file": str(token)}
            },
        }
        with ForkedCluster(
            directory / "p", size=1, name="prod", blocks=blocks, tls=True
        ) as production:
            with (production.tls_dir / CA_CERTIFICATE).open("ab") as trusted:
                trusted.write((staging.tls_dir / CA_CERTIFICATE).read_bytes())
            production.start(bootstrap=True)
            production.wait_ready()
            with production.nodes["node-1"].client() as client:
                client.request("PUT", "/v1/jobs/web", body={"spec": {"image": "shop/web:2"}})
                client.request("PUT", "/v1/secrets/db", body={"value": "hunter2"})
            production.make_token()
            production.wait(lambda: _is_backed_up(production.nodes["node-1"]), "a backup of all")
            yield production.nodes["node-1"], target


def _is_backed_up(node: LocalNode) -> bool:
    """Check whether a backup started after the last write has reached its destination."""
    with node.client() as client:
        requested = [run for run in client.get("/v1/backup/runs").body["items"] if run["by_hand"]]
        if not requested:
            client.request(
                "POST", "/v1/backup/runs", body={}
            )  # This raises Busy while the first backup is running.
        return any(run["copies"].get("far", {}).get("state") == "ok" for run in requested)


def heroctl(node: LocalNode, *words: str) -> dict[str, Any]:
    """Run a command that must succeed, and return its JSON output."""
    env = os.environ | {"HEROCTL_ADDR": f"unix:{node.socket}"}
    done = run_command(*words, "-o", "json", env=env)
    assert done.returncode == 0, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def connect_over_tls(node: LocalNode, token: str) -> Client:
    """Return a client that the node treats as remote."""
    ca_file = node.directory.parent / "tls" / CA_CERTIFICATE
    return Client(f"https://{node.api}", token=token, ca_file=ca_file, fail_fast=True)


def reload(node: LocalNode, config: dict[str, Any]) -> None:
    """Write a node's configuration and wait until it is reloaded."""
    read = "was reloaded"
    before = node.log_file.read_text().count(read)
    node.write_config(config)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    wait(lambda: node.log_file.read_text().count(read) > before)


def test_staging_cluster_tests_backup_and_wipes_it(
    clusters: tuple[LocalNode, LocalNode],
) -> None:
    """Staging has a different backup key and keeps its own cluster id."""
    production, staging = clusters
    with staging.client() as client:
        client.request("PUT", "/v1/jobs/old", body={"spec": {}})
        before = client.get("/v1/status").body
    found = heroctl(production, "backup", "test", "--run")
    assert (found["verdict"], found["target"]) == ("passed", "staging-cluster")
    evidence = found["evidence"]
    assert evidence["title"] == "restore test of prod"
    assert evidence["by"] == get_login_name()
    (report,) = (production.data_dir / "reports" / "restore-tests").glob("*.json")
    assert json.loads(report.read_text()) == evidence
    assert report.with_suffix(".html").exists()
    output = {check["name"]: check["told"] for check in found["checks"]}
    assert output["jobs"] == output["secrets"] == "1 row"
    assert list(found["seconds"]) == ["download", "restore", "write"]
    for copy in (staging.data_dir / "backups").glob("before-restore-*"):
        assert outline(copy).manifest.records("jobs") == 0, (
            "a copy may keep what a killed test left"
        )
    with staging.client() as client:
        after = client.get("/v1/status").body
    assert after["cluster_id"] == before["cluster_id"]
    assert {kind: after["rows"][kind] for kind in SERVED} == dict.fromkeys(SERVED, 0) | {
        "keyring": 1
    }
    assert not any("PAUSED" in warning for warning in after["warnings"])


def test_reload_switches_staging_cluster(clusters: tuple[LocalNode, LocalNode]) -> None:
    production, _ = clusters
    config = production.read_config()
    config["clusters"]["second"] = {**config["clusters"]["staging-cluster"]}
    config["backup"]["test_restore"]["target"] = "second"
    reload(production, config)
    found = heroctl(production, "backup", "test", "--run")
    assert (found["verdict"], found["target"]) == ("passed", "second")


def test_undefined_target_gives_cannot_test_verdict(clusters: tuple[LocalNode, LocalNode]) -> None:
    production, _ = clusters
    reload(production, production.read_config() | {"clusters": {}})
    with production.client() as client:
        name = client.request("POST", "/v1/backup/tests", body={}).body["name"]

        def list_finished_tests() -> list[dict[str, Any]]:
            items = client.get("/v1/backup/tests").body["items"]
            return [item for item in items if item["name"] == name]

        (found,) = wait(list_finished_tests)
    assert found["verdict"] == "cannot_test"
    assert "which is not defined in clusters; add it to server.yaml: " in found["error"]


def test_wipe_needs_opt_in_and_matching_token(
    clusters: tuple[LocalNode, LocalNode], tmp_path: Path
) -> None:
    production, staging = clusters
    for node, token in ((production, DRILL_TOKEN), (staging, "another")):
        with (
            connect_over_tls(node, token) as client,
            pytest.raises(CommandRejected, match=r"does not allow|does not match"),
        ):
            client.upload("/v1/drill", {}, io.BytesIO(b"x"), 1)
    with production.client() as client:
        assert client.get("/v1/status").body["rows"]["jobs"] == 1


def test_cluster_is_never_wiped_to_test_its_own_backup(
    clusters: tuple[LocalNode, LocalNode], tmp_path: Path
) -> None:
    """This happens if production and staging share a server.yaml with a wrong address."""
    _, staging = clusters
    with staging.client() as client:
        client.request("PUT", "/v1/jobs/kept", body={"spec": {}})
    heroctl(staging, "snapshot", "save", str(tmp_path / "own"))
    archive = (tmp_path / "own").read_bytes()
    key = staging.directory.parent / "backup.key"
    with (
        connect_over_tls(staging, DRILL_TOKEN) as client,
        pytest.raises(RecoveryError, match="would wipe the cluster that the archive"),
    ):
        headers = {KEY_HEADER: key.read_text().strip()}
        client.upload("/v1/drill", {}, io.BytesIO(archive), len(archive), headers=headers)
    with staging.client() as client:
        assert client.get("/v1/jobs/kept").body["name"] == "kept"
