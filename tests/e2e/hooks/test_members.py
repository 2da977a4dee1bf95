"""`SnapshotHooks` on three members: restores, rival saves and forced bootstraps."""

from __future__ import annotations

import io
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, SnapshotHooks, UsageError, restore
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import PartialCopy
from heroctl_core.node.hooks import data_thread
from heroctl_core.testing import LocalCluster
from tests.harness.forked import run_command
from tests.harness.hook_node import allow_slow_loads
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.shop import Shop, fail, list_alerts


class Members:
    """Three members in this process, each with its own shop."""

    def __init__(self):
        self.peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
        self.shops = [Shop(f"{number}.db") for number in range(3)]
        self.nodes = {}

    def describe(self, number):
        address = self.peers[number]
        return {"data_dir": f"n{number}", "key_file": "key", "listen": address, "peers": self.peers}

    def open(self, number, wait_s=DEADLINE_S, **options):
        hooks = self.shops[number].hooks
        node = ControlPlane.open(
            **self.describe(number), extensions=[hooks], wait_s=wait_s, **options
        )
        self.nodes[number] = node
        return node

    def form(self, **options):
        for number in range(3):
            self.open(number, wait_s=0, **options)
        wait(lambda: all(node.status().is_ready for node in self.nodes.values()))
        for number, shop in enumerate(self.shops):
            shop.add(f"own-{number}")

    def lose_quorum(self):
        """Stop members 1 and 2, and return member 0, whose data has never been saved."""
        self.nodes[1].close()
        wait(lambda: self.nodes[0].settings.put("probe", 1))
        self.nodes[2].close()
        wait(lambda: not self.nodes[0].status().has_quorum)
        return self.nodes[0]

    def list_orders(self):
        return [shop.orders for shop in self.shops]


@pytest.fixture
def members():
    members = Members()
    yield members
    for node in members.nodes.values():
        node.close()


def test_simultaneous_saves_succeed_and_only_a_restore_changes_the_members(members):
    members.form()
    together = threading.Barrier(3)
    for shop in members.shops:
        shop.add("large", 1_000_000)
        shop.before["serialize"] = lambda: together.wait(DEADLINE_S)
    with ThreadPoolExecutor() as pool:
        saves = [*pool.map(lambda node: node.snapshot.save(io.BytesIO()), members.nodes.values())]
    assert [saved.warning for saved in saves] == [None] * 3
    for shop in members.shops:
        shop.before.clear()
    members.nodes[1].snapshot.save("one.tar.gz")
    assert members.list_orders() == ["own-0 large", "own-1 large", "own-2 large"]
    members.nodes[2].close()
    wait(lambda: members.nodes[0].settings.put("probe", 1))
    members.nodes[0].snapshot.restore("one.tar.gz", confirm_cluster="heroctl")
    members.open(2)
    assert members.shops[2].orders == "own-1 large"
    wait(lambda: members.list_orders() == ["own-1 large"] * 3)


@pytest.mark.parametrize("is_running", [True, False])
def test_survivor_keeps_its_data_and_a_returning_member_loads_it(members, is_running):
    members.form()
    survivor = members.lose_quorum()
    assert survivor.snapshot.save("emergency.tar.gz").warning is None
    members.shops[0].add("later")
    options = {"confirm_cluster": "heroctl", "force_bootstrap": True}
    if is_running:
        report = survivor.snapshot.restore("emergency.tar.gz", **options)
    else:
        survivor.close()
        report = restore("emergency.tar.gz", **members.describe(0), **options)
        survivor = members.open(0)
        assert survivor.snapshot.save(io.BytesIO()).warning is None
    assert "this member keeps its own data" in str(report.plan.warnings)
    members.open(1)
    assert members.list_orders()[:2] == ["own-0 later"] * 2
    assert "deserialize" not in members.shops[0].calls
    wait(lambda: members.nodes[1].settings.put("probe", 2))
    survivor.snapshot.restore("emergency.tar.gz", confirm_cluster="heroctl")
    assert members.shops[0].orders == "own-0"


def test_forced_bootstrap_from_an_older_snapshot_loads_it(members):
    members.form()
    members.nodes[1].snapshot.save("older.tar.gz")
    survivor = members.lose_quorum()
    report = survivor.snapshot.restore(
        "older.tar.gz", confirm_cluster="heroctl", force_bootstrap=True
    )
    assert "every member replaces its own data" in str(report.plan.warnings)
    assert members.shops[0].orders == "own-1"
    survivor.snapshot.restore(report.safety_copy, confirm_cluster="heroctl")
    assert members.shops[0].orders == "own-0"


def test_emergency_snapshot_does_not_become_a_backup(members):
    """It has rows that the cluster never had, so change segments would not replay onto it."""
    members.form(backup="backups")
    wait(members.nodes[0].backups.archives)  # Otherwise the first scheduled run would come later.
    members.nodes[0].backups.run()
    survivor = members.lose_quorum()
    before = set(Path("n0/backups").glob("*.tar.gz*"))
    environment = os.environ | {"HEROCTL_DATA_DIR": "n0"}
    done = run_command("snapshot", "save", "emergency.tar.gz", "--upload", env=environment)
    assert "there is no quorum" in done.stdout + done.stderr and Path("emergency.tar.gz").exists()
    assert set(Path("n0/backups").glob("*.tar.gz*")) == before
    assert "backup_failed" not in [alert.name for alert in list_alerts(survivor)]


def test_member_with_peers_must_declare_that_its_data_is_equal(members):
    hooks = SnapshotHooks.sqlite("shop", "0.db")
    with pytest.raises(UsageError, match="keeps one copy of extension shop") as raised:
        ControlPlane.open(**members.describe(0), extensions=[hooks], wait_s=0)
    assert "same_on_every_member=True" in raised.value.hint
    members.form()
    members.nodes[0].close()
    without_peers = members.describe(0) | {"peers": None}  # Its log still names them.
    with pytest.raises(UsageError, match="keeps one copy"):
        ControlPlane.open(**without_peers, extensions=[hooks], wait_s=0)


def test_follower_learns_that_the_leaders_hook_has_failed(members):
    members.form(backup="backups")
    for shop in members.shops:
        shop.before["serialize"] = fail
    follower = next(node for node in members.nodes.values() if node.status().raft.role != "leader")
    with pytest.raises(PartialCopy, match="extension shop, because serialize failed"):
        follower.backups.run()


def test_open_waits_for_the_quorum_that_its_load_needs(members, caplog, monkeypatch):
    allow_slow_loads(monkeypatch)
    members.form()
    members.lose_quorum().close()
    Path("n0/hooks/data-shop").write_bytes(b"")
    members.shops[0] = Shop("new.db")
    members.open(1, wait_s=0.01).close()  # A member that has its data does not wait.

    def open_and_read():
        members.open(0, wait_s=1)
        return members.shops[0].orders

    with ThreadPoolExecutor() as pool:
        opening = pool.submit(open_and_read)
        wait(lambda: "waiting for a quorum" in caplog.text or opening.done())
        members.open(1)
        assert opening.result().startswith("own-")


def test_nodes_of_a_test_cluster_share_one_file(tmp_path):
    shop = Shop("shop.db")
    shop.add("a")
    hooks = SnapshotHooks.sqlite("shop", "shop.db", same_on_every_member=True)
    with LocalCluster(tmp_path / "cluster", extensions=[hooks]) as cluster:
        for node in cluster.nodes:
            node.snapshot.save("a.tar.gz", overwrite=True)
        shop.add("b")
        cluster.nodes[0].snapshot.restore("a.tar.gz", confirm_cluster=node.config.cluster.name)
        wait(lambda: all(node.status().is_ready for node in cluster.nodes))
        assert shop.orders == "a"


@pytest.mark.parametrize("has_interval_ended", [False, True])
def test_follower_that_has_never_saved_does_not_save_a_recreated_file(
    members, monkeypatch, has_interval_ended
):
    if has_interval_ended:
        monkeypatch.setattr(data_thread, "SAVE_EVERY_MIN_S", 0.2)
    for number, shop in enumerate(members.shops):
        shop.hooks = SnapshotHooks.sqlite("shop", f"{number}.db", same_on_every_member=True)
    members.form()
    roles = {node.status().raft.role: number for number, node in members.nodes.items()}
    members.nodes[roles["leader"]].snapshot.save(io.BytesIO())
    number = roles["follower"]
    if has_interval_ended:
        wait(Path(f"n{number}/hooks/file-shop").exists)
    Path(f"{number}.db").unlink()
    assert members.shops[number].orders == ""
    with pytest.raises(PartialCopy, match="not the file" if has_interval_ended else "has no rows"):
        members.nodes[number].snapshot.save(io.BytesIO())
