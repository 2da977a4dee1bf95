"""A segment's summary is cached only for the same name, bytes and keys."""

import tracemalloc
from hashlib import sha256

import pytest

from heroctl_core.backup.inventory.segment_decoding import decode_summary_once
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, WrongKey
from heroctl_core.snapshot.change_segment import (
    ChangeSegment,
    RevisionChanges,
    SegmentHeader,
    encode_segment,
)

KEY = BackupKey(bytes(range(32)))


def build_segment(step_count):
    head = SegmentHeader("ab" * 16, ((1, "cd" * 16),), 1, 0, step_count)
    changes = (("jobs", "a", bytes(100_000)),)
    steps = tuple(RevisionChanges(number + 1, 5, changes) for number in range(step_count))
    segment = ChangeSegment(head, 7, 8, {}, b"", {}, steps)
    data = encode_segment(segment, None, [KEY], lambda _: None)
    return build_segment_name(head, sha256(data).hexdigest()), data


def test_cached_summary_hides_no_damage_renaming_or_wrong_key():
    name, data = build_segment(2)
    assert decode_summary_once(name, data, [KEY]) is decode_summary_once(name, data, [KEY])
    with pytest.raises(WrongKey):
        decode_summary_once(name, data, [BackupKey(bytes(range(1, 33)))])
    with pytest.raises(Damaged):
        decode_summary_once(build_segment(3)[0], data, [KEY])
    data[-1] ^= 1
    with pytest.raises(Damaged):
        decode_summary_once(name, data, [KEY])


def test_summary_of_a_large_segment_never_holds_its_rows():
    name, data = build_segment(400)
    tracemalloc.start()
    try:
        summary = decode_summary_once(name, data, [KEY])
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert summary.steps == (RevisionChanges(400, 5, ()),)
    assert peak_bytes < 20_000_000
