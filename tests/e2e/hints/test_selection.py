"""Follow the advice when a recovery cannot tell which stored state is the right one."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import decode_segment, encode_segment
from tests.harness.fast_timers import advance_clock
from tests.harness.operators.operated_site import (
    DAY_S,
    HOUR_S,
    OperatedSite,
    SiteMachine,
    move_away,
)
from tests.harness.polling import wait

pytestmark = pytest.mark.long


@pytest.fixture
def site(tmp_path: Path) -> Iterator[OperatedSite]:
    with closing(OperatedSite(tmp_path)) as created:
        yield created


@pytest.fixture
def node(site: OperatedSite) -> SiteMachine:
    return site.create_cluster()


@pytest.fixture
def new(site: OperatedSite) -> SiteMachine:
    return site.add_machine()


def test_backups_that_moved_away(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    former = site.store
    moved = site.directory / "moved"
    moved.mkdir()
    # Without change segments, only a marker tells the former destination about the move.
    node.share_backups(continuous=None)
    node.restart()
    site.store = moved
    node.share_backups(continuous=None)
    wait(lambda: [*former.glob("*.moved")])
    node.share_backups()
    node.must("backup", "run")
    node.write("second")
    node.kill()
    with new.operate() as operator:
        operator.resolve_refusal("moved away", "recover", former)


def clone_with_backups(node: SiteMachine) -> Callable[[], Path]:
    """Return a function that rolls back a machine and its backups, and keeps the later backups."""
    store = node.site.store
    node.stop()
    images = {
        path: shutil.copytree(path, path.with_suffix(".image")) for path in (node.data_dir, store)
    }
    node.start()

    def switch_to_clone() -> Path:
        node.kill()
        for path, image in images.items():
            path.rename(path.with_suffix(".original"))
            image.rename(path)
        node.start()
        return store.with_suffix(".original")

    return switch_to_clone


def test_two_histories_of_snapshots(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    switch_to_clone = clone_with_backups(node)
    for number in range(60):
        node.write(f"original-{number}", flush=False)
    node.must("backup", "run")
    original = switch_to_clone()
    node.skip_time(HOUR_S)
    node.must("backup", "run")
    node.kill()
    shutil.copytree(original, site.store, dirs_exist_ok=True)
    with new.operate() as operator:
        operator.resolve_refusal("has two histories", *new.recover_command)


def test_two_histories_of_segments(site: OperatedSite, node: SiteMachine, new: SiteMachine) -> None:
    switch_to_clone = clone_with_backups(node)
    node.write("second")
    original = switch_to_clone()
    unwanted = {f"clone-{number}" for number in range(10)}
    for name in unwanted:
        node.write(name, flush=False)
    node.must("backup", "flush")
    node.kill()
    site.writes -= unwanted  # Only one history can continue.
    shutil.copytree(original, site.store, dirs_exist_ok=True)

    def move_segments() -> None:
        for path in site.list_segments():
            if not (original / path.relative_to(site.store)).exists():
                path.rename(site.directory / path.name)

    with new.operate({"move the other's segments": move_segments}) as operator:
        operator.resolve_refusal("two histories continue", *new.recover_command)


def change_key(site: OperatedSite, node: SiteMachine) -> None:
    site.kit = site.directory / "new.kit"
    node.must("key", "change", site.kit)
    node.must("key", "install", site.kit)
    node.restart()
    wait(lambda: node.run("key", "finish", site.kit).returncode == 0, every_s=0.2)
    wait(lambda: len({key for path in site.list_snapshots() for key in outline(path).key_ids}) > 1)


@pytest.mark.parametrize("choice", ["skip", "trust"])
def test_snapshot_with_a_retired_key(
    site: OperatedSite, node: SiteMachine, new: SiteMachine, choice: str
) -> None:
    switch_to_clone = clone_with_backups(node)
    old_key = node.key_file.read_bytes()
    change_key(site, node)
    node.write("first")
    node.kill()
    node.key_file.write_bytes(old_key)
    original = switch_to_clone()
    for number in range(60):
        node.write(f"old-key-{number}", flush=False)
    node.must("backup", "run")
    node.kill()
    shutil.copytree(original, site.store, dirs_exist_ok=True)
    with new.operate(situation=f"{choice} it", accepted_loss="--allow-older") as operator:
        if choice == "skip":
            site.writes = {"first"}  # The others count as forged.
        operator.resolve_refusal("has a retired key", *new.recover_command)


def test_unreadable_cluster_with_the_same_name(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    target = delete_after_target(node)
    snapshot = site.list_snapshots()[0]
    cluster_id = snapshot.name.split("-")[-2]
    other = snapshot.with_name(snapshot.name.replace(cluster_id, "0" * len(cluster_id)))
    other.write_bytes(b"damaged")
    with new.operate() as operator:
        operator.resolve_refusal("is also called", *new.recover_command, "--at", target.isoformat())
        other.unlink()  # Every later recovery would ask for the same decision.


def delete_after_target(node: SiteMachine) -> datetime:
    """Back up the deletion of a setting, kill the node, and return a time before the deletion."""
    target = datetime.now(UTC)
    with node.connect() as client:
        client.settings.put("unrelated", 1)
        node.must("backup", "flush")
        client.settings.delete("first")
    node.must("backup", "flush")
    node.kill()
    return target


def end_summer_time_after(target: datetime, prepare: Callable[[], None]) -> None:
    """Prepare a process in a zone whose summer time equals UTC and ends just after `target`."""
    end = target + timedelta(seconds=1)
    day = end.timetuple().tm_yday - 1
    os.environ["TZ"] = f"STD1DST,{(day + 180) % 365},{day}/{end:%H:%M:%S}"
    time.tzset()
    prepare()


def test_local_time_that_occurs_twice(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    target = delete_after_target(node).replace(tzinfo=None)
    site.prepare_process = partial(end_summer_time_after, target, site.prepare_process)
    with new.operate() as operator:
        operator.resolve_refusal("occurs twice", *new.recover_command, "--at", target.isoformat())


def test_time_before_the_oldest_snapshot(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    earlier = site.list_snapshots()
    node.must("backup", "run")
    delete_after_target(node)
    for path in earlier:
        move_away(path)
    with new.operate(situation="choose the oldest") as operator:
        operator.resolve_refusal("before the oldest", *new.recover_command, "--at", "2 days ago")


def test_time_whose_changes_are_not_stored(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    stored = set(site.list_segments())
    node.write("second")
    target = datetime.now(UTC)
    node.must("backup", "run")
    node.kill()
    for path in set(site.list_segments()) - stored:
        path.unlink()
    with new.operate() as operator:
        operator.resolve_refusal("are not stored", *new.recover_command, "--at", target.isoformat())


def test_time_that_differs_between_the_clocks(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    advance_clock(site.clock_file, DAY_S)
    node.write("second")
    node.must("cluster", "sync-time", "--yes")
    node.must("backup", "run")
    node.kill()
    with new.operate() as operator:
        operator.resolve_refusal("is ambiguous", *new.recover_command, "--at", "12 hours ago")


def start_summer_time_at(target: datetime, prepare: Callable[[], None]) -> None:
    """Prepare a process in a zone that equals UTC until its summer time starts at `target`."""
    day = target.timetuple().tm_yday - 1
    os.environ["TZ"] = f"STD0DST,{day}/{target:%H:%M:%S},{(day + 180) % 365}"
    time.tzset()
    prepare()


def test_local_time_that_does_not_exist(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    target = delete_after_target(node).replace(tzinfo=None)
    site.prepare_process = partial(start_summer_time_at, target, site.prepare_process)
    with new.operate() as operator:
        operator.resolve_refusal("does not exist", *new.recover_command, "--at", target.isoformat())


def test_segment_with_a_retired_key(
    site: OperatedSite, node: SiteMachine, new: SiteMachine
) -> None:
    old_key = load_key_file(site.kit)
    change_key(site, node)
    node.write("first")
    before = set(site.list_segments())
    node.write("second")
    node.kill()
    for path in set(site.list_segments()) - before:
        segment = decode_segment(path.read_bytes(), [load_key_file(site.kit)])
        data = encode_segment(segment, None, [old_key], lambda _: None)
        path.with_name(build_segment_name(segment.head, sha256(data).hexdigest())).write_bytes(data)
        path.unlink()
    with new.operate() as operator:
        operator.resolve_refusal("has a retired key, but follows", *new.recover_command)
