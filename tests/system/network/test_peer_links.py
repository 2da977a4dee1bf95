"""A cluster recovers from dead connections and tolerates slow links, over real TCP."""

from __future__ import annotations

import base64
import random
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import pytest

from heroctl_core.errors import OutcomeUnknown
from tests.harness.injectors.emulated_cluster import RAFT_PORT, EmulatedCluster
from tests.harness.injectors.emulated_network import links_between
from tests.harness.other_systems import build_environment
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.programs.tcp_proxy import TcpProxy
from tests.harness.releases import install_release

pytestmark = pytest.mark.system

SIDECAR_PORT = 22002


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EmulatedCluster]:
    with EmulatedCluster(tmp_path) as cluster:
        yield cluster


def start(cluster: EmulatedCluster) -> list[str]:
    """Start all nodes and return their names, with the leader first."""
    cluster.start()
    cluster.wait_ready()
    wait_until_all_write(cluster)
    return cluster.wait_roles()


def write(cluster: EmulatedCluster, name: str, size_bytes: int = 8) -> bool:
    value = base64.b64encode(random.Random(0).randbytes(size_bytes * 3 // 4)).decode()
    with cluster.nodes[name].client(timeout_s=DEADLINE_S) as client:
        client.settings.put(name, f"{time.monotonic()} {value}")
    return True


def wait_until_all_write(cluster: EmulatedCluster) -> None:
    for name in cluster.nodes:
        wait(partial(write, cluster, name), every_s=0.1)


def get_term(cluster: EmulatedCluster) -> int:
    return max(cluster.status(name)["term"] for name in cluster.nodes)


def assert_no_dials_while_idle(cluster: EmulatedCluster) -> None:
    """Wait for 15 s without a dial, which is three times the timeout of a silent connection."""
    first_seen_s: dict[int, float] = {}

    def is_quiet() -> bool:
        dials = cluster.network.count_dials(cluster.peer_links)
        now = time.monotonic()
        return now - first_seen_s.setdefault(dials, now) > 15

    wait(is_quiet, every_s=0.5)


def test_writes_resume_after_a_firewall_restart(cluster: EmulatedCluster) -> None:
    start(cluster)
    cluster.network.forget_connections(cluster.peer_links)
    wait_until_all_write(cluster)


@pytest.mark.long
def test_writes_resume_without_linux_socket_options(cluster: EmulatedCluster) -> None:
    for node in cluster.nodes.values():
        node.env |= build_environment("macos", cluster.directory / "macos")
    start(cluster)
    cluster.network.forget_connections(cluster.peer_links)
    wait_until_all_write(cluster)


@pytest.mark.long
@pytest.mark.parametrize("is_mute", [True, False], ids=["mute", "deaf"])
def test_follower_reconnects_without_an_election(cluster: EmulatedCluster, is_mute: bool) -> None:
    leader, follower, _ = start(cluster)
    term = get_term(cluster)
    cluster.network.forget_connections([(follower, leader) if is_mute else (leader, follower)])
    wait_until_all_write(cluster)
    assert_no_dials_while_idle(cluster)
    assert get_term(cluster) == term


@pytest.mark.long
def test_writes_resume_after_a_long_partition(cluster: EmulatedCluster) -> None:
    start(cluster)
    count_dials = partial(cluster.network.count_dials, cluster.peer_links)
    expected = count_dials() + 4 * len(cluster.peer_links)
    cluster.network.cut(cluster.peer_links)
    wait(lambda: count_dials() >= expected, every_s=0.5)
    cluster.network.heal()
    wait_until_all_write(cluster)


@pytest.mark.parametrize("is_one_way", [True, pytest.param(False, marks=pytest.mark.long)])
def test_writes_resume_when_connections_die_between_proxies(
    tmp_path: Path, is_one_way: bool
) -> None:
    """As in a service mesh, each node's kernel sees only healthy connections to a local proxy."""
    ports = {f"node-{number}": SIDECAR_PORT + number for number in (1, 2, 3)}

    def use_sidecars(names: Mapping[str, str]) -> dict[str, str]:
        return {name: f"127.0.0.1:{ports[name]}" for name in names}

    with ExitStack() as stack:
        cluster = stack.enter_context(EmulatedCluster(tmp_path, map_peer_addresses=use_sidecars))
        ips = cluster.network.ips
        outbound = {port: (ips[name], SIDECAR_PORT) for name, port in ports.items()}
        for name in cluster.nodes:
            with cluster.network.enter(name):
                for port, target in (outbound | {SIDECAR_PORT: (ips[name], RAFT_PORT)}).items():
                    stack.enter_context(closing(TcpProxy(port, target)))
        leader, follower, _ = start(cluster)
        links = {(follower, leader)} if is_one_way else cluster.peer_links
        dials = cluster.network.count_dials(links)
        cluster.network.forget_connections(links, port=SIDECAR_PORT)
        wait(lambda: cluster.network.count_dials(links) > dials, every_s=0.1)
        wait_until_all_write(cluster)


def test_write_that_outlasts_the_election_timeout_causes_no_election(tmp_path: Path) -> None:
    """The timeout is long, so that a busy machine causes no election either."""
    with EmulatedCluster(tmp_path, election_timeout_ms=3000) as cluster:
        # At this rate the router buffers three packets. If it overflows, TCP can stall for seconds,
        # and then an election is correct.
        cluster.network.limit_congestion_windows(2)
        leader, *followers = start(cluster)
        cluster.kill(followers[0])
        term = cluster.status(leader)["term"]
        cluster.network.shape(cluster.peer_links, uplink_mbit=0.4)
        with suppress(OutcomeUnknown):  # A second write would queue behind the first.
            write(cluster, leader, 180_000)
        with cluster.nodes[leader].client() as client:
            wait(lambda: len(client.settings.get(leader).value) > 180_000)
        assert cluster.status(leader)["term"] == term


@pytest.mark.long
@pytest.mark.parametrize(
    "conditions", [{"rtt_s": 0.03, "uplink_mbit": 2}, {"rtt_s": 0.15, "loss": 0.01}], ids=str
)
def test_large_writes_through_every_node_succeed_without_an_election(
    cluster: EmulatedCluster, conditions: dict[str, float]
) -> None:
    names = start(cluster)
    term = get_term(cluster)
    cluster.network.shape(cluster.peer_links, **conditions)
    for name in names * 3:
        write(cluster, name, 180_000)
    assert get_term(cluster) == term


@pytest.mark.long
def test_followers_that_forward_large_writes_keep_their_leader(cluster: EmulatedCluster) -> None:
    leader, *followers = start(cluster)
    term = get_term(cluster)
    cluster.network.shape([(name, leader) for name in followers], uplink_mbit=1)
    with ThreadPoolExecutor() as pool:
        assert all(pool.map(lambda name: write(cluster, name, 180_000), followers))
    assert get_term(cluster) == term


@pytest.mark.long
@pytest.mark.parametrize("old_count", [1, 2])
def test_mixed_cluster_accepts_notices_and_replaced_connections(
    cluster: EmulatedCluster, old_count: int
) -> None:
    release = install_release(cluster.directory / "release")
    names = list(cluster.nodes)
    old = names[:old_count]
    new = names[old_count:]
    for name in old:
        cluster.nodes[name].env["PYTHONPATH"] = str(release)
    start(cluster)
    assert_no_dials_while_idle(cluster)
    cluster.network.shape(links_between(old, new), uplink_mbit=6)
    for name in names:
        wait(partial(write, cluster, name, 180_000))
    cluster.network.forget_connections([(source, target) for source in new for target in old])
    wait_until_all_write(cluster)
    assert_no_dials_while_idle(cluster)
