"""Store the Raft snapshots of one generation in its dumps/ directory.

This module implements `install.DumpStore`. The engine thread calls its methods, which do not block:
slow operations run in the background, unless the process cannot start a thread.
"""

from __future__ import annotations

import hashlib
import logging
import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, Generic, TypeVar

from ...base import portable
from ...base.deferred import dataclass
from ...base.files.atomic import fsync_dir, write_all
from ...base.files.file_limit import EXHAUSTED
from ...base.files.names import PARTIAL_SUFFIX
from ...base.files.os_errors import wrap_os_errors
from ...base.interpreter import trim_heap, yield_gil
from ...base.threads.pool import DaemonThreadPool
from ...errors import Damaged, FileFault, HeroctlError, NodeFault
from ...state.machine import StateMachine
from ...state.view import View
from ..interface import Lineage
from ..log.entries import Entry
from ..log.records import DumpRef
from ..log.unloading import ReadPostponed
from ..members import membership
from ..members.membership import Configuration
from .install import DumpSink, InstallableDump, LoadFailed
from .writer import (
    LoadedDump,
    is_dump_name,
    load_dump,
    make_dump_name,
    remove_files,
    write_dump,
)

T = TypeVar("T")
_ENTRIES_FREED_PER_BATCH: Final = 500

INCOMING: Final = ".incoming"

log = logging.getLogger("heroctl.raft")


class FileSource:
    """A snapshot file that is open for sending, and is verified while it is read.

    A follower does not report a snapshot that it rejects, so the sender must find damage itself.
    A transfer that resumes in the middle is not verified, but it starts over if it is rejected.
    """

    def __init__(self, path: Path, sha256: str) -> None:
        self._path = path
        self._sha256 = sha256
        self._digest = hashlib.sha256()
        self._hashed_bytes = 0
        with _classify_read_errors(path):
            self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            self.size = os.fstat(self._fd).st_size
        if self.size == 0:
            self.close()
            raise Damaged(f"{path} is empty")

    def read(self, offset: int, length: int) -> bytes:
        with _classify_read_errors(self._path):
            data = os.pread(self._fd, min(length, self.size - offset), offset)
        if not data:
            raise Damaged(f"{self._path} was truncated")
        if offset == self._hashed_bytes:
            self._digest.update(data)
            self._hashed_bytes += len(data)
        if self._hashed_bytes == self.size and self._digest.hexdigest() != self._sha256:
            raise Damaged(f"{self._path} is corrupt: its sha256 does not match")
        return data

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class FileSink:
    """Writes a received snapshot to NAME.incoming.

    Errors are deferred until `finish`, because a disk that is too full for a snapshot must not stop
    the node.
    """

    def __init__(self, path: Path, size: int) -> None:
        self._path = path
        self._error: FileFault | None = None
        self._fd = -1
        self._run_deferring_errors(lambda: self._create_file(size))

    def _create_file(self, size: int) -> None:
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        self._fd = os.open(self._path, flags, 0o600)
        portable.preallocate(self._fd, size)

    def write(self, data: bytes) -> None:
        self._run_deferring_errors(lambda: write_all(self._fd, data))

    def _run_deferring_errors(self, write: Callable[[], None]) -> None:
        if self._error is not None:
            return
        try:
            with wrap_os_errors(self._path):
                write()
        except FileFault as error:
            self._error = error
            self.abort()

    def abort(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        with wrap_os_errors(self._path):
            self._path.unlink(missing_ok=True)

    def finish(self, target: Path) -> None:
        """Sync the file and rename it to `target`, or raise the deferred write error."""
        if self._error is not None:
            raise self._error
        with wrap_os_errors(self._path):
            portable.sync_file(self._fd)
            os.close(self._fd)
            self._fd = -1
            self._path.rename(target)
        fsync_dir(target.parent)


@dataclass(frozen=True, slots=True)
class _DumpInProgress(Generic[T]):
    """The file name of a snapshot that a background thread writes or loads, and the result."""

    name: str
    future: Future[T]


class DiskDumpStore:
    """The Raft snapshots of one generation on disk.

    `write_error` holds the reason why the last snapshot could not be written.
    """

    def __init__(self, directory: Path, lineage: Lineage, wake: Callable[[], None]) -> None:
        """Open the store. Background threads call `wake` when a result is ready to poll."""
        self._directory = directory
        self._lineage = lineage
        self._wake = wake
        # The threads stay, because each new one would leave its buffers in another malloc arena.
        self._worker = DaemonThreadPool(1, "heroctl-dump")
        self._cleaner = DaemonThreadPool(1, "heroctl-free")
        self._writing: _DumpInProgress[DumpRef] | None = None
        self._loading: _DumpInProgress[InstallableDump] | None = None
        self._closing = False
        self.write_error: str | None = None
        remove_files([path for path in directory.iterdir() if _is_partial_dump(path)])

    def read(self, ref: DumpRef) -> InstallableDump:
        """Load the snapshot `ref`. This blocks, so call it only before the loop starts.

        Raises:
            Damaged: The snapshot is missing or does not match `ref`.
        """
        return _make_installable_dump(
            ref, load_dump(self._directory, ref, self._lineage, pause=lambda: None)
        )

    def close(self) -> None:
        """Stop the background threads and discard their results."""
        self._closing = True
        # The directory may be moved or reused next, so this waits beyond any deadline.
        for pool in (self._worker, self._cleaner):
            pool.shutdown(wait=False)
            pool.join()

    def _yield_or_abort(self) -> None:
        if self._closing:
            raise NodeFault("this node is stopping")
        yield_gil()

    # -- Local snapshots

    @property
    def is_writing(self) -> bool:
        return self._writing is not None

    def start_write(
        self, index: int, term: int, configuration: Configuration, machine: StateMachine
    ) -> None:
        """Start writing a Raft snapshot of the current state of `machine`."""
        future = self._worker.submit(
            partial(
                write_dump,
                self._directory,
                lineage=self._lineage,
                index=index,
                term=term,
                configuration=configuration.encode(),
                state=machine.dump(),
                pause=self._yield_or_abort,
            )
        )
        future.add_done_callback(lambda _: self._wake())
        self._writing = _DumpInProgress(make_dump_name(self._lineage, index, term), future)

    def poll_written_dump(self) -> DumpRef | None:
        """Return the snapshot from `start_write` once it is durable and verified.

        A full disk does not stop the node: the log is kept, and the next snapshot may fit.

        Raises:
            Damaged: The snapshot read back differently from how it was written.
        """
        if self._writing is None or not self._writing.future.done():
            return None
        future = self._writing.future
        self._writing = None
        try:
            ref = future.result()
        except FileFault as error:
            self.write_error = str(error)
            return None
        self.write_error = None
        return ref

    def delete_all_except(self, ref: DumpRef) -> None:
        """Delete all snapshots except `ref` and those being written or loaded."""
        keep = {ref.name}
        keep |= {work.name for work in (self._writing, self._loading) if work is not None}
        dumps = [path for path in self._directory.iterdir() if is_dump_name(path.name)]
        old = [path for path in dumps if path.name not in keep]
        if old and not self._closing:
            # Deleting large files is slow.
            self._cleaner.submit(_delete_old_dumps, old)

    def free_entries(self, entries: list[Entry]) -> None:
        """Free compacted entries gradually, because one step would stall the engine for 20 ms."""

        def free_in_batches() -> None:
            while entries:
                del entries[-_ENTRIES_FREED_PER_BATCH:]
                self._yield_or_abort()

        if not self._closing:
            self._cleaner.submit(free_in_batches)

    # -- Snapshot transfer

    def open_dump_for_sending(self, ref: DumpRef) -> FileSource:
        """Open a snapshot for sending. It stays readable even if the file is deleted."""
        return FileSource(self._directory / ref.name, ref.sha256)

    def open_dump_for_receiving(self, ref: DumpRef, size: int) -> FileSink:
        """Create the file for an incoming snapshot. Raise ValueError if its name is invalid."""
        if not is_dump_name(ref.name):
            raise ValueError(f"{ref.name!r} is not a valid Raft snapshot name")
        return FileSink(self._directory / (ref.name + INCOMING), size)

    def start_load(self, ref: DumpRef, sink: DumpSink, machine: StateMachine | None = None) -> None:
        """Start verifying and decoding a received snapshot, reusing the equal rows of `machine`."""
        if not isinstance(sink, FileSink):
            raise TypeError("cannot load the Raft snapshot: the sink was not created by this store")
        held = None if machine is None else machine.view()
        future = self._worker.submit(self._finish_and_load_dump, ref, sink, held)
        future.add_done_callback(lambda _: self._wake())
        self._loading = _DumpInProgress(ref.name, future)

    def _finish_and_load_dump(
        self, ref: DumpRef, sink: FileSink, held: View | None
    ) -> InstallableDump:
        sink.finish(self._directory / ref.name)
        trim_heap()
        dump = load_dump(
            self._directory,
            ref,
            self._lineage,
            pause=self._yield_or_abort,
            is_known=False,
            held=held,
        )
        return _make_installable_dump(ref, dump)

    def poll_loaded_dump(self) -> InstallableDump | LoadFailed | None:
        """Return the result of `start_load` once, or None if there is none yet."""
        if self._loading is None or not self._loading.future.done():
            return None
        future = self._loading.future
        self._loading = None
        try:
            return future.result()
        except HeroctlError as error:
            return LoadFailed(str(error))


@contextmanager
def _classify_read_errors(path: Path) -> Iterator[None]:
    """Convert an OSError to ReadPostponed if the process lacks resources, or else to Damaged."""
    try:
        yield
    except OSError as error:
        if error.errno in EXHAUSTED:
            raise ReadPostponed(error.errno, error.strerror, str(path)) from error
        raise Damaged(f"{path}: {error.strerror}") from error


def _is_partial_dump(path: Path) -> bool:
    """Check whether `path` is left over from an interrupted snapshot write or transfer.

    Unrelated files are kept, because the directory may be a symbolic link.
    """
    return path.suffix in (PARTIAL_SUFFIX, INCOMING) and is_dump_name(path.stem)


def _delete_old_dumps(old: list[Path]) -> None:
    try:
        remove_files(old)
    except FileFault as error:
        log.warning("cannot delete an old Raft snapshot; will retry after the next one: %s", error)


def _make_installable_dump(ref: DumpRef, dump: LoadedDump) -> InstallableDump:
    return InstallableDump(ref, membership.decode(dump.header.configuration), dump.machine)
