"""Tests for DiskDumpStore, which writes, sends, receives and deletes Raft snapshots."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from heroctl_core.base import interpreter
from heroctl_core.errors import Damaged, FileFault
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.log.unloading import ReadPostponed
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.snapshots import store
from heroctl_core.raft.snapshots.install import InstallableDump, LoadFailed
from heroctl_core.raft.snapshots.store import DiskDumpStore
from heroctl_core.raft.snapshots.writer import load_dump
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp
from tests.harness.clock import patch_time
from tests.harness.injectors.refused_threads import refuse_threads

LINEAGE = (Generation(1, "abcdefgh12345678"),)
MEMBERS = Configuration({"a" * 32: MemberSpec("node-1", "127.0.0.1:7101", voter=True)})
NO_SPACE = OSError(errno.ENOSPC, "No space left on device")
DEADLINE_S = 10


def machine_with(jobs: int) -> StateMachine:
    machine = StateMachine()
    for n in range(jobs):
        command = PutJob(f"job-{n}", b"\x80", {}, None)
        envelope = Envelope(n.to_bytes(16), 10**12, "root", "test", command)
        machine.apply(encode(envelope), Stamp(n + 2, 10**12))
    return machine


class Node:
    """A snapshot store and the event that its threads set."""

    def __init__(self, folder: Path, lineage: tuple[Generation, ...] = LINEAGE) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.woken = threading.Event()
        self.dumps = DiskDumpStore(folder, lineage, self.woken.set)

    def begin(self, index: int, jobs: int = 3) -> None:
        self.woken.clear()
        self.dumps.start_write(index, 1, MEMBERS, machine_with(jobs))

    def written(self, index: int, jobs: int = 3) -> DumpRef:
        self.begin(index, jobs)
        assert self.woken.wait(DEADLINE_S)
        ref = self.dumps.poll_written_dump()
        assert ref is not None
        return ref

    def load(
        self, ref: DumpRef, data: bytes, machine: StateMachine | None = None
    ) -> InstallableDump | LoadFailed:
        sink = self.dumps.open_dump_for_receiving(ref, len(data))
        for at in range(0, len(data), 100):
            sink.write(data[at : at + 100])
        self.woken.clear()
        self.dumps.start_load(ref, sink, machine)
        assert self.woken.wait(DEADLINE_S)
        loaded = self.dumps.poll_loaded_dump()
        assert loaded is not None
        assert self.dumps.poll_loaded_dump() is None
        return loaded

    def names(self) -> list[str]:
        return sorted(path.name for path in self.folder.iterdir())


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "dumps")
    yield node
    node.dumps.close()


@pytest.fixture
def other(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "other")
    yield node
    node.dumps.close()


def bytes_of(node: Node, ref: DumpRef) -> bytes:
    source = node.dumps.open_dump_for_sending(ref)
    chunks = [source.read(at, 64) for at in range(0, source.size, 64)]
    source.close()
    source.close()
    return b"".join(chunks)


def test_snapshot_is_written_in_the_background(node: Node) -> None:
    assert not node.dumps.is_writing
    node.begin(7)
    assert node.dumps.is_writing
    assert node.woken.wait(DEADLINE_S)
    ref = node.dumps.poll_written_dump()
    assert ref is not None
    assert ref.index == 7
    assert (node.dumps.is_writing, node.dumps.poll_written_dump()) == (False, None)
    loaded = node.dumps.read(ref)
    assert loaded.configuration == MEMBERS
    assert loaded.machine.count("jobs") == 3


def test_full_disk_is_reported_and_cleared_by_the_next_write(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:

    def full(*_: object, **__: object) -> DumpRef:
        raise FileFault("no space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(store, "write_dump", full)
        node.begin(7)
        assert node.woken.wait(DEADLINE_S)
        assert node.dumps.poll_written_dump() is None
    assert (node.dumps.is_writing, node.dumps.write_error) == (False, "no space left on device")
    node.written(8)
    assert node.dumps.write_error is None


def test_unexpected_write_error_is_raised_in_the_engine(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:

    def broken(*_: object, **__: object) -> DumpRef:
        raise ZeroDivisionError

    monkeypatch.setattr(store, "write_dump", broken)
    node.begin(7)
    assert node.woken.wait(DEADLINE_S)
    with pytest.raises(ZeroDivisionError):
        node.dumps.poll_written_dump()


def test_received_snapshot_is_verified_and_loaded(node: Node, other: Node) -> None:
    ref = node.written(7, jobs=20)
    loaded = other.load(ref, bytes_of(node, ref))
    assert isinstance(loaded, InstallableDump)
    assert (loaded.ref, loaded.configuration) == (ref, MEMBERS)
    assert loaded.machine.fingerprint("jobs") == machine_with(20).fingerprint("jobs")
    assert other.names() == [ref.name]
    assert other.dumps.read(ref).machine.count("jobs") == 20


def test_free_memory_is_returned_before_a_received_snapshot_is_loaded(
    node: Node, other: Node
) -> None:
    with patch.object(interpreter, "_call_glibc") as glibc:
        ref = node.written(7)
        glibc.assert_not_called()
        other.load(ref, bytes_of(node, ref))
    glibc.assert_called_once_with("malloc_trim", 0)


def test_received_snapshot_is_synced_before_rename(
    node: Node, other: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log may refer to it as soon as it is loaded."""
    ref = node.written(7)
    done: list[str] = []
    fsync = os.fsync
    rename = os.rename

    def noted_fsync(fd: int) -> None:
        done.append(Path(os.readlink(f"/proc/self/fd/{fd}")).name)
        fsync(fd)

    def noted_rename(source: object, target: object) -> None:
        done.append("rename")
        rename(str(source), str(target))

    monkeypatch.setattr(os, "fsync", noted_fsync)
    monkeypatch.setattr(os, "rename", noted_rename)
    assert isinstance(other.load(ref, (node.folder / ref.name).read_bytes()), InstallableDump)
    assert done == [ref.name + ".incoming", "rename", "other"]


def test_truncation_during_a_transfer_is_damage(node: Node) -> None:
    ref = node.written(7)
    source = node.dumps.open_dump_for_sending(ref)
    os.truncate(node.folder / ref.name, 64)
    with pytest.raises(Damaged, match="was truncated"):
        source.read(64, 64)
    source.close()


def test_lack_of_file_descriptors_is_not_damage(node: Node) -> None:
    ref = node.written(7)
    shortage = OSError(errno.EMFILE, "Too many open files")
    with patch.object(os, "open", side_effect=shortage), pytest.raises(ReadPostponed):
        node.dumps.open_dump_for_sending(ref)


def test_open_source_survives_deletion_of_its_file(node: Node) -> None:
    ref = node.written(7)
    source = node.dumps.open_dump_for_sending(ref)
    whole = (node.folder / ref.name).read_bytes()
    (node.folder / ref.name).unlink()
    assert source.read(0, source.size) == whole
    source.close()


@pytest.mark.parametrize("spoil", ["flip", "short", "other lineage"])
def test_damaged_or_foreign_transfer_is_rejected(node: Node, tmp_path: Path, spoil: str) -> None:
    lineage = (*LINEAGE, Generation(2, "zzzz")) if spoil == "other lineage" else LINEAGE
    receiver = Node(tmp_path / "receiver", lineage)
    ref = node.written(7)
    data = bytearray(bytes_of(node, ref))
    if spoil == "flip":
        data[-30] ^= 1
    if spoil == "short":
        del data[-1]
    loaded = receiver.load(ref, bytes(data))
    assert isinstance(loaded, LoadFailed)
    assert ref.name in loaded.reason
    receiver.dumps.close()


def test_full_disk_fails_the_load_but_not_the_node(
    node: Node, other: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    ref = node.written(7)
    data = bytes_of(node, ref)

    def full(*_: object) -> None:
        raise NO_SPACE

    with monkeypatch.context() as patch:
        patch.setattr(store, "write_all", full)
        loaded = other.load(ref, data)
    assert isinstance(loaded, LoadFailed)
    assert "no space left" in loaded.reason
    assert other.names() == []
    assert isinstance(other.load(ref, data), InstallableDump)


@pytest.mark.parametrize("name", ["../../CURRENT", "1-abc-7-1.dump/x", "/etc/passwd", ""])
def test_name_outside_the_directory_is_rejected(node: Node, name: str) -> None:
    """The name comes from another node."""
    with pytest.raises(ValueError, match="is not a valid Raft snapshot name"):
        node.dumps.open_dump_for_receiving(DumpRef(7, 1, "0" * 64, name), 10)


def test_aborted_transfer_leaves_no_file(node: Node, other: Node) -> None:
    ref = node.written(7)
    sink = other.dumps.open_dump_for_receiving(ref, 1000)
    sink.write(b"half")
    assert other.names() == [ref.name + ".incoming"]
    sink.abort()
    assert other.names() == []


def test_cleanup_keeps_the_current_and_incoming_snapshots(node: Node, other: Node) -> None:
    refs = [node.written(index) for index in (5, 6, 7)]
    sink = node.dumps.open_dump_for_receiving(DumpRef(9, 1, "0" * 64, "1-abcdefgh-9-1.dump"), 10)
    node.dumps.delete_all_except(refs[1])
    node.dumps.close()
    assert node.names() == [refs[1].name, "1-abcdefgh-9-1.dump.incoming"]
    sink.abort()


def test_cleanup_keeps_a_snapshot_that_is_being_loaded(
    node: Node, other: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A local snapshot may finish between the arrival and the installation of a received one."""
    ref = node.written(9)
    own = other.written(5)
    gate = threading.Event()
    arrived = threading.Event()
    real = load_dump

    def slow(*args: object, **more: object) -> object:
        arrived.set()
        assert gate.wait(DEADLINE_S)
        return real(*args, **more)  # type: ignore[arg-type]

    monkeypatch.setattr(store, "load_dump", slow)
    data = bytes_of(node, ref)
    sink = other.dumps.open_dump_for_receiving(ref, len(data))
    sink.write(data)
    other.woken.clear()
    other.dumps.start_load(ref, sink)
    assert arrived.wait(DEADLINE_S)
    other.dumps.delete_all_except(own)
    gate.set()
    assert other.woken.wait(DEADLINE_S)
    assert isinstance(other.dumps.poll_loaded_dump(), InstallableDump)
    other.dumps.close()
    assert other.names() == [own.name, ref.name]


def test_close_aborts_a_running_write(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    gate = threading.Event()
    began = threading.Event()

    def pause(seconds: float) -> None:
        began.set()
        assert gate.wait(DEADLINE_S)

    patch_time(monkeypatch, interpreter, sleep=pause)
    node.begin(7, jobs=2000)
    assert began.wait(DEADLINE_S)
    closing = threading.Thread(target=node.dumps.close)
    closing.start()
    while not node.dumps._closing:
        os.sched_yield()
    gate.set()
    closing.join(DEADLINE_S)
    assert not closing.is_alive()
    assert node.names() == []


def test_partial_files_are_removed_at_startup(tmp_path: Path) -> None:
    folder = tmp_path / "dumps"
    folder.mkdir()
    for name in ("1-a-5-1.dump", "1-a-6-1.dump.partial", "1-a-7-1.dump.incoming"):
        (folder / name).write_bytes(b"x")
    node = Node(folder)
    assert node.names() == ["1-a-5-1.dump"]
    node.dumps.close()


def test_unrelated_files_are_never_deleted(tmp_path: Path) -> None:
    """The directory may be a symlink to one that holds other files."""
    others = ["notes", "shop.dump", "shop.dump.partial", "x.incoming"]
    for name in others:
        (tmp_path / name).write_text("precious")
    node = Node(tmp_path)
    node.dumps.delete_all_except(node.written(5))
    node.dumps.delete_all_except(node.written(6))
    node.dumps.close()
    assert set(others) < set(node.names())


def test_received_snapshot_reuses_the_equal_rows_of_the_follower(node: Node, other: Node) -> None:
    ref = node.written(5, jobs=3)
    own = machine_with(2)
    loaded = other.load(ref, bytes_of(node, ref), own)
    assert isinstance(loaded, InstallableDump)
    assert loaded.machine.fingerprints() == machine_with(3).fingerprints()
    assert loaded.machine.get("jobs", "job-1") is own.get("jobs", "job-1")


def test_snapshots_are_written_and_loaded_when_no_thread_can_start(node: Node, other: Node) -> None:
    with refuse_threads():
        node.written(6)
        ref = node.written(7)
        node.dumps.delete_all_except(ref)
        assert isinstance(other.load(ref, bytes_of(node, ref)), InstallableDump)
    assert node.names() == [ref.name]
