"""Fill a MinIO bucket with a week of snapshots and change segments."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Final

from benchmarks.helpers.cluster import free_addresses
from benchmarks.helpers.day_of_backups import DAY_S, EVERY_S
from benchmarks.helpers.preloaded_state import CLUSTER, job_name, job_spec
from benchmarks.helpers.scale import scale
from heroctl_core.backup.continuous.capture import build_segment, capture_changes
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.runs.save import write_view
from heroctl_core.backup.storage.factory import open_segment_storage
from heroctl_core.base.codec import pack_canonical
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.snapshot.change_segment import SegmentHeader, encode_segment
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.servers.s3_server import S3Server

SEGMENTS: Final = scale(65_000, small=1160)
SEGMENTS_PER_DAY: Final = scale(DAY_S // EVERY_S, small=150)
LONG_TAIL: Final = SEGMENTS % SEGMENTS_PER_DAY  # segments after the last daily snapshot
SHORT_TAIL: Final = scale(3600 // EVERY_S, small=100)  # A restore announces no shorter replay.
RESTORE: Final = ("snapshot", "restore", "--latest")


def generate_history(directory: Path) -> tuple[list[str], dict[str, bytes]]:
    """Write the snapshots to `directory`, and return the segments.

    Segments before the last daily snapshot are only names; later ones map names to content.
    """
    placeholders = list[str]()
    segments = dict[str, bytes]()
    key = load_key_file(directory / "key")
    machine = StateMachine()
    replicator = InMemoryReplicator(machine=machine)
    journal = machine.ensure_journal()
    start_ms = time.time_ns() // 1_000_000 - SEGMENTS * EVERY_S * 1000
    cluster_id = "0" * 32
    lineage = ((1, "0" * 16),)
    for number in range(SEGMENTS):
        before = machine.revision
        now_ms = start_ms + number * EVERY_S * 1000
        if number % SEGMENTS_PER_DAY == 0 or number == SEGMENTS - SHORT_TAIL:
            position = machine.epoch, before, 1, 1, now_ms, machine.time_ms or now_ms
            header = ManifestHeader(CLUSTER, cluster_id, lineage, *position, "node-1")
            path = directory / f"{number:06}.snapshot"
            audit_head = machine.audit.copy().head()
            write_view(path, machine.view(), header, [key], None, directory, audit_head)
        put = PutJob(job_name(number % 500), pack_canonical(job_spec(number)), {}, None)
        envelope = Envelope(os.urandom(16), now_ms, "bench", "local", put)
        outcome = machine.apply(encode(envelope), Stamp(1, now_ms))
        assert isinstance(outcome, Applied), outcome
        head = SegmentHeader(cluster_id, lineage, machine.epoch, before, machine.revision)
        if number < SEGMENTS - LONG_TAIL:
            placeholders.append(build_segment_name(head, "0" * 64))
            continue
        segment = replace(
            build_segment(capture_changes(replicator, journal, before)), head=head, real_ms=now_ms
        )
        data = encode_segment(segment, None, [key], lambda _: None)
        segments[build_segment_name(head, sha256(data).hexdigest())] = data
    return placeholders, segments


def store_placeholders(bucket: S3Server, names: list[str]) -> None:
    """Upload one object and copy its directory on MinIO's disk, which saves minutes of requests."""
    storage = bucket.storage()
    open_segment_storage(storage).put_bytes(names[0], b"placeholder")
    directory = bucket.directory / bucket.bucket / storage.prefix / "changes"
    content = (directory / names[0] / "xl.meta").read_bytes()  # a small object is inline
    for name in names[1:]:
        (directory / name).mkdir()
        (directory / name / "xl.meta").write_bytes(content)


def write_config(directory: Path, bucket: S3Server) -> Path:
    """Write the server.yaml of a new machine that has the key and can reach the bucket."""
    path = directory / "server.yaml"
    (raft, api) = free_addresses(2)
    path.touch(0o600)
    path.write_text(
        f"cluster: {{name: {CLUSTER}}}\n"
        f"node: {{name: new, data_dir: {directory / 'data'}}}\n"
        f"raft: {{listen: '{raft}'}}\napi: {{listen: '{api}'}}\n"
        f"backup: {{enabled: true, continuous: {{every_s: {EVERY_S}}},"
        f" encryption_key_file: {directory / 'key'}, storage: {bucket.format_yaml_entry()}}}\n"
    )
    return path
