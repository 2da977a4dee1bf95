"""Restore tests in a staging cluster, as docs/how-to/backups.md describes them: two clusters that
only know each other's API."""

from __future__ import annotations

import io
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.cluster.local_cluster import LocalNode
from heroctl_core import Client
from heroctl_core.client.local_socket import get_login_name
from heroctl_core.crypto.pki import CA_CERTIFICATE
from heroctl_core.errors import CommandRejected, RecoveryError
from heroctl_core.recovery.target import KEY_HEADER
from heroctl_core.snapshot.archive import outline
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.polling import wait

SERVED = ("jobs", "secrets", "acl", "keyring")


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalNode, LocalNode]]:
    """One node of production, one of staging, whose authority is among those of production."""
    folder = tmp_path_factory.mktemp("drill")
    far, token = folder / "far", folder / "drill.token"
    far.mkdir()
    token.write_text("let-me-test\n")
    token.chmod(0o600)
    drill = {"drill": {"may_be_wiped": True, "token_file": str(token)}}
    with ForkedCluster(folder / "s", size=1, name="staging", blocks=drill, tls=True) as staging:
        staging.start(bootstrap=True)
        staging.wait_ready()
        target = staging.nodes["node-1"]
        blocks: dict[str, dict[str, object]] = {
            "backup": {
                "enabled": True,
                "storage": {"type": "local", "name": "far", "path": str(far)},
                "test_restore": {"enabled": True, "target": "staging-cluster"},
            },
            "clusters": {
                "staging-cluster": {"addr": f"https://{target.api}", "token_file": str(token)}
            },
        }
        with ForkedCluster(
            folder / "p", size=1, name="prod", blocks=blocks, tls=True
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
    """Whether a backup that was begun after the last write is at its destination."""
    with node.client() as client:
        asked = [run for run in client.get("/v1/backup/runs").body["items"] if run["by_hand"]]
        if not asked:
            client.request(
                "POST", "/v1/backup/runs", body={}
            )  # Busy while the first one is under way
        return any(run["copies"].get("far", {}).get("state") == "ok" for run in asked)


def heroctl(node: LocalNode, *words: str) -> dict[str, Any]:
    """What a command says, when it succeeds."""
    env = os.environ | {"HEROCTL_ADDR": f"unix:{node.socket}"}
    done = run_command(*words, "-o", "json", env=env)
    assert done.returncode == 0, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def over_tls(node: LocalNode, token: str) -> Client:
    """A client from another machine, as far as the node can tell."""
    ca_file = node.directory.parent / "tls" / CA_CERTIFICATE
    return Client(f"https://{node.api}", token=token, ca_file=ca_file, fail_fast=True)


def reload(node: LocalNode, config: dict[str, Any]) -> None:
    """Lets a node take another configuration."""
    read = "was reloaded"
    before = node.log_file.read_text().count(read)
    node.write_config(config)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    wait(lambda: node.log_file.read_text().count(read) > before)


def test_a_staging_cluster_tests_the_backup_and_forgets_it(
    clusters: tuple[LocalNode, LocalNode],
) -> None:
    """It has another backup key and keeps its own id; afterwards nothing of production is there."""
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
    told = {check["name"]: check["told"] for check in found["checks"]}
    assert told["jobs"] == told["secrets"] == "1 row"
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


def test_a_reload_takes_another_staging_cluster(clusters: tuple[LocalNode, LocalNode]) -> None:
    """Nobody restarts production for its restore tests."""
    production, _ = clusters
    config = production.read_config()
    config["clusters"]["second"] = {**config["clusters"]["staging-cluster"]}
    config["backup"]["test_restore"]["target"] = "second"
    reload(production, config)
    found = heroctl(production, "backup", "test", "--run")
    assert (found["verdict"], found["target"]) == ("passed", "second")


def test_a_target_without_an_address_is_no_silence(clusters: tuple[LocalNode, LocalNode]) -> None:
    """As with `test_restore` alone, without `clusters`: the test has a verdict, which is an
    alert."""
    production, _ = clusters
    reload(production, production.read_config() | {"clusters": {}})
    with production.client() as client:
        name = client.request("POST", "/v1/backup/tests", body={}).body["name"]

        def ended() -> list[dict[str, Any]]:
            items = client.get("/v1/backup/tests").body["items"]
            return [item for item in items if item["name"] == name]

        (found,) = wait(ended)
    assert found["verdict"] == "cannot_test"
    assert "which is not defined in clusters; add it: " in found["error"]


def test_a_cluster_that_does_not_say_so_is_never_wiped(
    clusters: tuple[LocalNode, LocalNode], tmp_path: Path
) -> None:
    """Nor one that does, by somebody without its token; a token of its ACL is none either."""
    production, staging = clusters
    for node, token in ((production, "let-me-test"), (staging, "another")):
        with (
            over_tls(node, token) as client,
            pytest.raises(CommandRejected, match=r"does not allow|does not match"),
        ):
            client.upload("/v1/drill", {}, io.BytesIO(b"x"), 1)
    with production.client() as client:
        assert client.get("/v1/status").body["rows"]["jobs"] == 1


def test_a_cluster_is_never_wiped_for_the_test_of_its_own_backup(
    clusters: tuple[LocalNode, LocalNode], tmp_path: Path
) -> None:
    """One server.yaml for production and staging, with a wrong address in it."""
    _, staging = clusters
    with staging.client() as client:
        client.request("PUT", "/v1/jobs/kept", body={"spec": {}})
    heroctl(staging, "snapshot", "save", str(tmp_path / "own"))
    archive, key = (tmp_path / "own").read_bytes(), staging.directory.parent / "backup.key"
    with (
        over_tls(staging, "let-me-test") as client,
        pytest.raises(RecoveryError, match="would wipe the cluster that the archive"),
    ):
        headers = {KEY_HEADER: key.read_text().strip()}
        client.upload("/v1/drill", {}, io.BytesIO(archive), len(archive), headers=headers)
    with staging.client() as client:
        assert client.get("/v1/jobs/kept").body["name"] == "kept"
