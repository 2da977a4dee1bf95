"""Members that are moved, copied or given a new disk cost the cluster no quorum."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import is_settled
from heroctl_core import (
    CallStamp,
    ConfigError,
    ControlPlane,
    Extension,
    generate_key_file,
)
from heroctl_core.alerts.message import AlertMessage
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.raft.interface import Mode
from tests.harness.polling import DEADLINE_S, wait


class Members:
    """Embedded members, of which `a` founds the cluster and the others join."""

    def __init__(self, stack: ExitStack) -> None:
        ports = find_free_ports(4)
        self.addresses = {n: f"127.0.0.1:{port}" for n, port in zip("abcd", ports, strict=True)}
        self.nodes: dict[str, ControlPlane] = {}
        self.options: dict[str, Any] = {"key_file": "key", "wait_s": 0}
        self._stack = stack

    def start(self, name: str, **options: Any) -> ControlPlane:
        peers = [self.addresses[each] for each in {*self.nodes, name}]
        node = ControlPlane.open(
            data_dir=name,
            name=name,
            listen=self.addresses[name],
            peers=peers,
            **self.options | options,
        )
        self.nodes[name] = self._stack.enter_context(node)
        return node

    def form(self, names: str, **options: Any) -> list[ControlPlane]:
        self.options |= options
        nodes = [self.start(name, bootstrap=name == "a") for name in names]
        wait(lambda: is_settled([n.status().to_json() for n in nodes], voter_count=len(nodes)))
        return nodes


@pytest.fixture
def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Members]:
    monkeypatch.chdir(tmp_path)
    generate_key_file("key")
    with ExitStack() as stack:
        yield Members(stack)


def test_copy_starts_only_after_its_original_has_stopped(members: Members) -> None:
    a, b = members.form("ab")
    b.close()
    shutil.copytree("b", "c")
    b = members.start("b")
    with pytest.raises(
        ConfigError, match=f"member b, which is running at {members.addresses['b']}"
    ):
        members.start("c")
    wait(lambda: b.settings.put("kept", True))
    b.close()
    shutil.rmtree("c")
    shutil.copytree("b", "c")
    members.start("c")
    wait(lambda: {member.name for member in a.members.list()} == {"a", "c"})


def compact_whole_log(plane: ControlPlane) -> Path:
    """Replace the log of member `a` with a Raft snapshot, and return its file."""
    node = plane._runtime.node
    assert node is not None
    node.compaction._kept_entries = 0
    plane._runtime.call(node.begin_dump).result()
    (path,) = Path("a").rglob(wait(lambda: node.log.dump).name)
    return path


def flip_bit(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def truncate(path: Path) -> None:
    os.truncate(path, 0)


def make_unreadable(path: Path) -> None:
    """Make reads fail even for root."""
    path.unlink()
    path.symlink_to(".")


@pytest.mark.parametrize("damage", [flip_bit, truncate, make_unreadable])
def test_member_joins_despite_a_damaged_raft_snapshot(
    members: Members, damage: Callable[[Path], None]
) -> None:
    (a,) = members.form("a")
    a.settings.put("kept", True)
    damage(compact_whole_log(a))
    b = members.start("b")
    assert wait(lambda: b.settings.get("kept")).value
    assert a.fault is None


def test_member_rewrites_a_deleted_raft_snapshot_if_it_can(members: Members) -> None:
    a, _ = members.form("ab")
    path = compact_whole_log(a)
    path.unlink()
    wait(lambda: list(path.parent.glob("*.dump")))
    wait(lambda: a.settings.put("kept", True))
    a.close()
    a = members.start("a")
    assert wait(lambda: a.settings.get("kept")).value
    shutil.rmtree(path.parent)
    wait(lambda: a.status().mode is Mode.READ_ONLY and "was deleted" in str(a.status().warnings))


def record_revision(
    rows: Mapping[str, bytes], payload: bytes, stamp: CallStamp
) -> dict[str, bytes]:
    return {"revision": stamp.revision.to_bytes(8)}


def test_extension_call_on_a_new_disk_waits_for_the_join(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    extension = Extension(name="revisions", version=1, apply=record_revision)
    a, b, _ = members.form("abc", extensions=[extension])
    a.close()
    shutil.rmtree("a")
    a = members.start("a")
    wait(lambda: a.status().raft.members and b.settings.put("has-leader", True))
    # On a busy machine, the removal and the join take longer than a call usually waits.
    monkeypatch.setattr("heroctl_core.services.extensions.call_queue.WRITE_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr("heroctl_core.raft.requests.reads.READ_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(a._catalogue.reader, "_deadline_s", DEADLINE_S)
    call = a.submit(a.extensions["revisions"].call_command(b""))
    b.members.remove("a")
    assert call.exception() is None


@pytest.mark.parametrize("failing_node", [None, "a"])
def test_join_is_notified_once_in_a_rolling_restart(
    members: Members, failing_node: str | None
) -> None:
    joined: list[str] = []

    def collect(message: AlertMessage) -> None:
        if message.node == failing_node:
            raise ConnectionError
        joined.extend(n.alert.subject for n in message.notices if n.alert.name == "member_joined")

    def deliver_alerts() -> bool:
        """Run the alerting of all nodes now, and return whether all of them see both joins."""
        for node in members.nodes.values():
            node.settings.list()
            for thread in node.alerts._threads:
                thread.close()
                thread.run_all()
        return all(
            {"b", "c"} <= {alert.subject for alert in node.alerts.current}
            for node in members.nodes.values()
        )

    members.form("abc", alerts=[collect])
    wait(deliver_alerts)
    for name in "abc":
        members.nodes[name].close()
        members.start(name)
        wait(deliver_alerts)
    assert sorted(joined) == ["b", "c"]
