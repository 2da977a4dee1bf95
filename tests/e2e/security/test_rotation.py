"""Data key rotation, with a leader failure and with the removal of an old key file."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Backup, Config, Node, Raft
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.errors import NotApplied, OutcomeUnknown, Unreachable
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.recovery.planning.content import read_content
from heroctl_core.snapshot.archive import open_archive
from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster
from tests.harness.polling import wait

SECRETS = 3000
BATCH = 250  # Secrets per transaction.
VALUE = "value of {} " + "x" * 500


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with ForkedCluster(tmp_path / "cluster") as three:
        three.start()
        three.wait_ready()
        yield three


def fill(node: LocalNode) -> None:
    with node.client() as client:
        for first in range(0, SECRETS, BATCH):
            names = [f"s-{number}" for number in range(first, first + BATCH)]
            puts = [
                {"action": "put", "kind": "secret", "name": name, "value": VALUE.format(name)}
                for name in names
            ]
            client.request("POST", "/v1/transaction", body={"operations": puts})


def read_sample(node: LocalNode) -> dict[str, Any]:
    """Return the values of a sample of the secrets, read from one node."""
    with node.client() as client:
        names = [f"s-{number}" for number in range(0, SECRETS, 50)] + ["busy"]
        return {name: client.get(f"/v1/secrets/{name}").body["value"] for name in names}


def test_rotation_resumes_after_leader_kill(cluster: LocalCluster) -> None:
    """Concurrent writes succeed, and an earlier snapshot stays readable."""
    leader = cluster.wait_leader()
    others = [node for name, node in cluster.nodes.items() if name != leader]
    fill(others[0])
    archive = cluster.directory / "before.tar.gz"
    command_line = {"HEROCTL_CONFIG": str(others[0].config_file)}
    assert heroctl("snapshot", "save", archive, **command_line).returncode == 0
    ended = threading.Event()
    written: list[str] = []

    def write() -> None:
        with others[1].client() as client:
            while not ended.is_set():
                try:
                    client.request("PUT", "/v1/secrets/busy", body={"value": str(len(written))})
                except (NotApplied, OutcomeUnknown, Unreachable):
                    continue
                written.append(str(len(written)))

    with ThreadPoolExecutor(2) as pool:
        try:
            writing = pool.submit(write)
            left: int | bool = True
            # On a busy machine, the rotation may finish before the first check.
            while left is True:
                rotating = pool.submit(heroctl, "secret", "reencrypt", **command_line)
                left = cluster.wait(
                    partial(_count_remaining_or_done, others[1], rotating), "it has begun"
                )
            cluster.kill(leader)
            assert 0 < left < SECRETS
            done = rotating.result()
        finally:
            ended.set()
        writing.result()
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{SECRETS + 1} secrets re-encrypted with a new data key\n"
    cluster.start(leader)
    cluster.wait_ready()
    for node in cluster.nodes.values():
        found = read_sample(node)
        assert found.pop("busy") == written[-1]
        assert all(value == VALUE.format(name) for name, value in found.items())
    keys = [load_key_file(cluster.key_file)]
    with open_archive(archive, keys) as open_plane:
        assert read_content(open_plane, keys).view.count("secrets") == SECRETS, "each was opened"


def test_old_key_file_can_be_removed_after_rotation(tmp_path: Path) -> None:
    """The log still has a row that only the old key opens, which startup must tolerate."""
    old = tmp_path / "old.key"
    new = tmp_path / "new.key"
    generate_key_file(old)
    generate_key_file(new)

    def open_plane(*keys: Path) -> ControlPlane:
        node = Node(name="n1", data_dir=tmp_path / "node")
        raft = Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}")
        config = Config(node=node, raft=raft, backup=Backup(encryption_key_file=keys))
        plane = ControlPlane.open(config, bootstrap=True)
        wait(lambda: plane.fault or plane.status().is_ready)
        return plane

    with open_plane(old) as plane:
        plane.secrets.put("db-password", b"geheim")
        for number in range(300):
            plane.jobs.put(f"job-{number}", {"image": "web:1"})
    with open_plane(new, old) as plane:
        plane.rotation.begin()
    with open_plane(new) as plane:
        assert plane.secrets.get("db-password").value == b"geheim"


def _count_remaining_or_done(
    node: LocalNode, rotating: Future[CompletedProcess[str]]
) -> int | bool | None:
    """Return the number of secrets still to rotate, or True if the command has finished."""
    return _count_remaining(node) or (rotating.done() and rotating.result().returncode == 0)


def _count_remaining(node: LocalNode) -> int | None:
    """Return how many secrets use the old key, once the rotation is partly done."""
    with node.client() as client:
        progress = client.get("/v1/keyring").body
    return None if progress["done"] or progress["left"] >= SECRETS else progress["left"]
