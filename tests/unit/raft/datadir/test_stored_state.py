"""Tests for reading the state of a stopped generation from its snapshot and log."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.errors import Damaged
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import StoredState, read_stored_state
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.snapshots.writer import write_dump
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp

T0 = 1_780_000_000_000
THREE = {c * 32: (f"node-{c}", f"127.0.0.1:710{c}") for c in "123"}


def entry(number: int) -> bytes:
    """Return a log entry with one command that writes job-NUMBER."""
    return b"\x00" + pack([T0 + number, [command(number)]])


def command(number: int) -> bytes:
    job = PutJob(f"job-{number}", pack_canonical({"n": number}), {}, None)
    return encode(Envelope(number.to_bytes(16), T0 + number, "root", "test", job))


class Generation:
    """A bootstrapped generation whose log the test writes."""

    def __init__(self, path: Path, voters: int) -> None:
        folder = DataDirectory.open(path, node_name="node-1", cluster_name="prod")
        self.header = folder.bootstrap_cluster("prod", dict(list(THREE.items())[:voters]))
        self.path = folder.generation_directory
        folder.close()
        self.log = RaftLog.open(self.path / "log")
        self.log.set_term(1, None)

    def add(self, *entries: bytes, commit: int) -> None:
        for data in entries:
            self.log.append(data, self.log.last_index + 1, 1)
        self.log.set_commit(commit)
        self.log.sync()

    def read(self, *, include_uncommitted: bool = False) -> StoredState:
        return read_stored_state(self.path, self.header, include_uncommitted=include_uncommitted)

    def dump(self, index: int, numbers: range) -> None:
        """Compact the log to a snapshot at `index` that contains the jobs `numbers`."""
        machine = StateMachine()
        for number in numbers:
            machine.apply(command(number), Stamp(number, T0 + number))
        ref = write_dump(
            self.path / "dumps",
            lineage=self.header.lineage,
            index=index,
            term=1,
            configuration=self.header.members.encode(),
            state=machine.dump(),
            pause=lambda: None,
        )
        self.log.compact(ref, index)


def jobs(stored: StoredState) -> list[str]:
    return [key for key, _ in stored.machine.view().by_name("jobs")]


def test_empty_log_gives_an_empty_state(tmp_path: Path) -> None:
    stored = Generation(tmp_path / "data", 3).read()
    assert (stored.index, stored.last_index, jobs(stored)) == (1, 1, [])


def test_uncommitted_entries_are_included_only_on_request(tmp_path: Path) -> None:
    generation = Generation(tmp_path / "data", 3)
    generation.add(b"\x01", entry(1), entry(2), entry(3), commit=4)
    stored = generation.read()
    assert (stored.index, stored.term, stored.last_index) == (4, 1, 5)
    assert jobs(stored) == ["job-1", "job-2"]
    everything = generation.read(include_uncommitted=True)
    assert (everything.index, everything.doubtful) == (5, 1)
    assert jobs(everything) == ["job-1", "job-2", "job-3"]


def test_single_voter_treats_its_whole_log_as_committed(tmp_path: Path) -> None:
    generation = Generation(tmp_path / "data", 1)
    generation.add(b"\x01", entry(1), commit=1)
    stored = generation.read()
    assert (stored.doubtful, jobs(stored)) == (0, ["job-1"])


def test_entries_after_the_snapshot_are_applied_once(tmp_path: Path) -> None:
    generation = Generation(tmp_path / "data", 3)
    generation.add(b"\x01", entry(1), entry(2), commit=4)
    generation.dump(4, range(1, 3))
    generation.add(entry(3), commit=5)
    stored = generation.read()
    assert jobs(stored) == ["job-1", "job-2", "job-3"]
    assert stored.machine.revision == 3
    assert (stored.index, stored.doubtful) == (5, 0)


def test_uncommitted_configuration_is_in_effect(tmp_path: Path) -> None:
    generation = Generation(tmp_path / "data", 3)
    smaller = Configuration({"1" * 32: MemberSpec("node-1", "127.0.0.1:7101", voter=True)})
    generation.add(b"\x02" + smaller.encode(), commit=1)
    assert generation.read().configuration == smaller


def test_reading_does_not_modify_the_directory(tmp_path: Path) -> None:
    generation = Generation(tmp_path / "data", 3)
    generation.add(b"\x01", entry(1), commit=3)
    generation.log.close()
    (segment,) = (generation.path / "log").iterdir()
    data = bytearray(segment.read_bytes())
    end = len(bytes(data).rstrip(b"\0"))
    data[end + 40] = 1
    segment.write_bytes(data)
    assert jobs(generation.read()) == ["job-1"]
    assert segment.read_bytes() == data


def test_missing_snapshot_is_damage(tmp_path: Path) -> None:
    generation = Generation(tmp_path / "data", 3)
    generation.add(b"\x01", entry(1), commit=3)
    generation.dump(3, range(1, 2))
    next((generation.path / "dumps").iterdir()).unlink()
    with pytest.raises(Damaged, match="is missing, and the log needs it"):
        generation.read()
