"""A process that has verified an archive finds the same damage as one that has not."""

from __future__ import annotations

import errno
import gzip
import os
import random
import threading
from collections import deque
from contextlib import suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256

import pytest

from heroctl_core import limits
from heroctl_core.base import portable
from heroctl_core.base.threads.second_core import INLINE_BYTES
from heroctl_core.errors import ArchiveError, Damaged, FileFault
from heroctl_core.snapshot import envelope
from heroctl_core.snapshot.archive import hash_archive_file, open_archive, outline
from heroctl_core.snapshot.container import ContainerWriter, GzipWriter
from tests.harness.polling import wait
from tests.harness.work import measure_peak_bytes

ROW_BYTES = 100_000
READS_MAX = 60


def add_large_rows(workshop):
    """Make the archive so large that other threads take part in writing and reading it."""
    generator = random.Random(1)
    for number in range(2 * INLINE_BYTES // ROW_BYTES):
        workshop.tables["jobs"].put(f"large-{number}", generator.randbytes(ROW_BYTES))


def verify(workshop):
    with open_archive(workshop.target, [workshop.key], allow_unencrypted=True) as archive:
        archive.verify()


def find_error(workshop):
    with pytest.raises(ArchiveError) as caught:
        verify(workshop)
    return caught.type, str(caught.value)


def overwrite_silently(path, data):
    """Change a file as a failing disk does, keeping its inode and its modification time."""
    before = path.stat()
    path.write_bytes(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def damage_bytes(data, count):
    for offset in (*range(0, len(data), len(data) // count), len(data) - 1):
        yield data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]
    yield data[:-1]
    yield data + b"\0"


def pack_gzip(content):
    chunks = []
    writer = GzipWriter(chunks.append)
    writer.feed(content)
    writer.finish()
    return b"".join(chunks)


@pytest.mark.parametrize("form", ["encrypted", "unencrypted", "plain tar", "valid gzip", "large"])
def test_any_change_gives_the_error_of_a_new_process(workshop, monkeypatch, form):
    if form == "large":
        add_large_rows(workshop)
    workshop.save(**({"wrappers": [], "unencrypted": True} if form == "unencrypted" else {}))
    intact = workshop.target.read_bytes()
    if form == "plain tar":
        intact = gzip.decompress(intact)
    variants = damage_bytes(intact, 3 if form == "large" else 40)
    if form == "valid gzip":
        variants = map(pack_gzip, damage_bytes(gzip.decompress(intact), 40))
    for damaged in variants:
        overwrite_silently(workshop.target, intact)
        verify(workshop)
        overwrite_silently(workshop.target, damaged)
        errors = {find_error(workshop), find_error(workshop)}
        with monkeypatch.context() as new_process:
            new_process.setattr(envelope, "_intact", deque())
            assert errors == {find_error(workshop)}


def test_one_wrong_read_during_the_first_opening_is_not_remembered(workshop, monkeypatch):
    workshop.save()
    intact = gzip.decompress(workshop.target.read_bytes())
    forged = intact.replace(b"node-1", b"node-2")
    reads = []

    def read_at(wrong_read, _fd, length, offset):
        reads.append(offset)
        return (forged if len(reads) == wrong_read else intact)[offset : offset + length]

    for wrong_read in range(READS_MAX):
        reads.clear()
        monkeypatch.setattr(envelope, "_intact", deque())
        workshop.target.write_bytes(intact)
        with monkeypatch.context() as disk, suppress(Damaged):
            disk.setattr(portable, "read_at", partial(read_at, wrong_read))
            outline(workshop.target)
        assert len(reads) < READS_MAX
        assert outline(workshop.target).manifest.header.node == "node-1"
        workshop.target.write_bytes(forged)
        with pytest.raises(Damaged):
            outline(workshop.target)


def test_change_after_opening_a_verified_archive_is_found(workshop):
    workshop.save()
    with open_archive(workshop.target, [workshop.key]) as archive:
        overwrite_silently(workshop.target, bytes(workshop.target.stat().st_size))
        with pytest.raises(Damaged, match="tag mismatch"):
            archive.verify()


def test_record_checks_run_for_a_verified_archive(workshop):
    workshop.save()
    checked = {}
    with open_archive(workshop.target, [workshop.key]) as archive:
        archive.verify(checks={"jobs": checked.__setitem__})
    assert checked == dict(workshop.rows("jobs"))


def save_with_corrupt_jobs(workshop, **options):
    sections = workshop.sections()
    sections[1] = replace(sections[1], fingerprint=1)
    workshop.save(sections=sections, **options)


def test_partial_verifications_do_not_vouch_for_other_rows(workshop):
    save_with_corrupt_jobs(workshop, is_loaded_next=True)
    with open_archive(workshop.target, [workshop.key]) as archive:
        archive.verify_section("acl")
        assert list(archive.records("acl")) == workshop.rows("acl")
        with pytest.raises(Damaged, match="section jobs: fingerprint"):
            archive.verify_section("jobs")
        with pytest.raises(Damaged, match="section jobs: fingerprint"):
            next(archive.records("jobs"))
    assert "section jobs: fingerprint" in find_error(workshop)[1]


def test_caller_that_hashes_the_rows_itself_finds_corruption(workshop):
    """A restore does so while it loads them."""
    save_with_corrupt_jobs(workshop, is_loaded_next=True)
    fingerprints = {section.name: section.fingerprint for section in workshop.sections()}
    with (
        open_archive(workshop.target, [workshop.key]) as archive,
        pytest.raises(Damaged, match="section jobs: fingerprint"),
    ):
        archive.verify_fingerprints(fingerprints)


@pytest.mark.parametrize(
    "options", [{}, {"is_loaded_next": True, "checks": {"jobs": lambda key, row: None}}]
)
def test_read_back_finds_corrupt_memory(workshop, options):
    with pytest.raises(Damaged, match="section jobs: fingerprint"):
        save_with_corrupt_jobs(workshop, **options)
    assert workshop.left_behind() == []


def test_digest_is_that_of_the_file_whatever_it_holds(workshop):
    workshop.save()
    intact = workshop.target.read_bytes()
    for data in (intact, gzip.decompress(intact), *damage_bytes(intact, 2), b"", b"<html>"):
        workshop.target.write_bytes(data)
        assert hash_archive_file(workshop.target) == sha256(data).hexdigest()


def test_oversized_manifest_is_refused_without_being_loaded(workshop):
    size_bytes = 12 * limits.ARCHIVE_JSON_BYTES
    with workshop.target.open("wb") as file:
        container = ContainerWriter(file.write, time_s=0)
        container.write_member("manifest.json", size_bytes, [bytes(size_bytes)])
        container.finish()
    assert measure_peak_bytes(lambda: find_error(workshop)) < size_bytes


def test_large_archive_round_trips_and_leaves_no_thread(workshop):
    add_large_rows(workshop)
    threads = set(threading.enumerate())
    saved = workshop.save()
    assert saved.sha256 == sha256(workshop.target.read_bytes()).hexdigest()
    rows = workshop.rows("jobs")
    with open_archive(workshop.target, [workshop.key]) as archive:
        assert list(archive.records("jobs")) == rows
        assert rows[-20] in archive.records("jobs")  # This abandons the section before its end.
    wait(lambda: set(threading.enumerate()) <= threads)


def test_failed_sync_on_the_second_thread_fails_the_save(workshop, monkeypatch):
    caller = threading.current_thread()

    def fail_in_background(fd):
        if threading.current_thread() is not caller:
            raise OSError(errno.EIO, "Input/output error")

    add_large_rows(workshop)
    monkeypatch.setattr(portable, "sync_data", fail_in_background)
    with pytest.raises(FileFault, match="input/output error"):
        workshop.save()
    assert workshop.left_behind() == []
