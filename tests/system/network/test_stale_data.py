"""Caches, watches and stale reads while a real node hangs, is cut off or is rolled back."""

from __future__ import annotations

import shutil
import time
from queue import SimpleQueue

import pytest

from heroctl_core import Client
from heroctl_core.client import cache_source, retry
from heroctl_core.client.blocking import lag
from heroctl_core.raft.health.freshness import AGE_TOLERANCE_S
from tests.harness.injectors.emulated_cluster import EmulatedCluster
from tests.harness.injectors.emulated_network import links_between
from tests.harness.polling import DEADLINE_S, wait

pytestmark = pytest.mark.system


@pytest.fixture
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setattr(retry.random, "shuffle", lambda _: None)
    with EmulatedCluster(tmp_path / "cluster", size=getattr(request, "param", 3)) as created:
        created.start(bootstrap=True)
        created.wait_for_all_voters()
        write(created, created.wait_leader(), "old")
        yield created


def connect(cluster, *names):
    return Client([f"unix:{cluster.nodes[name].socket}" for name in names])


def write(cluster, name, value):
    with connect(cluster, name) as cp:
        return cp.within(DEADLINE_S).settings.put("db", value)


def test_readers_leave_a_leader_whose_disk_hangs(cluster, monkeypatch):
    for module in (cache_source, lag):
        monkeypatch.setattr(module, "MAX_LAG_S", 4.0)
    leader, *others = cluster.wait_roles()
    with connect(cluster, leader, *others) as cp, connect(cluster, leader) as pinned:
        watch = cp.watch("settings/")
        with cp.settings.follow() as cache:
            cluster.disks.set(leader, 3600)
            write(cluster, others[0], "new")
            written_s = time.monotonic()

            def has_moved():
                least_age_s = time.monotonic() - written_s - AGE_TOLERANCE_S
                response = pinned.request("GET", "/v1/settings/db", query={"consistency": "stale"})
                assert response.age_s >= least_age_s
                assert cache.age_s >= least_age_s or cache["db"].value == "new"
                return cache["db"].value == "new"

            wait(has_moved)
        assert next(iter(watch)).value.value == "new"


def test_new_readers_avoid_a_node_that_was_just_cut_off(cluster, monkeypatch):
    monkeypatch.setattr("heroctl_core.client.blocking.calls._NODE_SEARCH_S", DEADLINE_S)
    leader, follower, _ = cluster.wait_roles()
    cluster.network.cut(links_between([follower], cluster.nodes))
    written = write(cluster, leader, "new")
    with connect(cluster, follower, leader) as cp, cp.settings.follow() as cache:
        assert cache["db"].value == "new"
        cursor = cp.within(DEADLINE_S).watch("settings/").cursor
        assert int(cursor.partition(".")[2]) >= written.revision


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_cache_reloads_after_a_sole_voter_is_rolled_back(cluster, tmp_path):
    [(name, node)] = cluster.nodes.items()
    cluster.stop()
    shutil.copytree(node.data_dir, tmp_path / "image")
    cluster.start()
    values = SimpleQueue()
    permits = SimpleQueue()

    def hold_stream(_, setting):
        values.put(setting.value)
        permits.get(timeout=DEADLINE_S)

    with (
        connect(cluster, name) as cp,
        cp.within(DEADLINE_S).settings.follow(on_change=hold_stream) as cache,
    ):
        lost = write(cluster, name, "lost")
        assert values.get(timeout=DEADLINE_S) == "lost"
        cluster.kill()
        shutil.rmtree(node.data_dir)
        (tmp_path / "image").rename(node.data_dir)
        cluster.start()
        # The node reuses the cursor's revision before the cache reconnects.
        wait(
            lambda: (
                cp.within(DEADLINE_S).jobs.put("web", {"n": time.time()}).revision
                > lost.revision + 20
            )
        )
        permits.put(None)
        permits.put(None)
        assert values.get(timeout=DEADLINE_S) == "old"
        assert cache["db"].value == "old"
