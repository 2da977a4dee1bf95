"""The dumps/ folder of one generation: writes, sends, receives and loads dumps beside the loop.

The adapter behind install.Dumps. Its methods are called by the engine's thread and do not wait:
each piece of long work has a thread of its own.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Final, TypeVar

from ...base.files import PARTIAL, faults, fsync_dir, write_all
from ...errors import FileFault, HeroctlError, NodeFault
from ...interpreter import let_others_run
from ...state.machine import StateMachine
from ..guard import Entry
from ..interface import Lineage
from ..log.records import DumpRef
from ..members import membership
from ..members.membership import Configuration
from .install import DumpSink, Loaded, LoadFailed
from .writer import (
    LoadedDump,
    dump_name,
    is_dump_name,
    load_dump,
    remove_files,
    write_dump,
)

T = TypeVar("T")
_ENTRIES_RELEASED_AT_ONCE: Final = 500

INCOMING: Final = ".incoming"

log = logging.getLogger("heroctl.raft")


class FileSource:
    """The bytes of one file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with faults(path):
            self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            self.size = os.fstat(self._fd).st_size

    def read(self, offset: int, length: int) -> bytes:
        with faults(self._path):
            return os.pread(self._fd, length, offset)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class FileSink:
    """Bytes on their way into NAME.incoming.

    An error is kept until `finish`: a disk that is too full for a dump must not stop the node.
    """

    def __init__(self, path: Path, size: int) -> None:
        self._path = path
        self._error: FileFault | None = None
        self._fd = -1
        self._guarded(lambda: self._open(size))

    def _open(self, size: int) -> None:
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        self._fd = os.open(self._path, flags, 0o600)
        os.posix_fallocate(self._fd, 0, size)

    def write(self, data: bytes) -> None:
        self._guarded(lambda: write_all(self._fd, data))

    def _guarded(self, write: Callable[[], None]) -> None:
        if self._error is not None:
            return
        try:
            with faults(self._path):
                write()
        except FileFault as error:
            self._error = error
            self.abort()

    def abort(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        with faults(self._path):
            self._path.unlink(missing_ok=True)

    def finish(self, target: Path) -> None:
        """Durable under its own name; raises what went wrong before."""
        if self._error is not None:
            raise self._error
        with faults(self._path):
            os.fsync(self._fd)
            os.close(self._fd)
            self._fd = -1
            self._path.rename(target)
        fsync_dir(target.parent)


class DiskDumps:
    """Dumps of one generation. `write_error` says why the newest one could not be written."""

    def __init__(self, folder: Path, lineage: Lineage, wake: Callable[[], None]) -> None:
        """`wake` is called by other threads when there is something to poll."""
        self._folder = folder
        self._lineage = lineage
        self._wake = wake
        self._threads: list[Thread] = []
        self._writing: tuple[str, Future[DumpRef]] | None = None
        self._loading: tuple[str, Future[Loaded]] | None = None
        self._closing = False
        self.write_error: str | None = None
        remove_files([path for path in folder.iterdir() if _is_leftover(path)])

    def read(self, ref: DumpRef) -> Loaded:
        """The dump that the log names, decoded; Damaged when it is missing or does not fit.
        Waits, so only before the loop runs."""
        return _loaded(ref, load_dump(self._folder, ref, self._lineage, pause=lambda: None))

    def close(self) -> None:
        """Ends the threads; what they had begun counts for nothing."""
        self._closing = True
        for thread in self._threads:
            thread.join()

    def _begin(self, work: Callable[[], T]) -> Future[T]:
        """Has another thread do it. No executor: those refuse work once the program's main thread
        has ended, while others may go on with this node."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 – it belongs to who polls
                future.set_exception(error)
            else:
                future.set_result(result)

        self._threads = [thread for thread in self._threads if thread.is_alive()]
        self._threads.append(Thread(target=run, name="heroctl-dump", daemon=True))
        self._threads[-1].start()
        return future

    def _pause(self) -> None:
        if self._closing:
            raise NodeFault("this node is stopping")
        let_others_run()

    # -- own dumps

    @property
    def busy(self) -> bool:
        """Whether a dump is being written."""
        return self._writing is not None

    def begin(
        self, index: int, term: int, configuration: Configuration, machine: StateMachine
    ) -> None:
        """Starts writing a dump of the machine as it is now."""
        future = self._begin(
            partial(
                write_dump,
                self._folder,
                lineage=self._lineage,
                index=index,
                term=term,
                configuration=configuration.encode(),
                state=machine.dump(),
                pause=self._pause,
            )
        )
        future.add_done_callback(lambda _: self._wake())
        self._writing = (dump_name(self._lineage, index, term), future)

    def poll_written(self) -> DumpRef | None:
        """The dump that `begin` asked for, once it is durable and verified.

        A full disk is no reason to stop: the log is kept, and the next dump may fit. A dump that
        reads back differently is one, and raises Damaged.
        """
        if self._writing is None or not self._writing[1].done():
            return None
        future, self._writing = self._writing[1], None
        try:
            ref = future.result()
        except FileFault as error:
            self.write_error = str(error)
            return None
        self.write_error = None
        return ref

    def forget_but(self, ref: DumpRef) -> None:
        """Removes older dumps; not those that a thread still works on."""
        keep = {ref.name}
        keep |= {work[0] for work in (self._writing, self._loading) if work is not None}
        dumps = [path for path in self._folder.iterdir() if is_dump_name(path.name)]
        old = [path for path in dumps if path.name not in keep]
        if old and not self._closing:
            self._begin(partial(_remove, old))  # takes a while for big ones

    def release(self, entries: list[Entry]) -> None:
        """See Dumps.release: all at once they would hold the engine for 20 ms."""

        def give_back() -> None:
            while entries:
                del entries[-_ENTRIES_RELEASED_AT_ONCE:]
                self._pause()

        if not self._closing:
            self._begin(give_back)

    # -- transfer

    def source(self, ref: DumpRef) -> FileSource:
        """The bytes of a dump; they stay readable when the file is removed meanwhile."""
        return FileSource(self._folder / ref.name)

    def sink(self, ref: DumpRef, size: int) -> FileSink:
        """Takes the bytes of a dump of another node; ValueError for a name that is none of ours."""
        if not is_dump_name(ref.name):
            raise ValueError(f"{ref.name!r} is no name of a dump")
        return FileSink(self._folder / (ref.name + INCOMING), size)

    def load(self, ref: DumpRef, sink: DumpSink) -> None:
        """Starts verifying and decoding what was received."""
        if not isinstance(sink, FileSink):
            raise TypeError("a sink of another kind")
        future = self._begin(partial(self._load, ref, sink))
        future.add_done_callback(lambda _: self._wake())
        self._loading = (ref.name, future)

    def _load(self, ref: DumpRef, sink: FileSink) -> Loaded:
        sink.finish(self._folder / ref.name)
        dump = load_dump(self._folder, ref, self._lineage, pause=self._pause, is_known=False)
        return _loaded(ref, dump)

    def poll_loaded(self) -> Loaded | LoadFailed | None:
        """What came of `load`, once."""
        if self._loading is None or not self._loading[1].done():
            return None
        future, self._loading = self._loading[1], None
        try:
            return future.result()
        except HeroctlError as error:
            return LoadFailed(str(error))


def _is_leftover(path: Path) -> bool:
    """Of a killed write or transfer. What is not ours stays: the folder may be a link."""
    return path.suffix in (PARTIAL, INCOMING) and is_dump_name(path.stem)


def _remove(old: list[Path]) -> None:
    try:
        remove_files(old)
    except FileFault as error:
        log.warning("an old dump stays until there is a newer one: %s", error)


def _loaded(ref: DumpRef, dump: LoadedDump) -> Loaded:
    return Loaded(ref, membership.decode(dump.header.configuration), dump.machine)
