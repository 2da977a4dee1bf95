"""A node closes and reloads correctly despite signals and a lack of threads."""

from __future__ import annotations

import threading
from unittest.mock import Mock

import pytest

from heroctl_core import ControlPlane
from heroctl_core.errors import NodeFault
from heroctl_core.node import runner
from tests.harness.injectors.refused_threads import refuse_threads
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_service import open_service
from tests.harness.sites.shared_config_nodes import SharedConfigNode

pytestmark = pytest.mark.process


@pytest.fixture
def service(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "_RECOVER_UPLOAD_ENDS_S", DEADLINE_S)
    with open_service(tmp_path, monkeypatch) as opened:
        yield opened


def test_close_from_a_signal_handler_lets_the_interrupted_close_finish(tmp_path, monkeypatch):
    node = ControlPlane.open(data_dir=tmp_path)
    close_locks = node._close_locks
    written = []

    def handle_signal(**options):
        monkeypatch.setattr(node, "_close_locks", close_locks)
        node.close()
        written.append(node.settings.put("result of a task", 1))
        return close_locks(**options)

    monkeypatch.setattr(node, "_close_locks", handle_signal)
    node.close()
    assert written


def test_without_recover_a_signal_ends_the_wait_for_running_work(tmp_path, monkeypatch):
    started = threading.Event()
    may_end = threading.Event()
    ended = threading.Event()

    def lead(_):
        started.set()
        may_end.wait(DEADLINE_S)
        ended.set()

    with ControlPlane.open(data_dir=tmp_path) as node, monkeypatch.context() as patch:
        node.elect("leader", lead)
        assert started.wait(DEADLINE_S)
        patch.setattr(node, "_close_locks", Mock(side_effect=SystemExit))
        try:
            with pytest.raises(SystemExit):
                node.close()
            assert not ended.is_set()
        finally:
            may_end.set()


def test_repeated_close_accepts_no_write_after_the_last_upload(service, monkeypatch):
    node = service.open()
    with monkeypatch.context() as patch:
        patch.setattr(node._runtime, "close", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            node.close()
    close_locks = node._close_locks
    refusals = []

    def write_while_closing(**options):
        monkeypatch.setattr(node, "_close_locks", close_locks)
        with pytest.raises(NodeFault, match="stopping") as refusal:
            service.write(node)
        refusals.append(refusal.value)
        return close_locks(**options)

    monkeypatch.setattr(node, "_close_locks", write_while_closing)
    node.close()
    assert refusals


@pytest.mark.parametrize("closer", [None, threading.Thread(daemon=True)], ids=["none", "daemon"])
def test_signal_before_close_has_begun_still_stores_the_writes(service, monkeypatch, closer):
    """Python does not wait for a daemon thread that is closing the node."""
    node = service.open()
    service.store_first_write(node)
    service.write(node)
    with monkeypatch.context() as patch:
        patch.setattr(node._node_runner, "_closing_thread", closer)
        patch.setattr(node._node_runner, "_close_lock", Mock(acquire=Mock(side_effect=SystemExit)))
        with pytest.raises(SystemExit):
            node.close()
    assert not service.list_lost()


def test_shared_configuration_is_applied_once_a_thread_can_start(tmp_path):
    with SharedConfigNode(tmp_path / "site").open() as node:
        wait(lambda: node.status().is_ready)
        with refuse_threads("heroctl-reload") as refused:
            node.shared_config.share({"backup": {"retention_days": 40}})
            wait(lambda: refused)
            assert node.config.backup.retention_days != 40
        wait(lambda: node.config.backup.retention_days == 40)
