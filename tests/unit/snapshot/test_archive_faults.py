"""Tests for errors while writing or opening archives."""

from __future__ import annotations

import errno
import io
import os
import resource
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.base import portable
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, FileFault, NoKey, NotAnArchive, UsageError, WrongKey
from heroctl_core.snapshot import writer
from heroctl_core.snapshot.archive import Section, open_archive, outline, rewrap
from heroctl_core.snapshot.manifest import ManifestHeader
from tests.harness.backups.archives import Workshop

OTHER = BackupKey(bytes(32), source="other.key")


def test_existing_file_needs_overwrite(workshop: Workshop) -> None:
    workshop.target.write_bytes(b"old")
    with pytest.raises(UsageError, match="already exists"):
        workshop.save()
    assert workshop.target.read_bytes() == b"old"
    workshop.save(overwrite=True)
    outline(workshop.target)
    assert workshop.left_behind() == ["snap.tar.gz"]


@pytest.mark.parametrize("limit", [100, 5_000, 12_000])
def test_full_disk_keeps_the_old_file_and_leaves_no_debris(workshop: Workshop, limit: int) -> None:
    workshop.target.write_bytes(b"old")
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit, before[1]))
    try:
        with pytest.raises(FileFault, match=str(workshop.folder)):
            workshop.save(overwrite=True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert workshop.target.read_bytes() == b"old"
    assert workshop.left_behind() == ["snap.tar.gz"]


@pytest.mark.parametrize(
    "replace_archive",
    [
        lambda workshop: workshop.save(overwrite=True),
        lambda workshop: rewrap(workshop.target, [workshop.key], [OTHER]),
    ],
    ids=["save", "rewrap"],
)
def test_badly_written_file_does_not_replace_a_good_archive(
    workshop: Workshop,
    monkeypatch: pytest.MonkeyPatch,
    replace_archive: Callable[[Workshop], object],
) -> None:
    """The page cache hides the damage, so the file must be read back from the disk."""

    def reveal_bad_sector(fd: int) -> None:
        os.pwrite(fd, bytes(512), 512)

    workshop.save()
    intact = workshop.target.read_bytes()
    monkeypatch.setattr(portable, "evict_from_page_cache", reveal_bad_sector)
    with pytest.raises(Damaged):
        replace_archive(workshop)
    assert workshop.target.read_bytes() == intact
    assert workshop.left_behind() == ["snap.tar.gz"]


def test_truncated_spool_fails_the_save(
    workshop: Workshop, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = [b""] * 100  # A writer that kept reading would exhaust these instead of hanging.
    monkeypatch.setattr(portable, "read_at", lambda *_: reads.pop())
    with pytest.raises(FileFault, match="spool file became shorter"):
        workshop.save()
    assert workshop.left_behind() == []


def test_section_too_large_for_tar_is_named(
    workshop: Workshop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "SIZE_MAX", 200)
    with pytest.raises(UsageError, match=r"section jobs .* the limit is 200"):
        workshop.save()
    assert workshop.left_behind() == []


def test_broken_stream_is_named_in_the_error(workshop: Workshop) -> None:

    class Broken(io.BytesIO):
        name = "<stdout>"

        def write(self, data: Any) -> int:
            raise OSError(errno.EPIPE, "Broken pipe")

    with pytest.raises(FileFault, match="<stdout>: broken pipe"):
        workshop.save(Broken())


def test_error_from_the_row_iterator_leaves_nothing(workshop: Workshop) -> None:

    def rows() -> Iterator[tuple[str, bytes]]:
        yield "job-1", b"x"
        raise RuntimeError("view is gone")

    sections = workshop.sections()
    sections[1] = Section("jobs", 1, rows(), 2)
    with pytest.raises(RuntimeError, match="view is gone"):
        workshop.save(sections=sections)
    assert workshop.left_behind() == []


def test_save_without_a_key_is_refused(workshop: Workshop) -> None:
    with pytest.raises(NoKey, match="not requested"):
        workshop.save(wrappers=[])
    with pytest.raises(UsageError, match="cannot be combined"):
        workshop.save(unencrypted=True)
    assert workshop.left_behind() == []


def test_unencrypted_needs_opt_in_to_write_and_to_read(workshop: Workshop) -> None:
    workshop.save(wrappers=[], unencrypted=True)
    with pytest.raises(NoKey, match="not encrypted") as caught:
        open_archive(workshop.target, [workshop.key])
    assert "--unencrypted" in str(caught.value.hint)
    with open_archive(workshop.target, [], allow_unencrypted=True) as archive:
        assert list(archive.records("jobs")) == workshop.rows("jobs")
    assert outline(workshop.target).key_ids == ()


def test_wrong_key_error_names_needed_and_given_ids(workshop: Workshop) -> None:
    workshop.save()
    with pytest.raises(WrongKey, match=rf"{workshop.key.key_id}.*{OTHER.key_id} \(other\.key\)"):
        open_archive(workshop.target, [OTHER])
    with pytest.raises(NoKey, match=workshop.key.key_id):
        open_archive(workshop.target, [])


@pytest.mark.parametrize("keys", [[], [OTHER]])
def test_damage_is_reported_before_a_wrong_key(workshop: Workshop, keys: list[BackupKey]) -> None:
    workshop.save()
    data = bytearray(workshop.target.read_bytes())
    data[-3000] ^= 1
    workshop.target.write_bytes(data)
    with pytest.raises(Damaged):
        open_archive(workshop.target, keys)


def test_directory_fifo_and_missing_file_are_rejected(workshop: Workshop) -> None:
    os.mkfifo(workshop.folder / "pipe")
    for name in ("spool", "pipe"):
        with pytest.raises(NotAnArchive, match="not a regular file"):
            outline(workshop.folder / name)
    with pytest.raises(FileFault, match=r"missing\.tar\.gz: no such file"):
        outline(workshop.folder / "missing.tar.gz")


@pytest.mark.parametrize("encrypted", [True, False])
def test_file_changed_after_verification_yields_no_records(
    workshop: Workshop, encrypted: bool
) -> None:
    noise = os.urandom(20_000)  # zstd stores this uncompressed.
    workshop.tables["jobs"].put("noise", noise)
    workshop.save(**{} if encrypted else {"wrappers": [], "unencrypted": True})
    with open_archive(workshop.target, [workshop.key], allow_unencrypted=True) as archive:
        archive.verify()
        data = bytearray(workshop.target.read_bytes())
        at = data.index(b"sections/03-secrets") - 5000
        assert encrypted or data[at : at + 100] in noise
        data[at] ^= 1
        workshop.target.write_bytes(data)
        with pytest.raises(Damaged, match="02-jobs"):
            next(archive.records("jobs"))
        os.truncate(workshop.target, 2000)
        with pytest.raises(Damaged, match="changed while it was read"):
            next(archive.records("secrets"))


def test_replacing_the_path_does_not_affect_an_open_archive(workshop: Workshop) -> None:
    workshop.save()
    with open_archive(workshop.target, [workshop.key]) as archive:
        archive.verify()
        os.replace(workshop.folder / "backup.key", workshop.target)
        assert list(archive.records("jobs")) == workshop.rows("jobs")


@pytest.mark.parametrize(
    "change",
    [
        {"cluster_name": "x" * 5000},
        {"cluster_name": "a\x1b[2Jb"},
        {"revision": -1},
        {"revision": 2**63},
        {"created_ms": -1},
        {"created_ms": 8**11 * 1000},
        {"lineage": ((0, "x"),)},
        {"node": "\ud800"},
    ],
)
def test_invalid_header_is_not_written(
    workshop: Workshop, make_header: Callable[..., ManifestHeader], change: dict[str, Any]
) -> None:
    with pytest.raises(UsageError, match="cannot save the snapshot"):
        workshop.save(header=make_header(**change))
    assert workshop.left_behind() == []


@pytest.mark.parametrize("level", [0, 20])
def test_invalid_compression_level_is_rejected(
    workshop: Workshop, make_header: Callable[..., ManifestHeader], level: int
) -> None:
    """Levels above 19 need more memory than readers give."""
    with pytest.raises(UsageError, match=f"level {level}"):
        workshop.save(header=make_header(compression_level=level))


def test_missing_spool_directory_is_named(workshop: Workshop) -> None:
    workshop.spool.rmdir()
    with pytest.raises(FileFault, match="spool: no such file"):
        workshop.save()
    assert workshop.left_behind() == []


def test_missing_target_directory_is_named(workshop: Workshop) -> None:
    with pytest.raises(FileFault, match=r"no/snap\.tar\.gz: no such file"):
        workshop.save(Path(workshop.folder / "no" / "snap.tar.gz"))
