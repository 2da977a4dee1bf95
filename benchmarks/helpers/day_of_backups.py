"""Fill a destination with a snapshot of a million rows and a day of later changes."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Final

from benchmarks.helpers.large_archive import build_and_save_machine
from benchmarks.helpers.preloaded_state import NEARLY_FULL, job_name, job_spec
from benchmarks.helpers.scale import scale
from heroctl_core.backup.continuous.capture import build_segment, capture_changes
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.base.codec import pack_canonical
from heroctl_core.config.model import Storage
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import encode_segment
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied, Stamp
from tests.harness.in_memory.replicator import InMemoryReplicator

EVERY_S: Final = 10
DAY_S: Final = 24 * 3600
_SEGMENTS: Final = scale(DAY_S // EVERY_S, small=20)


def fill(folder: Path, storage: Storage, per_s: int) -> int:
    """Store the snapshot and `per_s` changes per second, and return the last revision.

    Both are encrypted with `folder`/key.
    """
    key = load_key_file(folder / "key")
    machine, head = build_and_save_machine(folder)
    found = outline(folder / "archive")
    open_storage(storage).put(
        build_archive_record(found).name, folder / "archive", build_metadata(found)
    )
    replicator = InMemoryReplicator(machine=machine)
    journal = machine.ensure_journal()
    changes = open_segment_storage(storage)
    start_ms = time.time_ns() // 1_000_000 - DAY_S * 1000
    for number in range(_SEGMENTS):
        before = machine.revision
        for row in range(number * EVERY_S * per_s, (number + 1) * EVERY_S * per_s):
            name = job_name(row * 7919 % NEARLY_FULL)
            now_ms = start_ms + row * 1000 // per_s
            put = PutJob(name, pack_canonical(job_spec(row)), {}, None)
            envelope = Envelope(os.urandom(16), now_ms, "bench", "local", put)
            outcome = machine.apply(encode(envelope), Stamp(1, now_ms))
            assert isinstance(outcome, Applied), outcome
        segment = build_segment(capture_changes(replicator, journal, before))
        own = replace(segment.head, cluster_id=head.cluster_id, lineage=head.lineage)
        data = encode_segment(replace(segment, head=own), None, [key], lambda _: None)
        changes.put_bytes(build_segment_name(own, sha256(data).hexdigest()), data)
    return machine.revision
