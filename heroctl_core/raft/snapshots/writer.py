"""Write, verify and load Raft snapshot (dump) files.

A snapshot replaces every log entry up to its index. It is therefore read back and fully verified
before it gets its final name, and again before its state is used.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from ...base.files.atomic import AtomicFile, fsync_dir
from ...base.files.os_errors import wrap_os_errors
from ...base.interpreter import yield_gil
from ...base.threads.second_core import BackgroundSha256, write_in_background
from ...errors import Damaged, StateDefect
from ...state.machine import DumpState, StateMachine
from ...state.sharing import share_rows
from ...state.tables import FINGERPRINT_MASK, sum_row_digests
from ...state.view import View
from ..interface import Lineage
from ..log.records import DumpRef
from ..log.segments import CORRUPTION_HINT
from .format import FRAME_BYTES, DumpHeader, DumpReader, Pause, Read, encode_dump

SUFFIX: Final = ".dump"
_NAME: Final = re.compile(r"[0-9]+-[0-9a-z]{1,8}-[0-9]+-[0-9]+\.dump")


class LoadedDump(NamedTuple):
    """A verified Raft snapshot: its header and its state machine."""

    header: DumpHeader
    machine: StateMachine


def make_dump_name(lineage: Lineage, index: int, term: int) -> str:
    """Return the file name of the snapshot at `index` and `term` in the latest generation."""
    head = lineage[-1]
    return f"{head.number}-{head.restore_id[:8]}-{index}-{term}{SUFFIX}"


def is_dump_name(name: str) -> bool:
    """Check whether `name`, which may come from a peer, is a valid snapshot file name."""
    return _NAME.fullmatch(name) is not None


def write_dump(
    directory: Path,
    *,
    lineage: Lineage,
    index: int,
    term: int,
    configuration: bytes,
    state: DumpState,
    pause: Pause = yield_gil,
    is_fresh: bool = False,
) -> DumpRef:
    """Write a durable, verified Raft snapshot of `state`, then free the rows of `state`.

    This may run on any thread. The rows are hashed again to detect memory corruption. Set
    `is_fresh` to skip that for rows that were just hashed; only the file's bytes are verified then.

    Raises:
        FileFault: The disk is full or broken.
        Damaged: The data read back differs from what was written.
    """
    view = state.view
    header = DumpHeader(
        lineage,
        index,
        term,
        configuration,
        view.revision,
        view.epoch,
        view.time_ms,
        {kind: view.count(kind) for kind in view.kinds},
        {kind: view.fingerprint(kind) for kind in view.kinds},
        view.versions,
    )
    path = directory / make_dump_name(lineage, index, term)
    with closing(BackgroundSha256()) as digest, AtomicFile(path) as file:
        with write_in_background(file) as write:
            for chunk in encode_dump(header, state, pause):
                digest.update(chunk)
                write(chunk)
                pause()
        view.release(pause)
        file.sync()
        ref = DumpRef(index, term, digest.hexdigest(), file.path.name)
        _verify_written_dump(file.fd, file.path, ref, lineage, pause, rehash=not is_fresh)
    return ref


def load_dump(
    directory: Path,
    ref: DumpRef,
    lineage: Lineage,
    *,
    pause: Pause = yield_gil,
    is_known: bool = True,
    held: View | None = None,
) -> LoadedDump:
    """Load a Raft snapshot into a new state machine. This may run on any thread.

    If `is_known` is true, the fingerprints in the header are trusted, because this node verified
    them before it recorded the snapshot's digest in the log. Pass False for a snapshot that was
    just received from another node. Rows that equal those of `held` use no further memory.

    Raises:
        Damaged: The snapshot does not match `ref`, `lineage` or its own header.
    """
    path = directory / ref.name
    with _open_dump_file(path) as fd, _read_and_hash(fd, path, ref, lineage, pause) as reader:
        header = reader.header
        machine = StateMachine()
        rows = reader.iter_rows()
        try:
            machine.load_dump(
                rows if held is None else share_rows(rows, held.tables),
                reader.read_request_table(),
                reader.read_audit_log(),
                revision=header.revision,
                epoch=header.epoch,
                time_ms=header.time_ms,
                fingerprints=header.fingerprints if is_known else None,
                versions=header.versions,
            )
        except (ValueError, StateDefect) as error:
            raise Damaged(f"{path}: {error}", hint=CORRUPTION_HINT) from error
    actual = {kind: (machine.count(kind), machine.fingerprint(kind)) for kind in header.counts}
    _check_rows_match_header(path, header, actual)
    return LoadedDump(header, machine)


def remove_files(paths: list[Path]) -> None:
    """Delete the files and sync their directories."""
    for path in paths:
        with wrap_os_errors(path):
            path.unlink(missing_ok=True)
    for directory in {path.parent for path in paths}:
        fsync_dir(directory)


@contextmanager
def _open_dump_file(path: Path) -> Iterator[int]:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError as error:
        raise Damaged(f"{path} is missing, and the log needs it", hint=CORRUPTION_HINT) from error
    except OSError as error:
        raise Damaged(f"{path}: {error.strerror}", hint=CORRUPTION_HINT) from error
    try:
        yield fd
    finally:
        os.close(fd)


@contextmanager
def _read_and_hash(
    fd: int, path: Path, ref: DumpRef, lineage: Lineage, pause: Pause
) -> Iterator[DumpReader]:
    """Yield a reader positioned after the header, and verify the file's hash after the block.

    Nothing that was read may be used before the block has ended. A wrong hash replaces any error
    of the block, because damaged content can fail in any way.
    """
    with closing(BackgroundSha256()) as digest:
        read = _HashingReader(fd, path, digest)
        try:
            yield _open_reader(read, path, ref, lineage, pause)
        except Exception:
            read.verify_hash(ref, pause)
            raise
        read.verify_hash(ref, pause)


def _open_reader(
    read: Read, path: Path, ref: DumpRef, lineage: Lineage, pause: Pause
) -> DumpReader:
    """Return a reader positioned after the header, which must match `ref` and `lineage`."""
    reader = DumpReader(read, str(path), pause)
    header = reader.header
    if (header.index, header.term) != (ref.index, ref.term):
        detail = f"it has index {header.index} term {header.term}"
        raise Damaged(
            f"{path}: {detail}, expected index {ref.index} term {ref.term}", hint=CORRUPTION_HINT
        )
    if header.lineage != lineage:
        detail = f"found {header.lineage[-1:]}, expected {lineage[-1:]}"
        raise Damaged(f"{path} belongs to another generation: {detail}", hint=CORRUPTION_HINT)
    return reader


def _verify_written_dump(
    fd: int, path: Path, ref: DumpRef, lineage: Lineage, pause: Pause, *, rehash: bool
) -> None:
    """Read the whole snapshot back and raise Damaged if it differs from what was written."""
    with _read_and_hash(fd, path, ref, lineage, pause) as reader:
        reader.skip_to_rows()
        expected = reader.header.fingerprints
        # The row count and fingerprint by kind. Without `rehash`, only the counts are checked.
        actual = {kind: (0, 0 if rehash else expected[kind]) for kind in reader.header.counts}
        for kind, rows in reader.iter_row_batches():
            count, total = actual.get(kind, (0, 0))
            if rehash:
                total = (total + sum_row_digests(kind, rows)) & FINGERPRINT_MASK
            actual[kind] = count + len(rows), total
    _check_rows_match_header(path, reader.header, actual)


def _check_rows_match_header(
    path: Path, header: DumpHeader, actual: dict[str, tuple[int, int]]
) -> None:
    for kind, (count, fingerprint) in actual.items():
        if count != header.counts.get(kind):
            detail = f"{count} rows in {kind}, the header says {header.counts.get(kind)}"
            raise Damaged(f"{path}: {detail}", hint=CORRUPTION_HINT)
        if fingerprint != header.fingerprints.get(kind):
            raise Damaged(f"{path}: the fingerprint of {kind} does not match", hint=CORRUPTION_HINT)


class _HashingReader:
    """Reads a descriptor from the start, independently of its file position, and hashes it."""

    def __init__(self, fd: int, path: Path, digest: BackgroundSha256) -> None:
        self._fd = fd
        self._path = path
        self._digest = digest
        self._offset = 0

    def verify_hash(self, ref: DumpRef, pause: Pause) -> None:
        """Read the rest of the file, and raise Damaged unless it has the hash in `ref`."""
        while self(FRAME_BYTES):
            pause()
        sha256 = self._digest.hexdigest()
        if sha256 != ref.sha256:
            detail = f"its sha256 is {sha256[:16]}..., the log says {ref.sha256[:16]}..."
            raise Damaged(f"{self._path}: {detail}", hint=CORRUPTION_HINT)

    def __call__(self, length: int) -> bytes:
        chunks: list[bytes] = []
        while length:
            try:
                data = os.pread(self._fd, length, self._offset)
            except OSError as error:
                raise Damaged(f"{self._path}: {error.strerror}", hint=CORRUPTION_HINT) from error
            if not data:
                break
            self._digest.update(data)
            chunks.append(data)
            self._offset += len(data)
            length -= len(data)
        return b"".join(chunks)
