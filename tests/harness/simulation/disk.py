"""A simulated node's disk: a log that loses unsynced data, and in-memory Raft snapshots.

The log is either a fast in-memory one, or the real log on files whose unsynced pages may be torn.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from heroctl_core.errors import LogFault, LogFull
from heroctl_core.limits import DUMP_CHUNK_BYTES
from heroctl_core.raft.log.entries import Entry
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.log.replay import LogState
from heroctl_core.raft.members.membership import Configuration
from heroctl_core.raft.snapshots.install import InstallableDump, LoadFailed
from heroctl_core.state.machine import DumpState, StateMachine

from ..in_memory.memory_log import MemoryLog
from ..injectors.crash_disk import CrashDisk
from .machine import load_dump

SEGMENT_BYTES: Final = 16 * 1024  # Small, so that a run uses many segments.

DiskHook = Callable[[str], None]  # Called at each disk operation; may raise PowerCut or OSError.


class LogStorage(Protocol):
    """The storage of one node's log, which survives restarts.

    Its hook raises PowerCut or OSError. An OSError means a full disk for a write or a creation, and
    an I/O failure for a sync.
    """

    def open(self) -> LogState:
        """Open the log as it is on disk."""
        ...

    def lose_power(self, rng: random.Random) -> None:
        """Discard unsynced data."""


class HookedMemoryLog(MemoryLog):
    """An in-memory log that calls a hook before and after its disk operations."""

    step: DiskHook = staticmethod(lambda _: None)

    def sync(self) -> None:
        if self.dirty:
            self._simulate_write_and_sync()
            super().sync()
            self.step("synced")

    def truncate_from(self, index: int) -> None:
        if index <= self.last_index:
            self.step("truncate")
        super().truncate_from(index)

    def install(self, dump: DumpRef) -> None:
        self._simulate_write_and_sync()
        super().install(dump)
        self.step("installed")

    def compact(self, dump: DumpRef, keep_from: int) -> None:
        self.step("compact")
        super().compact(dump, keep_from)
        self.step("compacted")

    def _simulate_write_and_sync(self) -> None:
        try:
            self.step("write")
        except OSError as error:
            raise LogFull(f"no space for the log: {error}") from error
        try:
            self.step("sync_data")
        except OSError as error:
            raise LogFault(f"the log could not be synced: {error}") from error


class MemoryLogStorage:
    """Storage for an in-memory log."""

    def __init__(self, step: DiskHook, kind: type[HookedMemoryLog] = HookedMemoryLog) -> None:
        self._step = step
        self._log = kind.create()

    def open(self) -> MemoryLog:
        self._log.step = self._step
        return self._log

    def lose_power(self, rng: random.Random) -> None:
        self._log = self._log.crash(keep_unsynced=rng.random() < 0.2)


class _HookedFileLog(RaftLog):
    """The real log, with a hook for truncation, snapshot installation and compaction."""

    step: DiskHook = staticmethod(lambda _: None)

    def truncate_from(self, index: int) -> None:
        if index <= self.last_index:
            self.step("truncate")
        super().truncate_from(index)

    def install(self, dump: DumpRef) -> None:
        super().install(dump)
        self.step("installed")

    def compact(self, dump: DumpRef, keep_from: int) -> None:
        super().compact(dump, keep_from)
        self.step("compacted")


class _HookedDisk(CrashDisk):
    def __init__(self, step: DiskHook) -> None:
        super().__init__()
        self._hook = step

    def _begin_operation(self, operation: str) -> None:
        super()._begin_operation(operation)
        self._hook(operation)


class FileLogStorage:
    """Storage for the real log, on real files in `directory`."""

    def __init__(self, directory: Path, step: DiskHook) -> None:
        self._directory = directory
        self._step = step
        self._disk = CrashDisk()
        RaftLog.create(directory, segment_bytes=SEGMENT_BYTES).close()

    def open(self) -> RaftLog:
        self._disk = _HookedDisk(self._step)
        log = _HookedFileLog.open(self._directory, segment_bytes=SEGMENT_BYTES, disk=self._disk)
        log.step = self._step
        return log

    def lose_power(self, rng: random.Random) -> None:
        self._disk.power_cut(rng)


@dataclass(slots=True)
class _StoredDump:
    configuration: Configuration
    state: DumpState


@dataclass(slots=True)
class DumpDisk:
    """The finished Raft snapshots by name, which survive a crash. Writes fail if `full`."""

    stored: dict[str, _StoredDump] = field(default_factory=dict)
    full: bool = False


class _PlaceholderDumpSource:
    """A stand-in for a Raft snapshot's bytes, long enough for a transfer to be interrupted."""

    size = 4 * DUMP_CHUNK_BYTES - 1  # As many chunks as can be in flight at once.

    def __init__(self, stored: _StoredDump) -> None:
        self.stored = stored

    def read(self, offset: int, length: int) -> bytes:
        return bytes(min(length, self.size - offset))

    def close(self) -> None:
        """Do nothing; there are no resources to release."""


class _CountingDumpSink:
    def __init__(self) -> None:
        self.received = 0

    def write(self, data: bytes) -> None:
        self.received += len(data)

    def abort(self) -> None:
        self.received = 0


class SimulatedDumps:
    """A Raft snapshot store that takes a few iterations to write or load a snapshot.

    `sent` holds every snapshot that was ever written. A receiver takes the content from there,
    because the transferred bytes are only placeholders.
    """

    def __init__(
        self,
        disk: DumpDisk,
        rng: random.Random,
        sent: dict[str, _StoredDump],
        new_machine: Callable[[], StateMachine] = StateMachine,
    ) -> None:
        self._disk = disk
        self._new_machine = new_machine
        self._rng = rng
        self._sent = sent
        self.write_error: str | None = None
        self._writing: tuple[int, DumpRef, _StoredDump] | None = None
        self._loading: tuple[int, DumpRef] | None = None

    def start_write(
        self, index: int, term: int, configuration: Configuration, machine: StateMachine
    ) -> None:
        state = machine.dump()
        sha256 = hashlib.sha256(f"{index}-{term}-{state.view.revision}".encode()).hexdigest()
        ref = DumpRef(index, term, sha256, f"{index}-{term}.dump")
        self._writing = (self._rng.randint(1, 10), ref, _StoredDump(configuration, state))

    @property
    def is_writing(self) -> bool:
        return self._writing is not None

    def poll_written_dump(self) -> DumpRef | None:
        if self._writing is None:
            return None
        iterations_left, ref, stored = self._writing
        if iterations_left > 0:
            self._writing = (iterations_left - 1, ref, stored)
            return None
        self._writing = None
        self.write_error = "no space for the dump" if self._disk.full else None
        if self._disk.full:
            return None
        self._disk.stored[ref.name] = self._sent[ref.name] = stored
        return ref

    def open_dump_for_sending(self, ref: DumpRef) -> _PlaceholderDumpSource:
        return _PlaceholderDumpSource(self._disk.stored[ref.name])

    def open_dump_for_receiving(self, ref: DumpRef, size: int) -> _CountingDumpSink:
        return _CountingDumpSink()

    def start_load(self, ref: DumpRef, sink: object, machine: object = None) -> None:
        self._loading = (self._rng.randint(0, 5), ref)

    def poll_loaded_dump(self) -> InstallableDump | LoadFailed | None:
        if self._loading is None:
            return None
        iterations_left, ref = self._loading
        if iterations_left > 0:
            self._loading = (iterations_left - 1, ref)
            return None
        self._loading = None
        if self._disk.full or self._rng.random() < 0.1:
            return LoadFailed("damaged in transit, or the disk is full")
        stored = self._disk.stored[ref.name] = self._sent[ref.name]
        return InstallableDump(
            ref, stored.configuration, load_dump(self._new_machine(), stored.state)
        )

    def close(self) -> None:
        """Do nothing; there is no background work to stop."""

    def free_entries(self, entries: list[Entry]) -> None:
        """Do nothing; freeing entries cannot delay a simulated node."""

    def delete_all_except(self, ref: DumpRef) -> None:
        for name in [n for n in self._disk.stored if n != ref.name]:
            del self._disk.stored[name]
