"""With `recover=True`, a clean stop stores every acknowledged write."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Client, ControlPlane, generate_key_file
from heroctl_core.backup.continuous.sender import SegmentSender
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import HeroctlError, StorageUnavailable
from heroctl_core.node import runner
from heroctl_core.node.opening import resolve_config
from heroctl_core.node.restores import automatic_recovery, confirmation
from heroctl_core.recovery.automatic import rules
from heroctl_core.recovery.source.downloads import Reporter
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.snapshot.archive import open_archive
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait

# The run lasts until its first row is uploaded, which only the start of the exit causes.
WORKER = """
import threading, heroctl_core
from tests.harness.polling import wait

cp = heroctl_core.connect(**{arguments!r})
cp.backups.flush()
started = threading.Event()

@cp.task("report", every=1, grace_s=60)
def report():
    revision = cp.settings.put("row/first", 1).revision
    started.set()
    wait(lambda: min(cp.continuous_backup.position().stored.values()) >= revision, 30)
    cp.settings.put("row/last", 1)

started.wait()
"""


class Service:
    """A key, the destinations near and far, and the names of all acknowledged writes."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.key = directory / "cluster.key"
        self.acknowledged = set[str]()
        self._stack = stack
        self._numbers = count()
        self._writers: list[threading.Thread] = []
        generate_key_file(self.key)
        (directory / "near").mkdir()
        (directory / "far").mkdir()

    def describe_backup(self, *names: str) -> dict[str, Any]:
        storage = [
            {"name": name, "type": "local", "path": str(self.directory / name)}
            for name in names or ("near", "far")
        ]
        return {"storage": storage, "continuous": {"every_s": 3600}}

    def build_arguments(self) -> dict[str, Any]:
        """Return the arguments of a node with an empty disk."""
        data_dir = str(self.directory / f"disk{next(self._numbers)}")
        backup = self.describe_backup()
        return {"data_dir": data_dir, "key_file": str(self.key), "backup": backup, "recover": True}

    def open(self, **arguments: Any) -> ControlPlane:
        return self._stack.enter_context(ControlPlane.open(**self.build_arguments() | arguments))

    def open_cluster(self) -> list[ControlPlane]:
        """Return three members whose state is stored, with the leader last."""
        peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
        nodes = [self.open(listen=address, peers=peers, wait_s=0) for address in peers]
        assert all(wait(node._wiring.backups.request_first_snapshot) for node in nodes)
        self.store_first_write(nodes[0])
        return sorted(nodes, key=lambda node: node.status().raft.role == "leader")

    def store_first_write(self, node: ControlPlane) -> None:
        wait(lambda: self.write(node))
        wait(lambda: not node.continuous_backup.flush().behind)

    def write(self, node: ControlPlane | Client) -> str:
        name = f"row/{next(self._numbers)}"
        node.settings.put(name, 1)
        self.acknowledged.add(name)
        return name

    def keep_writing(self, node: ControlPlane | Client) -> None:
        """Write in another thread until a write fails."""

        def write_until_refused() -> None:
            with suppress(HeroctlError):
                while True:
                    self.write(node)

        self.write(node)
        self._writers.append(threading.Thread(target=write_until_refused, daemon=True))
        self._writers[-1].start()

    def read_latest(self, *destinations: str) -> tuple[int, set[str]]:
        """Return the revision of the latest backup, and the acknowledged writes that it lacks."""
        for writer in self._writers:
            writer.join()
        backup = self.describe_backup(*destinations)
        config, _ = resolve_config(None, self.directory / "unused", self.key, backup=backup)
        keys = [load_key_file(self.key)]
        repository = BackupRepository.open(config, keys=keys, spool_dir=self.directory)
        with (
            repository.recover(RecoveryRequest(), Reporter()) as state,
            open_archive(state.path, keys) as archive,
        ):
            sections = [section.name for section in archive.manifest.sections]
            names = {name for section in sections for name, _ in archive.records(section)}
            return state.revision, self.acknowledged - names

    def list_lost(self) -> set[str]:
        return self.read_latest("near")[1] | self.read_latest("far")[1]


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    monkeypatch.setattr(rules, "SILENCE_S", 0.2)
    monkeypatch.setattr(automatic_recovery, "_READ_INTERVAL_S", 0.05)
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.05)
    with ExitStack() as stack:
        yield Service(tmp_path, stack)


def test_sole_node_under_writes_knows_where_its_backups_end(service: Service) -> None:
    for has_writers in (True, False, True):
        node = service.open()
        assert node._wiring.sign_writer is not None
        node._wiring.sign_writer.store_if_due()
        with Client(f"unix:{node.config.socket_path()}") as client:
            if has_writers:
                service.keep_writing(node)
                service.keep_writing(client.within(1))
            node.close()
            assert not service.list_lost()
        assert node._wiring.backups.find_final_revision() == service.read_latest()[0]


def test_members_that_stop_at_the_same_time_store_every_write(service: Service) -> None:
    nodes = service.open_cluster()
    for node in nodes:
        service.keep_writing(node)
    closers = [threading.Thread(target=node.close) for node in nodes]
    for closer in closers:
        closer.start()
    for closer in closers:
        closer.join()
    assert not service.list_lost()


def test_leader_uploads_when_it_loses_its_quorum(service: Service) -> None:
    *followers, leader = service.open_cluster()
    service.keep_writing(leader)
    followers[0].close()
    assert not leader.continuous_backup.flush().behind  # The overlap is not a collision.
    service.write(leader)
    followers[1]._runtime.close()
    wait(lambda: not service.list_lost())


def test_follower_that_cannot_upload_asks_the_leader(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    follower, *_ = service.open_cluster()
    with monkeypatch.context() as patch:
        patch.setattr(SegmentSender, "_may_upload_as_member", lambda *_: False)
        service.write(follower)
        follower.close()
    assert not service.list_lost()


def test_close_retries_the_first_snapshot_and_the_changes(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    far = service.directory / "far"
    node = service.open(wait_s=0)
    wait(lambda: service.write(node))
    hidden = far.rename(service.directory / "unmounted")
    closer = threading.Thread(target=node.close)
    monkeypatch.setattr(runner, "_RECOVER_UPLOAD_ENDS_S", 50.0)  # The backoff is 60 s.
    closer.start()
    wait(lambda: not closer.is_alive() or any(node._wiring.parts.backup_health.failures.values()))
    hidden.rename(far)
    closer.join()
    assert not service.list_lost()


def test_hanging_destination_is_logged_and_does_not_delay_the_other(
    service: Service, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node = service.open()
    service.store_first_write(node)
    put_bytes = DirectoryStorage.put_bytes
    closed = threading.Event()

    def hang_if_far(storage: DirectoryStorage, name: str, data: bytes) -> None:
        if storage.name == "far":
            closed.wait()
            raise StorageUnavailable("far: no response")
        put_bytes(storage, name, data)

    monkeypatch.setattr(DirectoryStorage, "put_bytes", hang_if_far)
    monkeypatch.setattr(runner, "_RECOVER_UPLOAD_ENDS_S", 4.0)
    service.write(node)
    node.close()
    closed.set()
    assert "its last writes are not confirmed at far;" in caplog.text
    assert node._wiring.backups.find_final_revision() is None
    assert not service.read_latest("near")[1]


def test_changes_are_uploaded_while_close_waits_for_a_task(service: Service) -> None:
    node = service.open()
    service.store_first_write(node)
    started = threading.Event()
    stored = threading.Event()

    @node.task("report", every=1, grace_s=2 * DEADLINE_S)
    def report() -> None:
        started.set()
        for _ in range(2):
            service.write(node)
            wait(lambda: not service.list_lost())
        stored.set()

    assert started.wait(DEADLINE_S)
    node.close()
    assert stored.is_set()


def test_worker_of_connect_flushes_before_and_after_its_task(service: Service) -> None:
    arguments = service.build_arguments()
    try:
        command = [sys.executable, "-c", WORKER.format(arguments=arguments)]
        subprocess.run(command, check=True, cwd=ROOT)
    finally:  # The end of a container kills the node.
        node_log = Path(arguments["data_dir"], "workers", "node.log").read_text()
        os.kill(int(re.findall(r"pid (\d+)", node_log)[-1]), signal.SIGKILL)
    service.acknowledged |= {"row/first", "row/last"}
    assert not service.list_lost()
