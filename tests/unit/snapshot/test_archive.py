"""Tests for saving and opening archives."""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import stat
import subprocess
import tracemalloc
from collections.abc import Callable, Iterator
from itertools import pairwise

import pytest

from heroctl_core.base.codec import shard_for_key
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, NotAnArchive, Truncated, UsageError
from heroctl_core.snapshot.archive import Section, open_archive, outline
from heroctl_core.snapshot.sections import RecordEncoder
from tests.harness.backups.archives import Workshop


def test_rows_and_manifest_round_trip(workshop: Workshop) -> None:
    saved = workshop.save()
    with open_archive(workshop.target, [BackupKey(bytes(32)), workshop.key]) as archive:
        for kind in workshop.tables:
            assert list(archive.records(kind)) == workshop.rows(kind)
            assert archive.manifest.records(kind) == len(workshop.rows(kind))
        assert archive.manifest == saved.manifest
        assert archive.audit_head() == b""


def test_digest_and_size_match_the_private_file(workshop: Workshop) -> None:
    saved = workshop.save()
    data = workshop.target.read_bytes()
    assert (saved.size_bytes, saved.sha256) == (len(data), hashlib.sha256(data).hexdigest())
    assert stat.S_IMODE(workshop.target.stat().st_mode) == 0o600
    assert workshop.left_behind() == ["snap.tar.gz"]


def test_outline_needs_no_key(workshop: Workshop) -> None:
    saved = workshop.save()
    seen = outline(workshop.target)
    assert seen.manifest == outline(workshop.target).manifest == saved.manifest
    assert seen.manifest.header.cluster_name == "prod"
    assert seen.manifest.header.created_at == "2026-04-26T03:00:00Z"
    assert seen.key_ids == (workshop.key.key_id,)
    assert (seen.sha256, seen.size_bytes) == (saved.sha256, saved.size_bytes)


def test_output_is_deterministic_only_with_a_fixed_file_key(workshop: Workshop) -> None:
    once = io.BytesIO()
    again = io.BytesIO()
    workshop.save(once, file_key=bytes(32))
    workshop.save(again, file_key=bytes(32))
    assert once.getvalue() == again.getvalue()
    assert workshop.save(io.BytesIO()).sha256 != workshop.save(io.BytesIO()).sha256


def test_archive_can_be_written_to_a_stream(workshop: Workshop) -> None:
    out = io.BytesIO()
    saved = workshop.save(out)
    assert hashlib.sha256(out.getvalue()).hexdigest() == saved.sha256
    assert workshop.left_behind() == []


def test_save_leaves_nothing_in_the_buffer_of_a_stream(workshop: Workshop) -> None:
    with workshop.target.open("wb", buffering=2**20) as stream:
        saved = workshop.save(stream)
        assert workshop.target.stat().st_size == saved.size_bytes


def test_reading_a_descriptor_keeps_its_position(workshop: Workshop) -> None:
    workshop.save()
    with workshop.target.open("rb") as file:
        file.seek(100)
        with open_archive(file.fileno(), [workshop.key]) as archive:
            assert list(archive.records("jobs")) == workshop.rows("jobs")
        assert file.tell() == 100


def test_writer_computes_missing_counts_and_fingerprints(workshop: Workshop) -> None:
    workshop.save(sections=[Section(kind, 1, workshop.rows(kind)) for kind in workshop.tables])
    with open_archive(workshop.target, [workshop.key]) as archive:
        archive.verify()


def test_extension_sections_and_audit_head_round_trip(workshop: Workshop) -> None:
    more = [Section("ext-a", 7, []), Section("ext-b", 1, [("k", b"v")])]
    workshop.save(sections=workshop.sections() + more, audit_head=b"head")
    with open_archive(workshop.target, [workshop.key]) as archive:
        assert list(archive.records("ext-b")) == [("k", b"v")]
        assert archive.manifest.sections[-2].schema_version == 7
        assert archive.audit_head() == b"head"
        with pytest.raises(UsageError, match="no section ext-c"):
            list(archive.records("ext-c"))


@pytest.mark.parametrize(
    "choose",
    [
        lambda sections: sections[:-1],
        lambda sections: sections[::-1],
        lambda sections: [*sections, sections[0]],
        lambda sections: [*sections, Section("rollouts", 1, [])],
        lambda sections: [*sections, Section("ext-b", 1, []), Section("ext-a", 1, [])],
        lambda sections: [*sections, Section("ext-a", 1, []), Section("ext-a", 1, [])],
        lambda sections: [*sections, Section("ext-../x", 1, [])],
        lambda sections: [*sections, Section("digests", 1, [])],
        lambda sections: [*sections, Section("ext-a", 0, [])],
        lambda sections: [*sections, Section("ext-a", 1, iter([]))],
    ],
)
def test_invalid_section_list_is_not_written(
    workshop: Workshop, choose: Callable[[list[Section]], list[Section]]
) -> None:
    with pytest.raises(UsageError):
        workshop.save(sections=choose(workshop.sections()))
    assert workshop.left_behind() == []


@pytest.mark.parametrize("wrong", [199, 201])
def test_wrong_count_is_not_written(workshop: Workshop, wrong: int) -> None:
    sections = workshop.sections()
    sections[1] = Section("jobs", 1, workshop.rows("jobs"), wrong)
    with pytest.raises(UsageError, match=f"200 records, expected {wrong}"):
        workshop.save(sections=sections)
    assert workshop.left_behind() == []


def test_wrong_fingerprint_is_detected_while_saving(workshop: Workshop) -> None:
    sections = workshop.sections()
    sections[1] = Section("jobs", 1, workshop.rows("jobs"), 200, 12345)
    with pytest.raises(Damaged, match="fingerprint"):
        workshop.save(sections=sections)
    assert workshop.left_behind() == []


def test_unordered_rows_are_detected_while_saving(workshop: Workshop) -> None:
    sections = workshop.sections()
    sections[1] = Section("jobs", 1, workshop.rows("jobs")[::-1])
    with pytest.raises(Damaged, match="order"):
        workshop.save(sections=sections)


def test_checks_see_every_record_and_can_abort_the_save(workshop: Workshop) -> None:
    seen = []
    workshop.save(checks={"secrets": lambda key, row: seen.append((key, row))})
    assert seen == workshop.rows("secrets")

    def refuse(key: str, row: bytes) -> None:
        raise Damaged(f"secret {key}: tag mismatch")

    workshop.target.unlink()
    with pytest.raises(Damaged, match="secret secrets/one"):
        workshop.save(checks={"secrets": refuse})
    assert workshop.left_behind() == []


@pytest.mark.parametrize(("key_bytes", "row_bytes"), [(4096, 0), (1, 2**20)])
def test_record_size_limit_is_exact(workshop: Workshop, key_bytes: int, row_bytes: int) -> None:
    record = ("k" * key_bytes, bytes(row_bytes))
    workshop.save(sections=[*workshop.sections(), Section("ext-a", 1, [record])])
    with open_archive(workshop.target, [workshop.key]) as archive:
        assert list(archive.records("ext-a")) == [record]
    longer = ("k" * (key_bytes + (not row_bytes)), bytes(row_bytes + bool(row_bytes)))
    with pytest.raises(Damaged, match="09-ext-a: record 1"):
        workshop.save(
            sections=[*workshop.sections(), Section("ext-a", 1, [longer])], overwrite=True
        )
    outline(workshop.target)


def test_save_pauses_while_writing_and_reading_back(workshop: Workshop) -> None:
    keys = sorted((f"k{i:05d}" for i in range(4096)), key=lambda key: (shard_for_key(key), key))
    sections = [s for s in workshop.sections() if s.name != "jobs"]
    taken: list[str] = []
    done = [0]  # These are the rows consumed at each pause.

    def rows() -> Iterator[tuple[str, bytes]]:
        for key in keys:
            taken.append(key)
            yield key, os.urandom(256)

    sections.insert(1, Section("jobs", 1, rows(), len(keys)))
    workshop.save(sections=sections, pause=lambda: done.append(len(taken)))
    assert max(after - before for before, after in pairwise(done)) <= 1024
    assert done.count(len(keys)) > 9  # Reading back pauses between and within sections.


def test_section_may_span_many_chunks(workshop: Workshop) -> None:
    rows = [(f"k{i}", os.urandom(190 * 1024)) for i in range(20)]
    for key, row in rows:
        workshop.tables["metrics"].put(key, row)
    workshop.save(wrappers=[], unencrypted=True)
    workshop.save(overwrite=True)
    with open_archive(workshop.target, [workshop.key]) as archive:
        assert list(archive.records("metrics")) == workshop.rows("metrics")
        assert sum(len(row) for _, row in rows) > 3 * 2**20


@pytest.mark.slow
def test_memory_stays_bounded(workshop: Workshop) -> None:
    keys = sorted((f"k{i:03d}" for i in range(512)), key=lambda key: (shard_for_key(key), key))
    large = ((key, os.urandom(64) * 2048) for key in keys)
    sections = [s for s in workshop.sections() if s.name != "jobs"]
    sections.insert(1, Section("jobs", 1, large, len(keys)))
    tracemalloc.start()
    try:
        workshop.save(sections=sections)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 24 * 2**20


def test_compressed_output_comes_in_small_chunks() -> None:
    """Encryption copies each chunk several times."""
    rows = [(f"k{i}", os.urandom(190 * 1024)) for i in range(20)]
    assert max(len(chunk) for chunk in RecordEncoder(level=1).encode(rows)) == 2**20


def test_gunzipped_archive_opens_with_the_same_digest(workshop: Workshop) -> None:
    """Browsers may decompress downloads."""
    saved = workshop.save()
    workshop.target.write_bytes(gzip.decompress(workshop.target.read_bytes()))
    seen = outline(workshop.target)
    assert (seen.sha256, seen.size_bytes) == (saved.sha256, saved.size_bytes)
    with open_archive(workshop.target, [workshop.key]) as archive:
        archive.verify()
        assert list(archive.records("jobs")) == workshop.rows("jobs")
    workshop.target.write_bytes(workshop.target.read_bytes()[:-600])
    with pytest.raises(Truncated):
        outline(workshop.target)


@pytest.mark.process
def test_recompressed_archive_hints_at_gunzip(workshop: Workshop) -> None:
    workshop.save()
    workshop.target.write_bytes(gzip.compress(gzip.decompress(workshop.target.read_bytes())))
    with pytest.raises(NotAnArchive) as refused:
        outline(workshop.target)
    assert refused.value.hint and "gunzip it" in refused.value.hint
    subprocess.run(["gunzip", workshop.target], check=True)
    with open_archive(workshop.target.with_suffix(""), [workshop.key]) as archive:
        archive.verify()
