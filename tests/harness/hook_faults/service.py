"""The data of one member, whose functions are sometimes slow or fail, and can be held."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from enum import StrEnum, auto
from pathlib import Path
from typing import Final

from heroctl_core import SnapshotHooks
from heroctl_core.state.saved_copy import CHUNK_BYTES
from tests.harness.polling import wait

from .history import DISK, EventKind, HookEvent, HookHistory, compute_digest

_FAILURE_RATE: Final = 0.05
_DELAY_RATE: Final = 0.2
_DELAY_MAX_S: Final = 0.3
_CHUNKS: Final = (3, 6)


class TrapPoint(StrEnum):
    """A place in a save or a load."""

    SERIALIZE = auto()  # The data has been read.
    BEGIN = auto()  # This call and the next two have passed the writer's own check.
    CHUNK = auto()  # One chunk has been written.
    COMMIT = auto()
    DESERIALIZE = auto()  # Half of the data has been replaced, or all or none of a SQLite file.


class Trap:
    """The place at which a member's saves or loads are held, or fail. Thread-safe."""

    def __init__(self, member: str, history: HookHistory) -> None:
        self._member = member
        self._history = history
        self._setting: tuple[TrapPoint, bool, Counter[str]] | None = None

    def set(self, point: TrapPoint, *, fails: bool) -> None:
        """Hold or fail every thread that reaches `point`, until the trap is released."""
        self._setting = (point, fails, Counter())

    def release(self) -> None:
        """Let the held threads continue."""
        self._setting = None

    def visit(self, point: TrapPoint, extension: str) -> None:
        """Block or raise if the trap is set at `point`."""
        setting = self._setting
        if setting is None or setting[0] != point:
            return
        _, fails, visits = setting
        visits[extension] += 1
        if point is TrapPoint.CHUNK and visits[extension] == 1:
            return
        self._history.record(HookEvent(EventKind.TRAPPED, self._member, extension, text=point))
        if fails:
            raise OSError("the test makes this function fail")
        wait(lambda: self._setting is not setting, timeout_s=float("inf"))


class FaultInjector:
    """The trap, the random faults and the history of one extension on one member."""

    def __init__(self, name: str, member: str, history: HookHistory, trap: Trap, seed: str) -> None:
        self._name = name
        self._member = member
        self._history = history
        self._trap = trap
        self._rng = random.Random(f"{seed} {name} faults")

    def visit(self, point: TrapPoint) -> None:
        """Visit the trap. Then perhaps wait for a moment, and perhaps raise OSError."""
        self._trap.visit(point, self._name)
        if self._rng.random() < _DELAY_RATE:
            end_s = time.monotonic() + self._rng.uniform(0, _DELAY_MAX_S)
            wait(lambda: time.monotonic() >= end_s)
        if self._rng.random() < _FAILURE_RATE:
            self.record(EventKind.NOTE, text="fails at random")
            raise OSError("this function fails at random")

    def record(
        self, kind: EventKind, digest: str = "", epoch: int | None = None, text: str = ""
    ) -> None:
        """Add an event to the history."""
        self._history.record(HookEvent(kind, self._member, self._name, digest, epoch, text))


class FaultyService:
    """The data of one extension with its own functions.

    Attributes:
        hooks: The extension to pass to `open`.
        lock: Held while the data is read or replaced.
    """

    def __init__(
        self, name: str, directory: Path, history: HookHistory, trap: Trap, seed: str
    ) -> None:
        self.lock = threading.RLock()
        self.hooks = SnapshotHooks(
            name,
            serialize=self._serialize,
            deserialize=self._deserialize,
            on_disk=name == DISK,
            same_on_every_member=True,
        )
        self._faults = FaultInjector(name, directory.name, history, trap, seed)
        self._data_rng = random.Random(f"{seed} {name} data")
        self._file = directory / "service-data" if name == DISK else None
        self._data = self._file.read_bytes() if self._file and self._file.exists() else b""
        self.digest = compute_digest(self._data)

    def write(self, epoch: int) -> None:
        """Change the length and at least two chunks, and keep the other chunks."""
        rng = self._data_rng
        with self.lock:
            chunks = []
            for index in range(rng.randint(*_CHUNKS)):
                chunk = self._data[index * CHUNK_BYTES : (index + 1) * CHUNK_BYTES]
                is_kept = index > 0 and len(chunk) == CHUNK_BYTES and rng.random() < 0.6
                chunks.append(chunk if is_kept else rng.randbytes(CHUNK_BYTES))
            chunks.append(rng.randbytes(rng.randrange(16, CHUNK_BYTES)))
            self._replace(b"".join(chunks))
            self._faults.record(EventKind.WROTE, self.digest, epoch)

    def _serialize(self) -> bytes:
        with self.lock:
            data = self._data
        self._faults.visit(TrapPoint.SERIALIZE)
        self._faults.record(EventKind.SERIALIZED, compute_digest(data))
        return data

    def _deserialize(self, data: bytes) -> None:
        self._faults.record(EventKind.RECEIVED, compute_digest(data))
        # A failure or a kill leaves data that is neither old nor new.
        self._replace(data[: len(data) // 2])
        self._faults.visit(TrapPoint.DESERIALIZE)
        self._replace(data)

    def _replace(self, data: bytes) -> None:
        with self.lock:
            if self._file is not None:
                self._file.write_bytes(data)
            self._data = data
            self.digest = compute_digest(data)
