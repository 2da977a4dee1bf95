"""A request may wait long for a slow destination, but not for a node that stops or is gone."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from heroctl_core import Client
from heroctl_core.backup.storage.parallel import call_in_parallel
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.base.thread_pool import DaemonThreadPool
from heroctl_core.client.blocking import client as blocking_client
from heroctl_core.errors import Unreachable
from heroctl_core.server.http import api_server
from tests.harness.in_memory.memory_node import serve
from tests.harness.polling import DEADLINE_S


def test_server_closes_during_a_listing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api_server, "_SHUTDOWN_TIMEOUT_S", 0.05)
    started = threading.Event()
    released = threading.Event()
    finished = threading.Event()

    def list_slowly() -> None:
        started.set()
        released.wait(DEADLINE_S)
        finished.set()

    def flush(*_: object, **_options: object) -> None:
        call_in_parallel({"distant": list_slowly})

    with DaemonThreadPool(1) as pool, serve(tmp_path) as served:
        monkeypatch.setattr(type(served.node.continuous_backup), "_flush", flush)
        pool.submit(served.client().continuous_backup.flush)
        assert started.wait(DEADLINE_S)
    assert not finished.is_set()
    released.set()


def test_flush_gives_up_an_unreachable_cluster_like_any_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(blocking_client, "REQUEST_TIMEOUT_S", 0.2)
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    with Client(address) as client, pytest.raises(Unreachable):
        DaemonThreadPool(1).submit(client.continuous_backup.flush).result(DEADLINE_S)
