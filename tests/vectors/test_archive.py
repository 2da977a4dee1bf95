"""Every release must open the valid vectors, and refuse damaged ones at the right stage."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core import errors
from heroctl_core.base.codec import unpack
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.snapshot.archive import open_archive, outline
from tests.vectors.make import BAD, DAMAGED, FOLDER, GOOD, STAGES, Case
from tests.vectors.vector_parts import HEADER, KEY, KEYRING, rows_of

OUTSIDE = STAGES[: STAGES.index("chunk")]  # These stages run before anything is decoded.


def read_all(path: Path) -> None:
    """Open and verify an archive as a restore does."""
    with open_archive(path, [KEY]) as archive:
        for entry in archive.manifest.sections:
            list(archive.records(entry.name))


@pytest.mark.parametrize("what", GOOD)
def test_valid_archive_returns_its_records(what: str) -> None:
    path = FOLDER / f"good-{what}.tar.gz"
    assert outline(path).manifest.header == HEADER
    with open_archive(path, [KEY], allow_unencrypted=what == "unencrypted") as archive:
        rows = {
            entry.name: list(archive.records(entry.name)) for entry in archive.manifest.sections
        }
        assert archive.audit_head() == (bytes(range(32)) if what == "audit-head" else b"")
    expected = rows_of(keyring=rows["keyring"][0][1])
    assert {name: rows[name] for name in expected} == expected
    assert rows.get("ext-billing") == ([("invoice/1", b"\x01")] if what == "extension" else None)


def test_secrets_open_with_only_archive_and_backup_key() -> None:
    with open_archive(FOLDER / "good-encrypted.tar.gz", [KEY]) as archive:
        [(_, exported)] = archive.records("keyring")
        [(name, row)] = archive.records("secrets")
    assert Keyring.load(exported) == KEYRING
    assert Keyring.load(exported).open(name, unpack(row)["sealed"]) == b"correct horse"


@pytest.mark.parametrize("case", BAD, ids=lambda case: case.file_name)
def test_damaged_archive_is_refused_at_its_stage(case: Case) -> None:
    kind = getattr(errors, case.error)
    path = DAMAGED / case.file_name
    if case.stage in OUTSIDE:
        with pytest.raises(errors.ArchiveError) as caught:
            open_archive(path, [KEY])
    else:
        with open_archive(path, [KEY]) as archive, pytest.raises(errors.ArchiveError) as caught:
            archive.verify()
    assert type(caught.value) is kind
    assert case.words in caught.value.message
    assert str(path) in caught.value.message
    assert caught.value.hint


@pytest.mark.parametrize("case", BAD, ids=lambda case: case.file_name)
def test_damaged_archive_yields_no_record(case: Case) -> None:
    with pytest.raises(errors.ArchiveError):
        for section in ("keyring", "jobs", "secrets", "digests"):
            with open_archive(DAMAGED / case.file_name, [KEY]) as archive:
                next(archive.records(section))
                pytest.fail("a record came out")


@pytest.mark.slow
@pytest.mark.parametrize("case", BAD, ids=lambda case: case.file_name)
def test_regenerated_archive_fails_like_committed_one(case: Case, tmp_path: Path) -> None:
    path = tmp_path / case.file_name
    path.write_bytes(case.make())
    with pytest.raises(getattr(errors, case.error)):
        read_all(path)


def test_every_file_has_a_case() -> None:
    named = {f"good-{what}.tar.gz" for what in GOOD}
    assert {path.name for path in FOLDER.glob("*.tar.gz")} == named
    assert {path.name for path in DAMAGED.iterdir()} == {case.file_name for case in BAD}
    assert {case.stage for case in BAD} == set(STAGES)
