"""examples/patroni under every fault of Patroni and of its HeroCtl cluster."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.polling import wait
from tests.harness.sites.patroni_site import (
    MODES,
    POLL_S,
    TTL_S,
    PatroniSite,
    expect_no_restart,
    kill_primary,
    lose_quorum,
    restart_patroni,
    run_site,
)

pytestmark = pytest.mark.timeout(1800)

LEADING = "the leader with the lock"  # Patroni logs this once per second.
IN_FAILSAFE_MODE = "continue to run as a leader because failsafe mode is enabled"


def switch_over(site: PatroniSite) -> None:
    primary, replica = site.wait_for_roles()
    primary.run_patronictl(
        "switchover", "--leader", primary.name, "--candidate", replica.name, "--force"
    )
    wait(replica.is_writable, every_s=POLL_S)


def fail_leading_node(site: PatroniSite, fault: signal.Signals) -> None:
    primary, _ = site.wait_for_roles()
    cluster = site.cluster
    token = site.read_leader_lock().revision
    node = cluster.nodes["node-3"]
    name = cluster.status("node-3")["node"]
    with node.client() as client:
        wait(
            lambda: client.request("POST", "/v1/cluster/transfer-leader", body={"to": name}),
            every_s=POLL_S,
        )
    with expect_no_restart(primary):
        assert node.process is not None
        node.process.send_signal(fault)
        primary.wait_for_log(LEADING, TTL_S + 2)
        node.process.send_signal(signal.SIGCONT)
        cluster.start(node.name)
        cluster.wait_ready(node.name)
    assert site.read_leader_lock().revision == token


def restore_online(site: PatroniSite) -> None:
    primary, _ = site.wait_for_roles()
    token = site.read_leader_lock().revision
    archive = site.directory / "online.tar.gz"
    with expect_no_restart(primary), site.cluster.nodes["node-3"].client() as client:
        client.snapshot.save(archive)
        client.snapshot.restore(archive, confirm_cluster=site.cluster.name)
        primary.wait_for_log(LEADING, 5)
    assert site.read_leader_lock().revision == token


def restart_everything(site: PatroniSite) -> None:
    site.wait_for_roles()
    for database in site.databases:
        database.kill()
    site.cluster.kill()
    site.cluster.start(*site.servers)
    for database in site.databases:
        database.start()


def enable_failsafe_mode(site: PatroniSite) -> None:
    site.wait_for_roles()
    site.configure("failsafe_mode=true")
    with site.cluster.nodes["node-3"].client() as client:
        wait(lambda: client.settings.get("service/demo/failsafe"), every_s=POLL_S)


def lose_quorum_in_failsafe_mode(site: PatroniSite) -> None:
    primary, _ = site.wait_for_roles()
    primary.wait_for_log(LEADING, 2)
    with expect_no_restart(primary):
        site.cluster.kill("node-2", "node-3")
        primary.wait_for_log(IN_FAILSAFE_MODE, 3)
        site.cluster.start()
        primary.wait_for_log(LEADING)


def restore_offline(site: PatroniSite) -> None:
    """Destroy and restore all nodes. In client mode, failsafe mode keeps the primary running."""
    cluster = site.cluster
    token = site.read_leader_lock().revision
    node = cluster.nodes["node-3"]
    archive = site.directory / "offline.tar.gz"
    hosts = site.databases if site.is_embedded else []
    with node.client() as client:
        client.snapshot.save(archive)
    cluster.kill()
    for database in hosts:
        database.kill()
    for name in cluster.nodes:
        cluster.destroy(name)
    restore = ["snapshot", "restore", archive, "--yes"]
    restore += ["--confirm-cluster", cluster.name, "--others-destroyed"]
    env = os.environ | {"HEROCTL_CONFIG": str(node.config_file)}
    subprocess.run([sys.executable, "-m", "heroctl_cli", *restore], env=env, check=True)
    cluster.start(*site.servers)
    for database in hosts:
        database.start()
    assert site.read_leader_lock().revision > token


@pytest.mark.parametrize("mode", MODES)
def test_patroni_survives_every_fault(tmp_path: Path, mode: str) -> None:
    with run_site(tmp_path, mode) as site:
        switch_over(site)
        restore_online(site)
        fail_leading_node(site, signal.SIGKILL)
        fail_leading_node(site, signal.SIGSTOP)
        restart_patroni(site)
        kill_primary(site)
        lose_quorum(site)
        restart_everything(site)
        enable_failsafe_mode(site)
        primary, _ = site.wait_for_roles()
        if site.is_embedded:  # Its quorum is lost only together with a Patroni.
            restore_offline(site)
        else:
            with expect_no_restart(primary):
                lose_quorum_in_failsafe_mode(site)
                restore_offline(site)
