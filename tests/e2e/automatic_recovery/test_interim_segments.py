"""Interim segments leave nothing behind, and no reader misses them once they are deleted."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.continuous import interim_cleaner, segment_writer
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import StorageUnavailable
from heroctl_core.node.auto_recovery import sign_destination
from heroctl_core.recovery.source.repository import BackupRepository
from tests.harness.polling import wait
from tests.harness.sites.directory_outages import intercept_directories
from tests.harness.sites.recovering_service import RecoveringService, open_service


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RecoveringService]:
    monkeypatch.setattr(sign_destination, "RIVAL_WAIT_S", 0.0)
    monkeypatch.setattr(interim_cleaner, "_DELAY_S", 0.0)
    with open_service(tmp_path, monkeypatch) as opened:
        yield opened


@pytest.fixture
def node(service: RecoveringService) -> ControlPlane:
    opened = service.open(backup=service.describe_backup("near"))
    service.store_first_write(opened)
    wait(lambda: len(list_segments(service)) == 1)
    return opened


def list_segments(service: RecoveringService) -> set[str]:
    return {path.name for path in (service.directory / "near").glob("changes/*.piece")}


@contextmanager
def replace_during_download(service: RecoveringService, node: ControlPlane) -> Iterator[None]:
    """Add three interim segments, of which two are replaced just as a reader requests one."""
    earlier = list_segments(service)
    for _ in range(3):
        service.write(node)
    *replaced, last = sorted(list_segments(service) - earlier)
    interim = set(replaced)
    assert len(interim) == 2

    def keep_last(_: DirectoryStorage, name: str) -> None:
        if name == last:
            raise StorageUnavailable("near: no response")

    def replace(_: DirectoryStorage, name: str) -> None:
        if name in interim & list_segments(service):
            node._continuous_backup.flush()
            wait(lambda: not interim & list_segments(service))

    with intercept_directories(replace, "get"), intercept_directories(keep_last, "delete"):
        yield
    assert not interim & list_segments(service), "the reader has requested no interim segment"


def test_ordinary_segments_replace_the_interim_ones(
    service: RecoveringService, node: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(segment_writer, "INTERIM_SEGMENTS_MAX", 9)
    for _ in range(25):
        service.write(node)
    wait(lambda: len(list_segments(service)) == 1 + 2 + 5)
    node.close()
    assert len(list_segments(service)) == 1 + 3
    assert not service.read_latest("near")[1]


def test_lag_counts_interim_segments(service: RecoveringService, node: ControlPlane) -> None:
    revision = node.settings.get(service.write(node)).revision
    continuous = node._wiring.backups.services.continuous
    wait(lambda: continuous.lags[0].sent_revision >= revision)


def test_recovery_reads_the_segment_that_replaces_listed_ones(
    service: RecoveringService, node: ControlPlane
) -> None:
    with replace_during_download(service, node):
        assert not service.read_latest("near")[1]


def test_verification_accepts_the_segment_that_replaces_listed_ones(
    service: RecoveringService, node: ControlPlane, tmp_path: Path
) -> None:
    keys = [load_key_file(service.key)]
    repository = BackupRepository.open(node.config, keys=keys, spool_dir=tmp_path)
    with replace_during_download(service, node):
        report = repository.verify()
    assert report.ok, report
