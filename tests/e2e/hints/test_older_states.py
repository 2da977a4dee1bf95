"""Follow the advice when a save or a restore would continue from a state that is outdated."""

from __future__ import annotations

import shutil
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from heroctl_core.recovery.shared_config import COPY_FILE
from tests.harness.operators.operated_site import YES, OperatedSite, move_away
from tests.harness.polling import wait

SAVE = ("snapshot", "save", "emergency.tar.gz")
FORCE = ("snapshot", "restore", "emergency.tar.gz", "--force-bootstrap")


@pytest.fixture
def site(tmp_path):
    with closing(OperatedSite(tmp_path)) as created:
        yield created


@pytest.fixture
def node(site):
    return site.create_cluster()


def add_members(site, node, count):
    members = [site.add_machine() for _ in range(count)]
    for member in members:
        member.join(node)
    wait(lambda: all("first" in member.list_writes() for member in members))
    wait(lambda: all((member.data_dir / COPY_FILE).exists() for member in members))
    return members


def wait_until_read_only(*members):
    wait(lambda: all(member.get("/v1/status")["mode"] == "READ_ONLY" for member in members))


def test_survivor_that_is_behind_the_backups(site, node):
    lost, survivor = add_members(site, node, 2)
    survivor.stop()
    node.write("second")
    node.kill()
    lost.kill()
    survivor.start()
    wait_until_read_only(survivor)
    survivor.must(*SAVE)
    with survivor.operate() as operator:
        operator.resolve_refusal("has a newer state", *FORCE)


@pytest.mark.long
def test_survivor_that_is_behind_another_member(site, node):
    lost, ahead, behind = add_members(site, node, 3)
    behind.stop()
    node.write("second", flush=False)
    node.kill()
    lost.kill()
    behind.start()
    wait_until_read_only(ahead, behind)
    behind.must(*SAVE)
    with ahead.operate() as operator:
        operator.terminal = behind
        operator.manual_steps = {
            f"on {ahead.get('/v1/status')['node']}": lambda: setattr(operator, "terminal", ahead)
        }
        operator.resolve_refusal(f"({ahead.address}) may have writes", *FORCE)


def test_emergency_snapshot_of_an_earlier_outage(site, node):
    node.stop()
    node.must(*SAVE)
    node.start()
    node.write("second", flush=False)
    node.kill()
    with node.operate() as operator:
        operator.resolve_refusal("this node may have writes", *FORCE)


def test_latest_backup_that_is_behind_the_survivor(site, node):
    node.share_backups(continuous={"every_s": 3600})
    (survivor,) = add_members(site, node, 1)
    node.write("second", flush=False)
    node.kill()
    wait_until_read_only(survivor)
    with survivor.operate() as operator:
        operator.resolve_refusal("this node may have writes", *FORCE[:2], "--latest", FORCE[-1])


def test_outdated_snapshot_can_be_restored_on_purpose(site, node):
    node.stop()
    node.must(*SAVE)
    node.start()
    node.write("second")
    node.stop()
    assert "restore without --force-bootstrap" in node.run(*FORCE, *YES).stderr
    node.must(*FORCE[:-1], *YES)
    node.start()
    assert node.list_writes() == {"first"}


def test_save_on_a_stopped_member(site, node):
    _, stopped = add_members(site, node, 2)
    stopped.stop()
    node.write("second")
    stopped.must("snapshot", "save", "older.tar.gz", "--include-uncommitted")
    assert "cluster is running" in stopped.run(*SAVE).stderr
    assert not (site.directory / "emergency.tar.gz").exists()

    def start():
        stopped.start()
        stopped.list_writes()

    with stopped.operate({"start this member": start}) as operator:
        operator.resolve_refusal("its cluster is running", *SAVE)
        assert "added   setting second" in node.must("snapshot", "diff", "older.tar.gz", SAVE[-1])


def test_save_on_a_stopped_member_that_cannot_ask_the_others(site, node):
    (stopped,) = add_members(site, node, 1)
    stopped.stop()
    stopped.edit_config(tls={})
    refused = stopped.run(*SAVE)
    assert refused.returncode == 9 and "add --include-uncommitted" in refused.stderr
    stopped.must(*SAVE, "--include-uncommitted")


def test_time_after_the_last_stored_change(site, node):
    node.share_backups(continuous={"every_s": 3600})
    node.must("backup", "flush")
    node.write("second", flush=False)
    command = ["snapshot", "restore", "--at", datetime.now(UTC).isoformat()]
    node.kill()

    def start():
        node.start()
        wait(lambda: node.run("backup", "flush").returncode == 0)

    with node.operate({"start them": start}) as operator:
        operator.resolve_refusal("stored changes end at", *command)


def test_future_time(site, node):
    at = (datetime.now(UTC) + timedelta(hours=5)).isoformat()
    with node.connect() as client:
        revision = client.settings.put("mistake", 1).revision
    with node.operate(REVISION=revision) as operator:
        operator.resolve_refusal("is in the future", "snapshot", "restore", "--online", "--at", at)
        assert "mistake" not in node.list_writes()


@pytest.fixture
def second_store(site, node):
    """Add a second destination, and return its directory."""
    (path := site.directory / "second").mkdir()
    stores = [
        {"type": "local", "name": each.name, "path": str(each)} for each in (site.store, path)
    ]
    node.share_backups(storage=stores)
    wait(lambda: node.run("backup", "run").returncode == 0 and any(path.glob("*.tar.gz")))
    node.write("second")
    return path


def test_destination_that_is_not_mounted_yet(site, node, second_store):
    node.kill()
    mount = move_away(second_store)
    new = site.add_machine()
    with new.operate({"mount its disk": mount}) as operator:
        operator.resolve_refusal("it may have writes after", *new.recover_command)


def test_destination_that_was_lost_with_the_site(site, node, second_store):
    node.kill()
    shutil.rmtree(second_store)
    new = site.add_machine()
    refused = new.run(*new.recover_command, *YES)
    assert refused.returncode and "accept the loss with --allow-older" in refused.stderr
    assert not new.directory.exists()
    new.must(*new.recover_command, *YES, "--allow-older")
    new.start()
    assert new.list_writes() == site.writes
