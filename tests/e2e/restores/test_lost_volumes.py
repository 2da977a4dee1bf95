"""As on Kubernetes, three nodes lose their volumes, restart empty, and get their state back."""

from __future__ import annotations

import shlex
from functools import partial
from pathlib import Path

import pytest

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_cli.main import run
from heroctl_core.catalogue.records.earlier_cluster import KEEP_NEW_CLUSTER, WARNING_PREFIX
from tests.harness.polling import wait

pytestmark = pytest.mark.long

TIMEOUT_S = 90


def start_empty(cluster: LocalCluster) -> None:
    cluster.kill()
    for name in cluster.nodes:
        cluster.destroy(name)
    cluster.start()
    cluster.wait_ready()


def read_restore_command(cluster: LocalCluster) -> list[str]:
    """Return the arguments of the command that every member's warning and alert agree on."""

    def read_from(name: str) -> str | None:
        status = cluster.status(name)
        if KEEP_NEW_CLUSTER not in status["warnings"] or "--online" not in str(status["alerts"]):
            return None
        (warning,) = (text for text in status["warnings"] if text.startswith(WARNING_PREFIX))
        command = warning.partition(": heroctl ")[2]
        assert command in str(status["alerts"]) and "--accept-older" not in str(status["alerts"])
        return command

    (command,) = {wait(partial(read_from, name), TIMEOUT_S) for name in cluster.nodes}
    return shlex.split(command)


def wait_until_calm(cluster: LocalCluster) -> None:
    def is_calm(name: str) -> bool:
        status = cluster.status(name)
        alerts = [alert for alert in status["alerts"] if alert["name"] != "key_not_copied"]
        return not alerts and WARNING_PREFIX not in str(status["warnings"])

    wait(lambda: all(map(is_calm, cluster.nodes)), TIMEOUT_S)


def test_printed_command_restores_the_latest_changes_after_each_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (store := tmp_path / "store").mkdir()
    storage = {"type": "local", "name": "far", "path": str(store)}
    backup = {"enabled": True, "continuous": {"every_s": 1}, "storage": storage}
    with LocalCluster(tmp_path / "cluster", blocks={"backup": backup}) as cluster:
        node = next(iter(cluster.nodes.values()))
        monkeypatch.setenv("HEROCTL_CONFIG", str(node.config_file))
        start_empty(cluster)
        wait(lambda: list(store.glob("*.tar.gz")), TIMEOUT_S)
        for setting in ("first", "second"):
            wait_until_calm(cluster)
            assert run(["setting", "put", setting, "7"]) == 0
            wait(lambda: run(["backup", "flush"]) == 0, TIMEOUT_S)
            start_empty(cluster)
            command = read_restore_command(cluster)
            if setting == "first":
                cluster.stop()
                cluster.start()
                cluster.wait_ready()
                assert read_restore_command(cluster) == command
            assert run([*command, "--yes"]) == 0
            assert run(["setting", "get", setting]) == 0
        wait_until_calm(cluster)

        start_empty(cluster)
        read_restore_command(cluster)
        assert run(shlex.split(KEEP_NEW_CLUSTER.partition(": heroctl ")[2])) == 0
        wait_until_calm(cluster)
