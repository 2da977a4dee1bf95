"""States of a given size, whose rows can be checked without keeping a copy of them."""

from __future__ import annotations

import base64
import hashlib
import time
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

from benchmarks.helpers.preloaded_state import NEARLY_FULL, job_name, store_machine
from heroctl_core import limits
from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.sizing import estimate_needed_bytes

MB: Final = 1_000_000
# Two versions of a large row exceed the limit of a row, so a rewrite does not grow the state.
# Small rows are as small as the limit on rows allows in a state of 1,000 MB.
ROW_BYTES: Final = {"large": 100_000, "small": 1_010}
_SAMPLED_ROWS: Final = 50
_CREATED_MS: Final = time.time_ns() // 1_000_000
_SPARE_BYTES: Final = 8 * limits.MIB  # for the writes of the benchmark and the node's own metrics


@dataclass(frozen=True)
class SizedState:
    """A state of `rows` jobs, each of which has about `row_bytes` when encoded."""

    rows: int
    row_bytes: int

    @classmethod
    def of_size(cls, kind: str, size_mb: int) -> SizedState:
        """Return a state of `size_mb` with "large" or "small" rows."""
        return cls(size_mb * MB // ROW_BYTES[kind], ROW_BYTES[kind])

    @classmethod
    def at_limits(cls) -> SizedState:
        """Return a state just under the limits on both rows and bytes."""
        return cls(NEARLY_FULL, (limits.STATE_BYTES - _SPARE_BYTES) // NEARLY_FULL)

    @property
    def size_bytes(self) -> int:
        """The size of all encoded rows."""
        return self.rows * self.row_bytes

    @property
    def allowed_mb(self) -> int:
        """The memory that the sizing rule allows a machine with this state."""
        return estimate_needed_bytes(self.size_bytes, self.rows) // MB

    @property
    def sampled_numbers(self) -> list[int]:
        """The numbers of the rows that a verification reads, including the first and the last."""
        return [*range(0, self.rows, max(1, self.rows // _SAMPLED_ROWS)), self.rows - 1]

    def encode_row(self, number: int) -> bytes:
        """Return the stored row of the job with this number."""
        return _encode_row(self.build_spec(number), number + 1, _CREATED_MS)

    def build_spec(self, number: int) -> dict[str, str]:
        """Return the spec of the job with this number."""
        return {"v": build_text(number, self._text_length)}

    def store(self, folders: Mapping[str, Path], addresses: Mapping[str, str]) -> None:
        """Create data directories with this state. This needs the state's memory."""
        rows = (("jobs", job_name(number), self.encode_row(number)) for number in range(self.rows))
        machine = StateMachine()
        machine.load(rows, revision=self.rows, epoch=1, time_ms=_CREATED_MS)
        store_machine(machine, folders, addresses)

    @cached_property
    def _text_length(self) -> int:
        row = _encode_row({"v": "x" * self.row_bytes}, self.rows, _CREATED_MS)
        overhead_bytes = len(row) - self.row_bytes
        return self.row_bytes - overhead_bytes


def build_text(seed: int, length: int) -> str:
    """Return pseudorandom text, which compresses to three quarters of its length."""
    data = hashlib.shake_128(seed.to_bytes(8)).digest(length * 3 // 4 + 1)
    return base64.b64encode(data)[:length].decode()


def _encode_row(spec: dict[str, str], revision: int, time_ms: int) -> bytes:
    """Return the row that a put stores. Applying a million commands would take much longer."""
    return pack(
        {
            "created_ms": time_ms,
            "created_revision": revision,
            "labels": {},
            "modified_ms": time_ms,
            "revision": revision,
            "spec": pack_canonical(spec),
            "version": 1,
        }
    )
