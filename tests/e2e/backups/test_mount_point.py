"""Nothing automatic writes into the empty mount point of a destination that has had backups."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.storage.mount_point import MOUNT_HINT
from heroctl_core.node.doctor.service import examine_backup_setup
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.backup_records.backup_records import SELF_REPAIR, Run, RunState
from tests.harness.polling import wait
from tests.harness.sites.recovering_service import RecoveringService


@pytest.fixture
def service(tmp_path: Path) -> Iterator[RecoveringService]:
    with ExitStack() as stack:
        yield RecoveringService(tmp_path, stack)


@pytest.fixture
def node(service: RecoveringService) -> ControlPlane:
    """A node that has been restarted while the disk of far was not mounted."""
    first = service.open()
    service.store_first_write(first)
    first.close()
    far = service.directory / "far"
    far.rename(service.directory / "disk")
    far.mkdir()
    return service.open(data_dir=first.config.node.data_dir)


def take_automatic_snapshot(node: ControlPlane) -> str:
    """Return the error of its copy at far."""
    now_ms = node._runtime.clock_ms()
    run = Run(now_ms, now_ms, "", "", by_hand=True, state=RunState.REQUESTED, by=SELF_REPAIR)
    node.backups._put_run(run)
    [archive] = wait(lambda: [each for each in node.backups.archives() if each.run == run.name])
    copies = lambda: {each.name: each.copies for each in node.backups.archives()}  # noqa: E731
    wait(lambda: copies()[archive.name]["far"].tried_ms and copies()[archive.name]["far"].error)
    return str(copies()[archive.name]["far"].error)


def test_only_a_manual_backup_fills_an_empty_directory(
    service: RecoveringService, node: ControlPlane
) -> None:
    far = service.directory / "far"
    service.write(node)
    node._wiring.backups.start_upload()
    wait(lambda: "continuous backup to far: its dir" in "".join(node.backups.status().failures))
    wait(lambda: any("sign of life" in each for each in node.status().to_json()["warnings"]))
    assert MOUNT_HINT in take_automatic_snapshot(node)
    assert os.listdir(far) == []

    examine_backup_setup(node.config)  # Without the cluster's records, it cannot know better.
    findings = node._doctor.examine(actor=OPERATOR)
    assert ("far", "fail", MOUNT_HINT) in [(f.subject, f.level, f.action) for f in findings]
    assert MOUNT_HINT in take_automatic_snapshot(node)
    assert not [path for path in far.rglob("*") if path.is_file()]

    assert (far / node.backups.run().archive).exists()
    service.store_first_write(node)
    assert not service.read_latest("far")[1]


def test_refusal_outlasts_the_records_of_the_stored_snapshots(node: ControlPlane) -> None:
    stored = node.backups.archives()
    take_automatic_snapshot(node)
    for archive in stored:
        node.backups._change_archive(archive.name, lambda _: None)
    assert MOUNT_HINT in take_automatic_snapshot(node)


def test_copied_snapshots_without_their_metadata_are_no_mount_point(
    service: RecoveringService, node: ControlPlane
) -> None:
    for path in (service.directory / "disk").glob("*.tar.gz"):
        path.rename(service.directory / "far" / path.name)
    findings = node._doctor.examine(actor=OPERATOR)
    assert MOUNT_HINT not in [finding.action for finding in findings]
