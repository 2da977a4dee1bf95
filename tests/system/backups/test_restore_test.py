"""Restore tests in a staging cluster on another machine."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.crypto.pki import CA_CERTIFICATE
from tests.harness.machines.namespaces import PORT, Namespaces

pytestmark = pytest.mark.system

API_PORT = 7100
Blocks = Mapping[str, Mapping[str, object]]


@contextmanager
def run_isolated_node(
    network: Namespaces, folder: Path, name: str, blocks: Blocks
) -> Iterator[LocalCluster]:
    """Run a single-node cluster with TLS in the network namespace called `name`."""
    host = network.addresses[name].removesuffix(f":{PORT}")
    node = {"name": name, "raft": f"{host}:{PORT}", "api": f"{host}:{API_PORT}"}
    (folder / name).mkdir()
    (folder / name / "cluster.json").write_text(json.dumps({"name": name, "nodes": [node]}))
    with LocalCluster(folder / name, size=1, name=name, tls=True, blocks=blocks) as cluster:
        cluster.nodes[name].command_prefix = network.inside(name)
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        yield cluster


def test_restore_test_passes_on_remote_staging_cluster(tmp_path: Path) -> None:
    """As in the manual, staging has an https address and its own CA."""
    token = tmp_path / "drill.token"
    far = tmp_path / "far"
    token.write_text("let-me-test\n")
    token.chmod(0o600)
    far.mkdir()
    network = Namespaces(["production", "staging"])
    drill = {"drill": {"may_be_wiped": True, "token_file": str(token)}}
    try:
        network.make()
        with run_isolated_node(network, tmp_path, "staging", drill) as staging:
            target = {
                "addr": f"https://{staging.nodes['staging'].api}",
                "token_file": str(token),
                "ca_file": str(staging.tls_dir / CA_CERTIFICATE),
            }
            backup = {
                "enabled": True,
                "storage": {"type": "local", "name": "far", "path": str(far)},
                "test_restore": {"enabled": True, "target": "staging-cluster"},
            }
            blocks = {"backup": backup, "clusters": {"staging-cluster": target}}
            with run_isolated_node(network, tmp_path, "production", blocks) as production:
                test = _run_restore_test(production)
    finally:
        network.close()
    assert (test["verdict"], test["target"]) == ("passed", "staging-cluster"), test


def _run_restore_test(cluster: LocalCluster) -> dict[str, Any]:
    """Test the first backup in the staging cluster, and return the result."""
    (node,) = cluster.nodes.values()
    with node.client() as client:

        def is_stored() -> bool:
            runs = client.get("/v1/backup/runs").body["items"]
            return any(run["copies"].get("far", {}).get("state") == "ok" for run in runs)

        cluster.wait(is_stored, "there is a backup")
        client.request("POST", "/v1/backup/tests", body={})
        items = cluster.wait(lambda: client.get("/v1/backup/tests").body["items"], "it was tested")
    return dict(items[0])
