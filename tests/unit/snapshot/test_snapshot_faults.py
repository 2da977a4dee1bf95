"""Archives that cannot be written or opened: which error says so, and nothing is left behind."""

from __future__ import annotations

import errno
import io
import os
import resource
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, FileFault, NoKey, NotAnArchive, UsageError, WrongKey
from heroctl_core.snapshot.archive import Section, open_archive, outline
from heroctl_core.snapshot.manifest import ManifestHeader

if TYPE_CHECKING:
    from conftest import Workshop

OTHER = BackupKey(bytes(32), source="other.key")


def test_an_existing_file_needs_the_word(workshop: Workshop) -> None:
    """Without overwrite it stays as it is."""
    workshop.target.write_bytes(b"old")
    with pytest.raises(UsageError, match="already exists"):
        workshop.save()
    assert workshop.target.read_bytes() == b"old"
    workshop.save(overwrite=True)
    outline(workshop.target)
    assert workshop.left_behind() == ["snap.tar.gz"]


@pytest.mark.parametrize("limit", [100, 5_000, 12_000])
def test_a_disk_that_is_full(workshop: Workshop, limit: int) -> None:
    """Wherever it happens, the error names a path, nothing is left, and an old file stays."""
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


def test_a_stream_that_breaks(workshop: Workshop) -> None:
    """The error names the stream, not the spool."""

    class Broken(io.BytesIO):
        name = "<stdout>"

        def write(self, data: Any) -> int:
            raise OSError(errno.EPIPE, "Broken pipe")

    with pytest.raises(FileFault, match="<stdout>: broken pipe"):
        workshop.save(Broken())


def test_rows_that_fail_leave_nothing(workshop: Workshop) -> None:
    """An error of the caller's rows comes through as it is."""

    def rows() -> Iterator[tuple[str, bytes]]:
        yield "job-1", b"x"
        raise RuntimeError("view is gone")

    sections = workshop.sections()
    sections[1] = Section("jobs", 1, rows(), 2)
    with pytest.raises(RuntimeError, match="view is gone"):
        workshop.save(sections=sections)
    assert workshop.left_behind() == []


def test_no_key_means_no_archive(workshop: Workshop) -> None:
    """Without a key nothing is written in the clear by accident."""
    with pytest.raises(NoKey, match="not requested"):
        workshop.save(wrappers=[])
    with pytest.raises(UsageError, match="cannot be combined"):
        workshop.save(unencrypted=True)
    assert workshop.left_behind() == []


def test_an_unencrypted_archive_needs_the_word_twice(workshop: Workshop) -> None:
    """On writing and on reading."""
    workshop.save(wrappers=[], unencrypted=True)
    with pytest.raises(NoKey, match="not encrypted") as caught:
        open_archive(workshop.target, [workshop.key])
    assert "--unencrypted" in str(caught.value.hint)
    with open_archive(workshop.target, [], allow_unencrypted=True) as archive:
        assert list(archive.records("jobs")) == workshop.rows("jobs")
    assert outline(workshop.target).key_ids == ()


def test_a_wrong_key_names_both_sides(workshop: Workshop) -> None:
    """Which ids the archive needs and which the files have; without a key, which it needs."""
    workshop.save()
    with pytest.raises(WrongKey, match=rf"{workshop.key.key_id}.*{OTHER.key_id} \(other\.key\)"):
        open_archive(workshop.target, [OTHER])
    with pytest.raises(NoKey, match=workshop.key.key_id):
        open_archive(workshop.target, [])


@pytest.mark.parametrize("keys", [[], [OTHER]])
def test_damage_is_found_before_the_key_is_blamed(
    workshop: Workshop, keys: list[BackupKey]
) -> None:
    """A wrong key of a damaged archive is told as damage."""
    workshop.save()
    data = bytearray(workshop.target.read_bytes())
    data[-3000] ^= 1
    workshop.target.write_bytes(data)
    with pytest.raises(Damaged):
        open_archive(workshop.target, keys)


def test_what_is_no_file(workshop: Workshop) -> None:
    """A folder, a pipe and nothing at all; none of them is waited for."""
    os.mkfifo(workshop.folder / "pipe")
    for name in ("spool", "pipe"):
        with pytest.raises(NotAnArchive, match="not a regular file"):
            outline(workshop.folder / name)
    with pytest.raises(FileFault, match=r"missing\.tar\.gz: no such file"):
        outline(workshop.folder / "missing.tar.gz")


@pytest.mark.parametrize("encrypted", [True, False])
def test_a_file_that_changes_after_it_was_verified(workshop: Workshop, encrypted: bool) -> None:
    """Not one record of the changed bytes is given out, also when nothing else would show it."""
    noise = os.urandom(20_000)  # stands in the file as it is: zstd cannot compress it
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


def test_a_replaced_file_is_not_seen(workshop: Workshop) -> None:
    """Everything comes from the one descriptor that was verified."""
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
def test_a_header_that_no_reader_takes_is_not_written(
    workshop: Workshop, make_header: Callable[..., ManifestHeader], change: dict[str, Any]
) -> None:
    """The refusal names the field."""
    with pytest.raises(UsageError, match="cannot save the snapshot"):
        workshop.save(header=make_header(**change))
    assert workshop.left_behind() == []


@pytest.mark.parametrize("level", [0, 20])
def test_a_level_of_compression_that_does_not_exist(
    workshop: Workshop, make_header: Callable[..., ManifestHeader], level: int
) -> None:
    """Levels above 19 need more memory than readers give."""
    with pytest.raises(UsageError, match=f"level {level}"):
        workshop.save(header=make_header(compression_level=level))


def test_a_spool_that_is_not_there(workshop: Workshop) -> None:
    """The error names the spool folder."""
    workshop.spool.rmdir()
    with pytest.raises(FileFault, match="spool: no such file"):
        workshop.save()
    assert workshop.left_behind() == []


def test_a_target_without_a_folder(workshop: Workshop) -> None:
    """The error names the target."""
    with pytest.raises(FileFault, match=r"no/snap\.tar\.gz: no such file"):
        workshop.save(Path(workshop.folder / "no" / "snap.tar.gz"))
