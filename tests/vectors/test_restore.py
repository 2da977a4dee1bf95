"""Whole restores: real snapshots come back, and damaged ones change no data directory."""

from __future__ import annotations

import json
import random
from collections.abc import Iterable, Iterator
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from shutil import copytree
from typing import Any

import pytest

from heroctl_core.backup.runs.save import unwrap_keyring
from heroctl_core.base.codec import unpack
from heroctl_core.crypto.stream import CHUNK_BYTES
from heroctl_core.errors import ArchiveError
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.state.invariants import find_violations
from tests.vectors.corruptions import flip_bit
from tests.vectors.make import BAD, DAMAGED
from tests.vectors.release_files import read_stored_view
from tests.vectors.vector_parts import (
    HEADER,
    KEY,
    OTHER_FILE_KEY,
    RELEASES,
    SAVED,
    archive,
    encode_tar,
    members_of,
    place,
    sign_members,
    wrap_in_gzip,
)

GOOD = archive()
MEMBERS = members_of(GOOD)
LATER = replace(HEADER, revision=42)
_ROWS = [(f"row-{number}", random.Random(number).randbytes(250_000)) for number in range(10)]
BULK = archive(rows={**SAVED, "ext-bulk": sorted(_ROWS, key=place)})  # a section of three chunks


def restore(data: bytes | Path, data_dir: Path) -> ArchiveError | None:
    """Restore an archive, and return its ArchiveError or None."""
    path = data if isinstance(data, Path) else data_dir.with_name("snap.tar.gz")
    if isinstance(data, bytes):
        path.write_bytes(data)
    local = LocalSettings(
        data_dir, [KEY], cluster_name="heroctl"
    )  # An embedded node's default name.
    try:
        with open_restore(path, local, RestoreOptions(), probe=lambda _: []) as opened:
            opened.execute()
    except ArchiveError as error:
        return error
    return None


def read_expected(name: str) -> dict[str, Any]:
    """Return what a release recorded about the state that it saved."""
    return dict(json.loads((RELEASES / f"{name}.json").read_text(encoding="utf-8")))


def hash_tree(folder: Path) -> dict[str, tuple[int, str]]:
    """Return each path's mode and digest, except the lock, which names its last holder."""
    return {
        str(path.relative_to(folder)): (
            path.stat().st_mode,
            sha256(path.read_bytes()).hexdigest() if path.is_file() else "",
        )
        for path in folder.rglob("*")
        if path.name != "lock"
    }


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of a node of the archive's cluster, with a later write."""
    path = tmp_path_factory.mktemp("node") / "data"
    assert restore(GOOD, path) is None
    key_file = path.with_name("key")
    key_file.write_text(read_expected("schema-5")["backup_key"])
    key_file.chmod(0o600)
    with ControlPlane.open(data_dir=path, key_file=key_file) as plane:
        plane.jobs.put("mine", {})
    return path


def check_refused(data_dir: Path, attempts: Iterable[tuple[object, bytes | Path]]) -> None:
    """Assert that each attempt raises ArchiveError and leaves the directory unchanged."""
    before = hash_tree(data_dir)
    for what, data in attempts:
        assert restore(data, data_dir) is not None, what
    assert hash_tree(data_dir) == before


def with_member(name: str, content: bytes) -> Iterator[bytes]:
    """Yield the archive with a replaced member, then also with valid checksums and seal."""
    changed = {**MEMBERS, name: content}
    yield wrap_in_gzip(encode_tar(changed))
    if name not in ("SHA256SUMS", "SEAL"):
        yield sign_members(changed)


@pytest.mark.parametrize("name", sorted(path.stem for path in RELEASES.glob("*.json")))
def test_snapshot_of_each_release_restores_completely(name: str, tmp_path: Path) -> None:
    assert restore(RELEASES / f"{name}.tar.gz", tmp_path / "data") is None
    view = read_stored_view(tmp_path / "data")
    expected = read_expected(name)
    found = {kind: view.fingerprint(kind).to_bytes(32).hex() for kind in expected["fingerprints"]}
    assert found == expected["fingerprints"]
    assert set(view.kinds) - found.keys() == {"keyring", "backups"}
    assert sorted(dict(view.items("backups"))) == ["former-size", "hold", "missed", "restored"]
    assert not find_violations(view)
    keyring = unwrap_keyring(view, [KEY])
    assert keyring is not None
    fields = {secret: unpack(row) for secret, row in view.items("secrets")}
    opened = {s: keyring.open(s, row["sealed"]).decode() for s, row in fields.items()}
    assert opened == expected["secrets"]
    for secret, row in fields.items():
        (former,) = row["history"]
        assert keyring.open(secret, unpack(former)["sealed"]) == b"an older value"


@pytest.mark.process
def test_undamaged_and_repacked_archives_restore(data_dir: Path, tmp_path: Path) -> None:
    for number, data in enumerate(
        (GOOD, sign_members(MEMBERS), BULK, sign_members(members_of(BULK)))
    ):
        copy = tmp_path / str(number) / "data"
        copytree(data_dir, copy)
        assert restore(data, copy) is None
        assert read_stored_view(copy).get("jobs", "mine") is None


@pytest.mark.process
@pytest.mark.parametrize("where", ["with data", "not there"])
def test_damaged_archive_is_refused_before_any_change(
    data_dir: Path, tmp_path: Path, where: str
) -> None:
    folder = data_dir if where == "with data" else tmp_path / "none"
    before = hash_tree(data_dir)
    for case in BAD:
        error = restore(DAMAGED / case.file_name, folder)
        assert type(error).__name__ == case.error, case.file_name
        assert case.words in str(error), case.file_name
    assert hash_tree(data_dir) == before
    assert not (tmp_path / "none").exists()


@pytest.mark.process
def test_truncated_archive_is_refused(data_dir: Path) -> None:
    check_refused(data_dir, [(part, GOOD[: len(GOOD) * part // 64]) for part in range(64)])


@pytest.mark.process
def test_flipped_bit_in_any_member_is_refused(data_dir: Path) -> None:
    check_refused(
        data_dir,
        ((n, data) for n, old in MEMBERS.items() for data in with_member(n, flip_bit(old, -9))),
    )


@pytest.mark.process
def test_member_of_another_archive_is_refused(data_dir: Path) -> None:
    for other in (archive(header=LATER), archive(header=LATER, file_key=OTHER_FILE_KEY)):
        foreign = {n: content for n, content in members_of(other).items() if content != MEMBERS[n]}
        assert len(foreign) >= 11
        check_refused(data_dir, ((n, data) for n in foreign for data in with_member(n, foreign[n])))


@pytest.mark.process
def test_repeated_swapped_or_missing_chunks_are_refused(data_dir: Path) -> None:
    members = members_of(BULK)
    (path,) = (name for name in members if name.endswith("ext-bulk"))
    size = CHUNK_BYTES + 16  # with its tag
    one, two, three = (members[path][at : at + size] for at in range(0, len(members[path]), size))
    orders = [(one, one, two, three), (one, two, two, three), (one, two, three, three)]
    orders += [(two, one, three), (one, three, two), (one, three), (two, three), (one, two), ()]
    spoiled = ({**members, path: b"".join(order)} for order in orders)
    check_refused(data_dir, enumerate(map(sign_members, spoiled)))
