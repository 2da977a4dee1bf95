"""Tests for writing, loading and verifying Raft snapshots."""

from __future__ import annotations

import hashlib
import os
import threading
import tracemalloc
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import limits
from heroctl_core.base.threads import second_core
from heroctl_core.errors import Damaged, FileFault, UnsupportedVersion
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.snapshots import format as dump_format
from heroctl_core.raft.snapshots.writer import (
    is_dump_name,
    load_dump,
    make_dump_name,
    write_dump,
)
from heroctl_core.state.commands import PutJob, PutSecret
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from tests.harness.example_counts import sample_cases

LINEAGE = (Generation(1, "aaaabbbbccccdddd"), Generation(2, "1234567890abcdef"))
T0 = 1_780_000_000_000


def no_pause() -> None:
    """Do nothing, because no other thread needs the GIL."""


def machine_with(jobs: int, *, size: int = 50) -> StateMachine:
    machine = StateMachine()
    for n in range(jobs):
        spec = b"\x81\xa5image" + b"\xda" + size.to_bytes(2) + b"x" * size
        put(machine, n + 1, PutJob(f"job-{n}", spec, {}, None))
    put(machine, jobs + 1, PutSecret("password", b"sealed bytes", {}, None))
    return machine


def put(machine: StateMachine, number: int, command: PutJob | PutSecret) -> None:
    envelope = Envelope(number.to_bytes(16), T0 + number, "root", "test", command)
    outcome = machine.apply(encode(envelope), Stamp(number + 1, T0 + number))
    assert isinstance(outcome, Applied), outcome


def write_test_dump(
    folder: Path, machine: StateMachine, *, index: int = 9, term: int = 3
) -> DumpRef:
    return write_dump(
        folder,
        lineage=LINEAGE,
        index=index,
        term=term,
        configuration=b"the configuration",
        state=machine.dump(),
        pause=no_pause,
    )


def test_name_has_generation_restore_id_index_and_term() -> None:
    name = make_dump_name(LINEAGE, 9, 3)
    assert name == "2-12345678-9-3.dump"
    assert is_dump_name(name)
    for wrong in ("../2-12345678-9-3.dump", "2-12345678-9-3.dump.partial", "", "a/b", "x.dump"):
        assert not is_dump_name(wrong)


@pytest.mark.parametrize(("jobs", "size"), [(0, 1), (3, 50), (700, 5000)])
def test_snapshot_round_trips_the_whole_state(tmp_path: Path, jobs: int, size: int) -> None:
    machine = machine_with(jobs, size=size)
    ref = write_test_dump(tmp_path, machine)
    assert (ref.index, ref.term, ref.name) == (9, 3, "2-12345678-9-3.dump")
    assert ref.sha256 == hashlib.sha256((tmp_path / ref.name).read_bytes()).hexdigest()
    loaded = load_dump(tmp_path, ref, LINEAGE, pause=no_pause)
    copy = loaded.machine
    assert list(copy.view().rows()) == list(machine.view().rows())
    assert (copy.revision, copy.epoch, copy.time_ms) == (
        machine.revision,
        machine.epoch,
        machine.time_ms,
    )
    assert copy.dump().requests.to_bytes() == machine.dump().requests.to_bytes()
    assert copy.audit.to_bytes() == machine.audit.to_bytes()
    assert copy.audit.number == jobs + 1
    assert loaded.header.configuration == b"the configuration"


def test_large_snapshot_is_read_in_small_frames(tmp_path: Path) -> None:
    """This keeps memory use close to the size of the rows."""
    ref = write_test_dump(tmp_path, machine_with(700, size=5000))
    longest: list[int] = []
    with (tmp_path / ref.name).open("rb") as file:

        def read(length: int) -> bytes:
            longest.append(length)
            return file.read(length)

        reader = dump_format.DumpReader(read, "x", no_pause)
        reader.read_request_table()
        reader.read_audit_log()
        assert sum(1 for _ in reader.iter_rows()) == 701
    assert sum(longest) > limits.MIB
    assert max(longest) < limits.MIB + limits.ROW_BYTES


@pytest.mark.slow
def test_request_table_is_written_and_verified_without_a_copy_in_memory(tmp_path: Path) -> None:
    machine = StateMachine()
    for number in range(limits.REQUEST_IDS):
        machine._requests.record(number.to_bytes(16), T0, T0, Applied(number))
    tracemalloc.start()
    try:
        ref = write_test_dump(tmp_path, machine)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < (tmp_path / ref.name).stat().st_size / 2
    loaded = load_dump(tmp_path, ref, LINEAGE, pause=no_pause).machine
    assert loaded.dump().requests.to_bytes() == machine.dump().requests.to_bytes()


def test_hash_that_falls_behind_holds_only_a_few_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(second_core, "INLINE_BYTES", 0)
    tracemalloc.start()
    try:
        with closing(second_core.BackgroundSha256()) as digest:
            for _ in range(100):
                digest.update(bytes(dump_format.FRAME_BYTES))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 * second_core.BLOCK_BYTES


def test_hash_keeps_no_chunk_that_could_fragment_the_heap(monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller can reuse its buffer, because the thread reads only copies."""
    monkeypatch.setattr(second_core, "INLINE_BYTES", 0)
    expected = hashlib.sha256()
    chunk = bytearray()
    with closing(second_core.BackgroundSha256()) as digest:
        for number in range(40):
            chunk[:] = bytes([number]) * (300_000 - 7_000 * number)
            expected.update(chunk)
            digest.update(chunk)
        assert digest.hexdigest() == expected.hexdigest()


def test_writer_pauses_at_least_every_500_rows(tmp_path: Path) -> None:
    pauses: list[int] = []
    write_dump(
        tmp_path,
        lineage=LINEAGE,
        index=2,
        term=1,
        configuration=b"",
        state=machine_with(5000, size=1).dump(),
        pause=lambda: pauses.append(1),
    )
    assert len(pauses) > 2 * 5000 / 500


def test_every_flipped_byte_is_detected(tmp_path: Path) -> None:
    ref = write_test_dump(tmp_path, machine_with(2))
    path = tmp_path / ref.name
    whole = path.read_bytes()
    for at in sample_cases(range(len(whole))):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 4]) + whole[at + 1 :])
        with pytest.raises(Damaged, match=r"2-12345678-9-3\.dump: its sha256 is"):
            load_dump(tmp_path, ref, LINEAGE, pause=no_pause)


@pytest.mark.parametrize("damaged", ["nothing", "first frame", "last frame", "end"])
def test_hash_on_a_second_thread_covers_the_whole_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damaged: str
) -> None:
    """A wrong hash is reported instead of the decoding error, and the thread always ends."""
    monkeypatch.setattr(second_core, "INLINE_BYTES", 100)
    monkeypatch.setattr(second_core, "BLOCK_BYTES", 200)
    monkeypatch.setattr(dump_format, "FRAME_BYTES", 100)
    ref = write_test_dump(tmp_path, machine_with(40))
    path = tmp_path / ref.name
    content = bytearray(path.read_bytes())
    assert ref.sha256 == hashlib.sha256(content).hexdigest()
    if damaged == "nothing":
        assert load_dump(tmp_path, ref, LINEAGE, pause=no_pause).machine.count("jobs") == 40
    else:
        content[{"first frame": 30, "last frame": -20, "end": -1}[damaged]] ^= 4
        path.write_bytes(content)
        with pytest.raises(Damaged, match=f"sha256 is {hashlib.sha256(content).hexdigest()[:16]}"):
            load_dump(tmp_path, ref, LINEAGE, pause=no_pause)
    assert not [thread for thread in threading.enumerate() if "heroctl-hash" in thread.name]


def with_file_digest(path: Path, ref: DumpRef) -> DumpRef:
    """Return `ref` with the digest of the modified file, so that only the content is wrong."""
    return replace(ref, sha256=hashlib.sha256(path.read_bytes()).hexdigest())


def test_every_truncation_is_detected_without_the_digest(tmp_path: Path) -> None:
    ref = write_test_dump(tmp_path, machine_with(2))
    path = tmp_path / ref.name
    whole = path.read_bytes()
    for size in sample_cases(range(len(whole))):
        path.write_bytes(whole[:size])
        with pytest.raises(Damaged):
            load_dump(tmp_path, with_file_digest(path, ref), LINEAGE, pause=no_pause)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda whole: whole[:-20] + b"\x99" + whole[-19:], "checksum mismatch"),
        (lambda whole: whole + b"\0", "unexpected data after the end marker"),
        (lambda whole: b"SQLite format 3\0" + whole, "is not a Raft snapshot"),
        (lambda whole: b"", "the file ends 13 bytes too early"),
        (lambda whole: whole[:13] + b"\xff" * 8, "a frame of 4294967295 bytes"),
        (lambda whole: whole[:13] + bytes(8), "the header is missing"),
    ],
)
def test_bad_content_with_a_matching_digest_is_rejected(
    tmp_path: Path, change: object, words: str
) -> None:
    assert callable(change)
    ref = write_test_dump(tmp_path, machine_with(2))
    path = tmp_path / ref.name
    path.write_bytes(change(path.read_bytes()))
    with pytest.raises(Damaged, match=words):
        load_dump(tmp_path, with_file_digest(path, ref), LINEAGE, pause=no_pause)


def test_rows_that_contradict_the_header_are_never_published(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = machine_with(3)
    state = machine.dump()
    rows = state.view.tables["jobs"]
    object.__setattr__(rows, "fingerprint", rows.fingerprint + 1)
    with pytest.raises(Damaged, match="the fingerprint of jobs does not match"):
        write_dump(
            tmp_path,
            lineage=LINEAGE,
            index=9,
            term=3,
            configuration=b"",
            state=state,
            pause=no_pause,
        )
    assert list(tmp_path.iterdir()) == []
    state = machine.dump()  # The first dump has released its rows.
    rows = state.view.tables["jobs"]
    object.__setattr__(rows, "count", rows.count + 1)
    with pytest.raises(Damaged, match="3 rows in jobs, the header says 4"):
        write_dump(
            tmp_path,
            lineage=LINEAGE,
            index=9,
            term=3,
            configuration=b"",
            state=state,
            pause=no_pause,
        )


def test_fresh_rows_are_counted_on_read_back(tmp_path: Path) -> None:
    """They are not hashed again, but the file must contain all of them."""
    state = machine_with(3).dump()
    rows = state.view.tables["jobs"]
    object.__setattr__(rows, "count", rows.count + 1)
    with pytest.raises(Damaged, match="3 rows in jobs, the header says 4"):
        write_dump(
            tmp_path,
            lineage=LINEAGE,
            index=9,
            term=3,
            configuration=b"",
            state=state,
            is_fresh=True,
        )
    assert list(tmp_path.iterdir()) == []


def test_rows_of_a_received_snapshot_are_hashed(tmp_path: Path) -> None:
    """Its digest only shows that the transfer was complete."""
    state = machine_with(3).dump()
    rows = state.view.tables["jobs"]
    object.__setattr__(rows, "fingerprint", rows.fingerprint + 1)
    ref = write_dump(
        tmp_path,
        lineage=LINEAGE,
        index=9,
        term=3,
        configuration=b"",
        state=state,
        is_fresh=True,
    )
    with pytest.raises(Damaged, match="the fingerprint of jobs does not match"):
        load_dump(tmp_path, ref, LINEAGE, is_known=False)


def test_snapshot_that_reads_back_differently_is_discarded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = write_test_dump(tmp_path, machine_with(1), index=5)
    real = os.pread

    def spoiled(fd: int, length: int, offset: int) -> bytes:
        data = real(fd, length, offset)
        return data[:-1] + bytes([data[-1] ^ 1]) if offset == 0 and data else data

    monkeypatch.setattr(os, "pread", spoiled)
    with pytest.raises(Damaged, match="its sha256 is"):
        write_test_dump(tmp_path, machine_with(2))
    assert [path.name for path in tmp_path.iterdir()] == [old.name]


@pytest.mark.parametrize(
    ("ref", "lineage", "words"),
    [
        ({"index": 8}, LINEAGE, "it has index 9 term 3, expected index 8 term 3"),
        ({"term": 4}, LINEAGE, "it has index 9 term 3, expected index 9 term 4"),
        ({}, LINEAGE[:1], "belongs to another generation"),
        ({}, (*LINEAGE[:1], Generation(2, "ffff")), "belongs to another generation"),
        ({"sha256": "0" * 64}, LINEAGE, "the log says 0000000000000000"),
        ({"name": "2-12345678-10-3.dump"}, LINEAGE, "is missing, and the log needs it"),
    ],
)
def test_snapshot_with_a_mismatched_reference_is_rejected(
    tmp_path: Path, ref: dict[str, object], lineage: tuple[Generation, ...], words: str
) -> None:
    good = write_test_dump(tmp_path, machine_with(1))
    with pytest.raises(Damaged, match=words) as caught:
        load_dump(tmp_path, replace(good, **ref), lineage, pause=no_pause)  # type: ignore[arg-type]
    assert "rejoin as a new member" in str(caught.value.hint)


def test_newer_format_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr(dump_format, "_pack_header", lambda header: {"format": 3})
        with pytest.raises(
            UnsupportedVersion, match="Raft snapshot format 3, this release reads up to 2"
        ):
            write_test_dump(tmp_path, machine_with(1))


def test_write_error_names_the_file(tmp_path: Path) -> None:
    with pytest.raises(FileFault, match=r"2-12345678-9-3\.dump"):
        write_test_dump(tmp_path / "nothing", machine_with(1))
