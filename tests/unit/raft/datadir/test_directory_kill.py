"""Tests that a kill during bootstrap, join or leave keeps the directory consistent."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from pathlib import Path

import pytest

from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations.markers import read_departure_record
from heroctl_core.raft.generations.rules import DepartureRecord
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from tests.harness.injectors.crashes import Killed

Work = Callable[[DataDirectory], object]

HOST = Header(
    "c" * 32,
    "prod",
    (Generation(1, "first"), Generation(2, "second")),
    Configuration({"b" * 32: MemberSpec("node-2", "127.0.0.1:7102", voter=True)}),
    "restore",
    "2026-01-01T00:00:00Z",
)


def bootstrap(folder: DataDirectory) -> Header:
    return folder.bootstrap_cluster("prod", {folder.member_id: ("node-1", "127.0.0.1:7101")})


def adopt(folder: DataDirectory) -> Header:
    return folder.adopt_generation(HOST.to_value())


def opened(path: Path) -> DataDirectory:
    return DataDirectory.open(path, node_name="node-1", cluster_name="prod")


@pytest.mark.parametrize("work", [bootstrap, adopt])
def test_kill_at_any_point_leaves_directory_empty_or_complete(
    tmp_path: Path, killed: Killed, work: Work
) -> None:
    ends = []
    for at in itertools.count():
        path = tmp_path / str(at)
        opened(path).close()
        was_killed = killed(lambda path=path: work(opened(path)), at)
        folder = opened(path)
        member_id = folder.member_id
        ends.append((was_killed, folder.header is not None))
        if folder.header is None:
            work(folder)
        folder.close()
        again = opened(path)
        assert again.member_id == member_id
        assert again.header is not None
        log = RaftLog.open(again.generation_directory / "log")
        assert log.last_index == 1
        log.close()
        again.close()
        if not was_killed:
            break  # There was no operation `at`, so every kill point is covered.
    assert len(ends) > 15
    assert ends[0] == (True, False)
    assert (True, True) in ends  # The kill came right after CURRENT.
    assert ends[-1] == (False, True)


def test_join_replaces_leftovers_of_a_killed_attempt(tmp_path: Path) -> None:
    path = tmp_path / "data"
    folder = opened(path)
    left = folder.generations / HOST.directory_name
    (left / "log").mkdir(parents=True)
    (left / "log" / "rubbish").write_bytes(b"half")
    assert adopt(folder).origin == "join"
    assert sorted(p.name for p in left.iterdir()) == ["dumps", "header.json", "log"]
    folder.close()


def leave(folder: DataDirectory) -> None:
    """Leave the current generation and join that of HOST, as a node does."""
    mark = {"generation": 2, "restore_id": "second", "member_id": folder.member_id}
    folder.write_marker("left", mark)
    folder.quarantine_generation()
    folder.adopt_generation(HOST.to_value())


def test_leave_resumes_after_a_kill_at_any_point(tmp_path: Path, killed: Killed) -> None:
    """The node stays until the marker is written. Then its data is quarantined exactly once."""
    ends = set()
    for at in itertools.count():
        path = tmp_path / str(at)
        folder = opened(path)
        old = bootstrap(folder)
        old_id = folder.member_id
        evidence = folder.generation_directory / "log" / "evidence"
        evidence.write_bytes(b"old data")
        folder.close()
        was_killed = killed(lambda path=path: leave(opened(path)), at)
        folder = opened(path)
        if folder.header == old:
            ends.add("stayed")
            assert folder.member_id == old_id and evidence.exists()
            leave(folder)
        else:
            ends.add("left" if folder.header is None else "joined")
        assert folder.member_id != old_id
        assert folder.get_own_departures() == ((old_id, "second"),)
        if folder.header is None:
            assert read_departure_record(folder) == DepartureRecord(old.restore_id, "second")
            folder.adopt_generation(HOST.to_value())
        assert folder.header is not None and folder.header.restore_id == "second"
        (away,) = (path / "quarantine").iterdir()
        assert (away / "log" / "evidence").read_bytes() == b"old data"
        folder.close()
        if not was_killed:
            break
    assert at > 25
    assert ends == {"stayed", "left", "joined"}
