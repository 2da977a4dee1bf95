"""The pieces of continuous backup at destinations, read in order for a restore.

Each is one small request, and a day has thousands: some are fetched ahead at a time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from shutil import disk_usage
from typing import Final

from .. import limits
from ..backup.names import PieceName, parse_piece_name, piece_name
from ..backup.storage.base import Progress, Storage, no_progress
from ..crypto.keys import BackupKey
from ..errors import (
    ArchiveError,
    Damaged,
    FileFault,
    NoKey,
    ObjectMissing,
    StorageError,
    UnsupportedVersion,
    WrongKey,
)
from ..files import faults
from ..snapshot.manifest import ManifestHeader
from ..snapshot.piece import Piece, read_piece

_THREADS: Final = 16
_AHEAD: Final = 4 * _THREADS
_AHEAD_BYTES: Final = 64 * limits.MIB

Warn = Callable[[str], object]


@dataclass(frozen=True, slots=True)
class _Found:
    says: PieceName
    size_bytes: int
    places: list[Storage] = field(default_factory=list)


class StoredPieces:
    """What is in `storages`, which open_changes of backup/storage/factory.py gives. `warn` hears of
    each destination that cannot be asked, and of pieces that are missing or damaged."""

    def __init__(self, storages: Sequence[Storage], warn: Warn = lambda _: None) -> None:
        self._warn = warn
        self._found: dict[str, _Found] = {}
        self.closed: ArchiveError | None = None  # why the first piece did not open that is whole
        for storage in storages:
            try:
                for listed in storage.list():
                    if says := parse_piece_name(listed.name):
                        found = _Found(says, listed.size_bytes)
                        self._found.setdefault(listed.name, found).places.append(storage)
            except StorageError as error:
                warn(f"{error}: it may have newer changes")

    def are_of(self, cluster_id: str) -> bool:
        """Whether any is of this cluster; others may share the destination."""
        return any(self._of(cluster_id))

    def after(self, head: ManifestHeader) -> dict[str, PieceName]:
        """Those that may lead on from a snapshot: of its lineage and epoch, beyond its revision."""
        whose = (*head.lineage[-1], head.epoch)
        return {
            name: says
            for name, says in self._of(head.cluster_id)
            if says.revision > head.revision
            and (says.generation, says.restore_id, says.epoch) == whose
        }

    def beyond(self, head: ManifestHeader) -> list[str]:
        """Those of the time after a restore that came later than a snapshot, in their order."""
        state = (head.lineage[-1][0], head.epoch)
        found = [(s.generation, s.epoch, s.revision, name) for name, s in self._of(head.cluster_id)]
        return [name for *when, name in sorted(found) if tuple(when[:2]) > state]

    def revision(self, name: str) -> int:
        """The newest revision in a piece."""
        return self._found[name].says.revision

    def _of(self, cluster_id: str) -> Iterator[tuple[str, PieceName]]:
        ours = ((name, found.says) for name, found in self._found.items())
        return ((name, says) for name, says in ours if says.cluster_id == cluster_id[:12])

    @contextmanager
    def reader(
        self, order: Sequence[str], keys: Sequence[BackupKey], progress: Progress = no_progress
    ) -> Iterator[Callable[[str], Piece | None]]:
        """Gives a piece by its name, None where none is whole or opens; names must be asked for in
        this order, and may be left out. StorageUnavailable and StorageDenied."""
        with ThreadPoolExecutor(_THREADS, "heroctl-pieces") as pool:
            ahead = _Ahead(pool, order, self._found, self._fetched)

            def read(name: str) -> Piece | None:
                try:
                    data = ahead.take(name)
                    progress(len(data))
                    return self._opened(name, data, keys)
                except (NoKey, WrongKey, UnsupportedVersion) as error:
                    self.closed = self.closed or error
                except (ArchiveError, ObjectMissing) as error:
                    self._warn(f"{error}: another one is looked for")
                return None

            try:
                yield read
            finally:
                pool.shutdown(cancel_futures=True)

    def copy(self, names: Iterable[str], folder: Path, progress: Progress = no_progress) -> None:
        """Puts the bytes of these pieces into a folder, without those that are missing or damaged.
        FileFault when they would leave the disk half as free as it is."""
        order = list(names)
        size = sum(self._found[name].size_bytes for name in order)
        with faults(folder):
            if size > disk_usage(folder).free // 2:
                raise FileFault(f"{folder}: there is no ample room for {size} bytes of changes")
            with ThreadPoolExecutor(_THREADS, "heroctl-pieces") as pool:
                ahead = _Ahead(pool, order, self._found, self._fetched)
                for name in order:
                    with suppress(ObjectMissing, Damaged):
                        data = ahead.take(name)
                        progress(len(data))
                        (folder / name).write_bytes(data)

    def _fetched(self, name: str) -> bytes:
        """The bytes that were stored, from the first destination that has them."""
        found, errors = self._found[name], list[Damaged | StorageError]()
        for storage in found.places:
            sink = BytesIO()
            try:
                storage.get(name, sink)
            except StorageError as error:
                errors.append(error)
                continue
            data = sink.getvalue()
            if sha256(data).hexdigest().startswith(found.says.sha256):
                return data
            errors.append(
                Damaged(f"{name} at {storage.name} has other bytes than were stored there")
            )
        # It may be whole where nobody answered: then it is not missing.
        raise min(errors, key=lambda error: isinstance(error, Damaged | ObjectMissing))

    def _opened(self, name: str, data: bytes, keys: Sequence[BackupKey]) -> Piece:
        piece = read_piece(data, keys, name)
        if piece_name(piece.head, self._found[name].says.sha256) != name:
            raise Damaged(f"{name} holds other changes than its name says")
        return piece


class _Ahead:
    """Fetches in order, as far ahead as memory allows."""

    def __init__(
        self,
        pool: ThreadPoolExecutor,
        order: Sequence[str],
        found: dict[str, _Found],
        fetch: Callable[[str], bytes],
    ) -> None:
        self._pool = pool
        self._left = deque(order)
        self._found = found
        self._fetch = fetch
        self._coming: deque[tuple[str, Future[bytes]]] = deque()
        self._bytes = 0

    def take(self, name: str) -> bytes:
        """The bytes of this one; those before it are not wanted any more."""
        while True:
            self._fill()
            coming, data = self._coming.popleft()
            self._bytes -= self._found[coming].size_bytes
            if coming == name:
                self._fill()
                return data.result()
            data.cancel()

    def _fill(self) -> None:
        while self._left and len(self._coming) < _AHEAD:
            size = self._found[self._left[0]].size_bytes
            if self._coming and self._bytes + size > _AHEAD_BYTES:
                return
            self._bytes += size
            name = self._left.popleft()
            self._coming.append((name, self._pool.submit(self._fetch, name)))
