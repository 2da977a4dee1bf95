"""A thread that cannot start leaves nothing stuck, in a node or in its clients."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from heroctl_core import AsyncClient, Client, ControlPlane, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import AlertChannel, Secret
from heroctl_core.errors import Overloaded
from tests.harness.injectors.refused_threads import refuse_threads
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.shared_config_nodes import SharedNodes


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with ControlPlane.open(data_dir=tmp_path_factory.mktemp("threads")) as opened:
        yield opened


@pytest.fixture
def client(node):
    with Client(node.address) as opened:
        yield opened


def test_lock_that_nothing_would_renew_is_not_acquired(client):
    with refuse_threads("heroctl-locks"), pytest.raises(Overloaded):
        client.lock("first")
    client.lock("first", wait_s=0).release()


def test_refused_member_is_not_listed(node):
    with refuse_threads("heroctl-group"), pytest.raises(Overloaded):
        node.groups.join("web")
    assert not node.groups.members("web")


def test_waiter_is_served_without_its_long_poll(node, client):
    with refuse_threads("heroctl-client") as refused, ThreadPoolExecutor() as pool:
        with node.lock("awaited"):
            waiter = pool.submit(client.lock, "awaited", wait_s=DEADLINE_S)
            wait(lambda: refused)
        waiter.result().release()
    assert client._get_lock_session()._thread.is_alive()


def test_async_lock_is_released(node):
    async def acquire_and_release():
        async with AsyncClient(node.address) as client:
            lock = await client.lock("async")
            with refuse_threads("heroctl-client"):
                await lock.release()

    asyncio.run(acquire_and_release())
    node.lock("async", wait_s=0).release()


def test_refused_task_can_be_registered_again(client):
    with refuse_threads("heroctl-elect"), pytest.raises(Overloaded):
        client.task("invoices", "0 3 1 1 *")(lambda: None)
    with refuse_threads("heroctl-task-watch") as refused:
        client.task("invoices", "0 3 1 1 *")(lambda: None)
        wait(lambda: len(refused) > 1)


def test_watches_work_after_the_first_was_refused(tmp_path):
    with ControlPlane.open(data_dir=tmp_path) as node:
        with refuse_threads("heroctl-watch"), pytest.raises(Overloaded):
            node.watch("settings/")
        with node.watch("settings/") as changes:
            node.settings.put("a", 1)
            assert next(iter(changes)).name == "a"


def test_half_started_controller_ends_its_threads_and_tries_again(node):
    name = "heroctl-controller-dns"
    keys = []
    with refuse_threads(name, after=1) as refused:
        controller = node.control(
            "dns", lambda k, _: keys.append(k), keys=lambda: ["a"], elect=True
        )
        wait(lambda: refused)
    with controller:
        wait(lambda: keys)
    wait(lambda: all(thread.name != name for thread in threading.enumerate()))


def test_reload_waits_for_the_threads_of_its_alerts(node):
    url = Secret(f"http://127.0.0.1:{find_free_ports(1)[0]}")
    channel = AlertChannel("webhook", "hook", url=url)
    with ThreadPoolExecutor() as pool, refuse_threads("heroctl-periodic") as refused:
        reload = pool.submit(node.reload, replace(node.local_config, alerts=(channel,)))
        wait(lambda: refused)
    reload.result()
    assert all(runner._thread.is_alive() for runner in node.alerts._threads)


def test_reload_waits_for_the_threads_of_its_backups(tmp_path):
    generate_key_file(key := tmp_path / "key")
    (far := tmp_path / "far").mkdir()
    backup = {"continuous": {}, "storage": [str(far)]}
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=key, backup=backup) as node:
        config = node.local_config
        changed = replace(config, backup=replace(config.backup, retention_days=40))
        with ThreadPoolExecutor() as pool, refuse_threads("heroctl-changes", after=1) as refused:
            reload = pool.submit(node.reload, changed)
            wait(lambda: refused)
        reload.result()
        node.backups.run()
        node.settings.put("a", 1)
        node.backups.flush()
    assert list(far.rglob("*.piece"))


@pytest.mark.long
def test_shared_configuration_is_applied_later(tmp_path):
    three = SharedNodes(tmp_path)
    try:
        three.start()
        three.wait_ready()
        nodes = list(three.nodes.values())
        with refuse_threads("heroctl-reload") as refused:
            nodes[0].shared_config.share({"backup": {"retention_days": 40}})
            wait(lambda: len(refused) >= len(nodes))
        wait(lambda: all(node.config.backup.retention_days == 40 for node in nodes))
    finally:
        three.close()
