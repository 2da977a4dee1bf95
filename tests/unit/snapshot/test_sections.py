"""Tests for encoding and decoding the records of a section."""

from __future__ import annotations

from itertools import repeat

import pytest

from heroctl_core.base.codec import RecordPacker
from heroctl_core.errors import Damaged
from heroctl_core.limits import MIB
from heroctl_core.snapshot.sections import RecordEncoder, compress, decode_records, inflate
from tests.harness.work import measure_peak_bytes


def test_partial_record_after_the_last_one_is_damage() -> None:
    record = RecordPacker().pack([("web", b"a job")])
    with pytest.raises(Damaged):
        list(decode_records(compress([record, record[:-1]]), 1, "here"))


def test_small_frame_cannot_demand_much_memory() -> None:
    frame = list(compress(repeat(bytes(MIB), 32)))
    assert measure_peak_bytes(lambda: sum(map(len, inflate(frame, "here")))) < 16 * MIB


def test_large_rows_are_encoded_a_few_at_a_time() -> None:
    records = repeat(("web", bytes(MIB)), 32)
    assert measure_peak_bytes(lambda: list(RecordEncoder(level=1).encode(records))) < 24 * MIB
