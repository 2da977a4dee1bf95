"""Copy and replace a SQLite file that other connections are using.

A copy is an ordinary database file, so it also suits a service's own `deserialize`.
Only `write` creates the file. Closing a plain descriptor of it would drop all of this process's
SQLite locks, so only SQLite opens it, unless its header is damaged.
"""

from __future__ import annotations

import mmap
import os
import secrets
import sqlite3
import stat
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from .... import limits
from ....base.files import create_directory
from ....state.saved_copy import DATA_BYTES
from ..data_adapter import HookFailed, PresentData
from .free_space import HEADER_BYTES, erase_free_space

_BUSY_S: Final = 4.0  # A save may wait twice, and a closing node gives it ten seconds.
_SETTLED_NS: Final = 10 * 10**9  # A newer modification time may not reflect every write yet.
_COMPACTED_BYTES_MAX: Final = 4 * DATA_BYTES  # More pages in use would not compact to the limit.
_ID: Final = slice(68, 72)
# The upper twelve bits of every application id that HeroCtl chooses. Other programs' ids are mostly
# small numbers or four letters.
_ID_PREFIX: Final = 0x1D7

_descriptors: Final[dict[tuple[int, int], int]] = {}  # By device and inode. They are never closed.


class FileDamaged(HookFailed):
    """The file is damaged, or is not a database."""


class FileMissing(HookFailed):
    """The file does not exist."""


class SqliteFile:
    """One database file. Its methods raise HookFailed, which names the file. Thread-safe.

    Attributes:
        path: The absolute path.
        new_id: A random application id for a file that needs one. The nodes of a test cluster share
            this object and its file, so they must agree on it.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.new_id = _ID_PREFIX << 20 | secrets.randbits(20)

    # -- Copying

    def read(self, spool: Path) -> memoryview:
        """Return a checked copy without the remains of deleted rows. `spool` is scratch space."""
        with self._explain_errors("saved"), _create_scratch_path(spool) as path:
            with closing(self.connect()) as source:
                if _query(source, "pragma page_count") * _get_page_bytes(source) > DATA_BYTES:
                    self._compact(source, path)
                else:
                    with closing(_connect_scratch(path)) as copy:
                        _copy(source, copy)
            if (size_bytes := path.stat().st_size) > DATA_BYTES:
                raise self._build_size_error(size_bytes)
            with closing(_connect_scratch(path)) as copy:
                self._check(copy)
                roots = copy.execute("select rootpage from sqlite_master where rootpage").fetchall()
            # A bytearray would hold the GIL while it is zeroed, and so delay the service's writers.
            data = memoryview(mmap.mmap(-1, size_bytes, access=mmap.ACCESS_COPY))
            with path.open("rb") as file:
                file.readinto(data)
        try:
            erase_free_space(data, (page for (page,) in roots))
        except ValueError as error:
            raise FileDamaged(f"{self.path} is damaged: {error}") from None
        return data

    def _compact(self, source: sqlite3.Connection, path: Path) -> None:
        pages = _query(source, "pragma page_count") - _query(source, "pragma freelist_count")
        if (used_bytes := pages * _get_page_bytes(source)) > _COMPACTED_BYTES_MAX:
            raise self._build_size_error(used_bytes)
        self._check(source)  # Compacting would hide the damage, but not its lost rows.
        try:
            _vacuum_into(source, path)
        except sqlite3.OperationalError as error:
            if _get_code(error) != sqlite3.SQLITE_ERROR:
                raise
            limit = f"the limit of {DATA_BYTES // limits.MIB} MiB"
            problem = f"{self.path} is above {limit}, and only the service can VACUUM it: {error}"
            raise HookFailed(problem) from None

    def _build_size_error(self, size_bytes: int) -> HookFailed:
        limit = f"{DATA_BYTES // limits.MIB} MiB"
        return HookFailed(f"{self.path} has {size_bytes} bytes of data, but the limit is {limit}")

    def _check(self, db: sqlite3.Connection) -> None:
        db.execute("pragma ignore_check_constraints=on")  # They may call the service's functions.
        try:
            result = _query(db, "pragma quick_check(1)")
        except sqlite3.OperationalError as error:
            # If the schema needs a collation or function of the service, `erase_free_space` is the
            # only check.
            if _get_code(error) != sqlite3.SQLITE_ERROR:
                raise
            return
        if result != "ok":
            raise FileDamaged(f"{self.path} is damaged: {result.splitlines()[-1]}")

    def read_unchecked(self, spool: Path) -> PresentData:
        """Return the file however large or damaged it is, so that rows can be salvaged from it."""
        with (
            suppress(FileDamaged),
            self._explain_errors("kept"),
            _create_scratch_path(spool) as path,
        ):
            with closing(self.connect()) as source, closing(_connect_scratch(path)) as copy:
                _copy(source, copy)
            return PresentData(path.read_bytes())
        with self._explain_errors("kept"):
            wal = self._get_wal_path()  # SQLite holds no lock on this file.
            data = os.pread(self._open_raw(), self.path.stat().st_size, 0)
            return PresentData(data, wal.read_bytes() if wal.exists() else b"")

    # -- Replacing

    def write(self, data: bytes, file_id: int, spool: Path) -> None:
        """Durably replace the contents and the application id, in one transaction."""
        create_directory(self.path.parent)
        with self._explain_errors("loaded"), _create_scratch_path(spool) as path:
            path.write_bytes(data)
            with closing(_connect_scratch(path)) as source:
                try:
                    source.execute(f"pragma application_id={file_id}")
                except sqlite3.DatabaseError as error:
                    if not _is_damage(error):
                        raise
                    problem = f"{self.path} cannot be loaded, because the saved copy is unusable"
                    raise HookFailed(f"{problem}: {error}") from None
                try:
                    self._write_from(source, path)
                except sqlite3.DatabaseError as error:
                    if not _is_damage(error):
                        raise
                    os.pwrite(self._open_raw(), _build_blank_header(data), 0)
                    self._write_from(source, path)

    def _write_from(self, source: sqlite3.Connection, source_path: Path) -> None:
        with closing(sqlite3.connect(self.path, timeout=_BUSY_S, isolation_level=None)) as target:
            _require_durable_commits(target)
            try:
                _copy(source, target)
            except sqlite3.OperationalError as error:
                page_bytes = _get_page_bytes(target)
                is_refused = _get_code(error) == sqlite3.SQLITE_READONLY
                if not is_refused or page_bytes == _get_page_bytes(source):
                    raise
                # A file in WAL mode cannot change its page size, so the copy must.
                source.executescript(f"pragma journal_mode=off; pragma page_size={page_bytes}")
                _vacuum_into(source, converted_path := source_path.with_name("converted"))
                with closing(_connect_scratch(converted_path)) as converted:
                    _copy(converted, target)

    # -- Identifying

    def read_id(self) -> int:
        """Return the application id."""
        with self._explain_errors("read"), closing(self.connect()) as db:
            return int(_query(db, "pragma application_id"))

    def write_id(self, file_id: int) -> bool:
        """Durably set the application id. Return False if the file has no schema yet.

        The first write fixes the page size, which the service may still want to choose.
        """
        with self._explain_errors("given an application_id"), closing(self.connect()) as db:
            if not _query(db, "select count(*) from sqlite_master"):
                return False
            _require_durable_commits(db)
            db.execute(f"pragma application_id={file_id}")
            return True

    def is_known_empty(self) -> bool:
        """Check whether the file is missing or has no rows. An unreadable file may have some."""
        try:
            with self._explain_errors("read"), closing(self.connect()) as db:
                query = "select name from sqlite_master where type = 'table' and rootpage"
                names = [name.replace('"', '""') for (name,) in db.execute(query)]
                queries = (f'select exists (select 1 from "{name}")' for name in names)  # noqa: S608
                return not any(_query(db, query) for query in queries)
        except HookFailed as error:
            return isinstance(error, FileMissing)

    def read_version(self) -> object:
        """Return a value that equals an earlier one only if nothing has been written since.

        `pragma data_version` would need a connection that keeps its lock on a file in WAL mode.
        """
        files = []
        for path in (self.path, self._get_wal_path()):
            with suppress(OSError):
                files.append(path.stat())
        files = [file for file in files if file.st_size]  # Even a reader creates an empty WAL.
        if not files or any(abs(time.time_ns() - f.st_mtime_ns) < _SETTLED_NS for f in files):
            return object()
        return [(file.st_ino, file.st_size, file.st_mtime_ns) for file in files]

    def read_inode(self) -> tuple[int, int]:
        """Return the device and the inode."""
        with self._explain_errors("read"):
            status = self.path.stat()
        return status.st_dev, status.st_ino

    # -- Access

    def connect(self) -> sqlite3.Connection:
        """Open the file, which must exist. The connection holds no lock until its first query."""
        with self._explain_errors("opened"):
            if not stat.S_ISREG(self.path.stat().st_mode):
                raise HookFailed(f"{self.path} is not a regular file")
            uri = f"{self.path.as_uri()}?mode=rw"
            return sqlite3.connect(uri, uri=True, timeout=_BUSY_S, isolation_level=None)

    def _get_wal_path(self) -> Path:
        return Path(f"{os.path.realpath(self.path)}-wal")

    def _open_raw(self) -> int:
        if (inode := self.read_inode()) not in _descriptors:
            _descriptors[inode] = os.open(self.path, os.O_RDWR)
        return _descriptors[inode]

    @contextmanager
    def _explain_errors(self, verb: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if isinstance(error, FileNotFoundError) and error.filename == str(self.path):
                raise FileMissing(f"{self.path} does not exist") from None
            raise HookFailed(f"{self.path} cannot be {verb}: {error}") from None
        except sqlite3.Error as error:
            if _is_damage(error):
                raise FileDamaged(f"{self.path} is damaged: {error}") from None
            raise HookFailed(f"{self.path} cannot be {verb}: {error}") from None


def get_id(data: bytes | memoryview) -> int:
    """Return the application id in the bytes of a database."""
    return int.from_bytes(data[_ID], signed=True)


def is_service_id(file_id: int) -> bool:
    """Check whether another program than HeroCtl has set this application id."""
    return file_id != 0 and file_id >> 20 != _ID_PREFIX


@contextmanager
def _create_scratch_path(spool: Path) -> Iterator[Path]:
    with TemporaryDirectory(prefix="sqlite-", dir=spool) as directory:
        yield Path(directory, "copy")


def _connect_scratch(path: Path) -> sqlite3.Connection:
    """Open a private file, which needs no shared memory, journal or sync."""
    db = sqlite3.connect(path, isolation_level=None)
    db.execute("pragma locking_mode=exclusive")
    with suppress(sqlite3.DatabaseError):  # Its next statement reports a damaged file.
        db.execute("pragma synchronous=off")
    return db


def _require_durable_commits(db: sqlite3.Connection) -> None:
    """Also sync the removal of a rollback journal, which would otherwise undo the last commit."""
    try:
        db.execute("pragma synchronous=extra")
    except sqlite3.DatabaseError as error:  # This reads the schema, which a load may be repairing.
        if not _is_damage(error):
            raise


def _copy(source: sqlite3.Connection, target: sqlite3.Connection) -> None:
    """Copy all pages in one transaction."""

    def stop_if_locked(status: int, *_: int) -> None:  # Python would otherwise retry forever.
        if status & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            raise TimeoutError("database is locked")

    source.backup(target, progress=stop_if_locked)


def _vacuum_into(source: sqlite3.Connection, path: Path) -> None:
    # Unlike a plain VACUUM, this keeps the rowids.
    source.execute("vacuum into ?", (str(path),))


def _build_blank_header(data: bytes) -> bytes:
    """Return the header of `data` without its page count, which is all that a load needs.

    Its new change counter and schema version make open connections drop their caches.
    """
    counter = b"\x01" + os.urandom(3)
    return data[:24] + counter + bytes(4) + data[32:40] + counter + data[44:HEADER_BYTES]


def _query(db: sqlite3.Connection, sql: str) -> Any:
    return db.execute(sql).fetchall()[0][0]


def _get_page_bytes(db: sqlite3.Connection) -> int:
    return int(_query(db, "pragma page_size"))


def _get_code(error: sqlite3.Error) -> int:
    """Return the primary result code. An error of Python's own has none."""
    return int(getattr(error, "sqlite_errorcode", 0)) & 0xFF


def _is_damage(error: sqlite3.Error) -> bool:
    return _get_code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
