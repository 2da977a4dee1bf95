"""As on Kubernetes, three nodes lose their volumes, restart empty, and get their state back."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_cli.main import run
from heroctl_core.errors import Unreachable
from heroctl_core.services.backup_records.earlier_cluster import KEEP_NEW_CLUSTER, WARNING_PREFIX
from tests.harness.operators.empty_start import run_printed_restore
from tests.harness.polling import wait

pytestmark = pytest.mark.long

TIMEOUT_S = 90
HOLD = "no state yet: there are backups"


def start_empty(cluster: LocalCluster) -> None:
    cluster.kill()
    for name in cluster.nodes:
        cluster.destroy(name)
    cluster.start()


def start_without_the_backup_disk(cluster: LocalCluster, store: Path) -> None:
    """Let the nodes find an empty mount point, and mount the disk after they have a cluster."""
    cluster.kill()
    disk = store.rename(store.with_name("unmounted"))
    store.mkdir()
    start_empty(cluster)
    cluster.wait_ready()
    cluster.stop()
    shutil.rmtree(store)
    disk.rename(store)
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


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    """A running cluster that has stored a snapshot in the directory `store`."""
    (store := tmp_path / "store").mkdir()
    storage = {"type": "local", "name": "far", "path": str(store)}
    backup = {"enabled": True, "continuous": {"every_s": 1}, "storage": storage}
    with LocalCluster(tmp_path / "cluster", blocks={"backup": backup}) as cluster:
        node = next(iter(cluster.nodes.values()))
        monkeypatch.setenv("HEROCTL_CONFIG", str(node.config_file))
        cluster.start()
        cluster.wait_ready()
        wait(lambda: list(store.glob("*.tar.gz")), TIMEOUT_S)
        yield cluster


def store_setting(cluster: LocalCluster, name: str) -> None:
    wait_until_calm(cluster)
    assert run(["setting", "put", name, "7"]) == 0
    wait(lambda: run(["backup", "flush"]) == 0, TIMEOUT_S)


def test_nodes_wait_for_the_printed_restore_after_each_loss(cluster: LocalCluster) -> None:
    def read_warning(name: str) -> str | None:
        with suppress(Unreachable):
            return next((text for text in cluster.status(name)["warnings"] if HOLD in text), None)
        return None

    for setting in ("first", "second"):
        store_setting(cluster, setting)
        start_empty(cluster)
        warnings = [wait(partial(read_warning, name), TIMEOUT_S) for name in cluster.nodes]
        run_printed_restore(warnings[-1], cluster.name)
        cluster.wait_ready()
        assert run(["setting", "get", setting]) == 0
        wait(lambda: run(["backup", "run"]) == 0, TIMEOUT_S)
    wait_until_calm(cluster)


def test_printed_command_restores_backups_that_appear_after_the_first_start(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    for setting in ("first", "second"):
        store_setting(cluster, setting)
        start_without_the_backup_disk(cluster, tmp_path / "store")
        assert run([*read_restore_command(cluster), "--yes"]) == 0
        assert run(["setting", "get", setting]) == 0
    wait_until_calm(cluster)

    start_without_the_backup_disk(cluster, tmp_path / "store")
    read_restore_command(cluster)
    assert run(shlex.split(KEEP_NEW_CLUSTER.partition(": heroctl ")[2])) == 0
    wait_until_calm(cluster)
