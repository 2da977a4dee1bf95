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
from typing import Final

from .... import limits
from ....base.files.atomic import create_directory
from ....base.files.os_errors import wrap_os_errors
from ....state.saved_copy import DATA_BYTES
from ..data_adapter import HookFailed, PresentData
from .free_space import HEADER_BYTES, erase_free_space
from .statements import (
    ATTEMPT_S,
    connect_scratch,
    copy_pages,
    create_scratch_path,
    execute,
    find_other_library,
    fork_lock,
    get_code,
    get_page_bytes,
    is_damage,
    query,
    require_durable_commits,
    vacuum_into,
)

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
        with self._explain_errors("saved"), create_scratch_path(spool) as path:
            with self._open() as source:
                if query(source, "pragma page_count") * get_page_bytes(source) > DATA_BYTES:
                    self._compact(source, path)
                else:
                    with closing(connect_scratch(path)) as copy:
                        copy_pages(source, copy)
            if (size_bytes := path.stat().st_size) > DATA_BYTES:
                raise self._build_size_error(size_bytes)
            with closing(connect_scratch(path)) as copy:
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
        pages = query(source, "pragma page_count") - query(source, "pragma freelist_count")
        if (used_bytes := pages * get_page_bytes(source)) > _COMPACTED_BYTES_MAX:
            raise self._build_size_error(used_bytes)
        self._check(source)  # Compacting would hide the damage, but not its lost rows.
        try:
            vacuum_into(source, path)
        except sqlite3.OperationalError as error:
            if get_code(error) != sqlite3.SQLITE_ERROR:
                raise
            limit = f"the limit of {DATA_BYTES // limits.MIB} MiB"
            problem = f"{self.path} is above {limit}, and only the service can VACUUM it: {error}"
            raise HookFailed(problem) from None

    def _build_size_error(self, size_bytes: int) -> HookFailed:
        limit = f"{DATA_BYTES // limits.MIB} MiB"
        problem = f"{self.path} has {size_bytes} bytes of data, but the limit is {limit}"
        return HookFailed(f"{problem}; delete rows, or move them to another file")

    def _check(self, db: sqlite3.Connection) -> None:
        db.execute("pragma ignore_check_constraints=on")  # They may call the service's functions.
        try:
            result = query(db, "pragma quick_check(1)")
        except sqlite3.OperationalError as error:
            # If the schema needs a collation or function of the service, `erase_free_space` is the
            # only check.
            if get_code(error) != sqlite3.SQLITE_ERROR:
                raise
            return
        # A full-text index is checked last, and the service may let it lag behind its table.
        if result != "ok" and "inverted index" not in result:
            raise FileDamaged(f"{self.path} is damaged: {result.splitlines()[-1]}")

    def read_unchecked(self, spool: Path) -> PresentData:
        """Return the file however large or damaged it is, so that rows can be salvaged from it."""
        with (
            suppress(FileDamaged),
            self._explain_errors("kept"),
            create_scratch_path(spool) as path,
        ):
            with self._open() as source, closing(connect_scratch(path)) as copy:
                copy_pages(source, copy)
            return PresentData(path.read_bytes())
        with self._explain_errors("kept"):
            data = os.pread(self._open_raw(), self.path.stat().st_size, 0)
        return PresentData(data, self.read_wal())

    def read_wal(self) -> bytes:
        """Return the write-ahead log, if there is one. SQLite holds no lock on that file."""
        path = self._get_wal_path()
        with self._explain_errors("kept"):
            return path.read_bytes() if path.exists() else b""

    # -- Replacing

    def write(self, data: bytes, file_id: int, spool: Path) -> None:
        """Durably replace the contents and the application id, in one transaction."""
        with self._explain_errors("loaded"), create_scratch_path(spool) as path:
            path.write_bytes(data)
            with closing(connect_scratch(path)) as source:
                self._prepare_copy(source, file_id)
                self._create_if_missing()
                try:
                    self._write_from(source, path)
                except sqlite3.DatabaseError as error:
                    if not is_damage(error):
                        raise
                    os.pwrite(self._open_raw(), _build_blank_header(data), 0)
                    self._write_from(source, path)

    def _prepare_copy(self, copy: sqlite3.Connection, file_id: int) -> None:
        """Set the id of a copy, and refuse a damaged one if it would replace rows.

        Other hooks may have saved it. Where there is no other data, its rows may still be salvaged.
        """
        is_database = False
        try:
            with self._explain_errors("loaded"):
                copy.execute(f"pragma application_id={file_id}")
                is_database = True
                self._check(copy)
        except FileDamaged:
            problem = f"{self.path} cannot be loaded, because the saved copy is"
            if not is_database:
                raise HookFailed(f"{problem} not a database; restore another backup") from None
            if not self.is_known_empty():
                advice = "restore another backup, or move the file away to load it anyway"
                raise HookFailed(f"{problem} damaged; {advice}") from None

    def _create_if_missing(self) -> None:
        """Create a private file, because the copy does not say who could read the lost one."""
        path = Path(os.path.realpath(self.path))
        create_directory(path.parent)
        with suppress(FileExistsError):
            path.touch(0o600, exist_ok=False)

    def _write_from(self, source: sqlite3.Connection, source_path: Path) -> None:
        with self._open() as target:
            require_durable_commits(target)
            try:
                copy_pages(source, target)
            except sqlite3.OperationalError as error:
                page_bytes = get_page_bytes(target)
                is_refused = get_code(error) == sqlite3.SQLITE_READONLY
                if not is_refused or page_bytes == get_page_bytes(source):
                    raise
                # A file in WAL mode cannot change its page size, so the copy must.
                source.executescript(f"pragma journal_mode=off; pragma page_size={page_bytes}")
                vacuum_into(source, converted_path := source_path.with_name("converted"))
                with closing(connect_scratch(converted_path)) as converted:
                    copy_pages(converted, target)

    # -- Identifying

    def read_id(self) -> int:
        with self._explain_errors("read"), self._open() as db:
            return int(query(db, "pragma application_id"))

    def write_id(self, file_id: int) -> bool:
        """Durably set the application id. Return False if the file has no schema yet.

        The first write fixes the page size, which the service may still want to choose.
        """
        with self._explain_errors("given an application_id"), self._open() as db:
            if not query(db, "select count(*) from sqlite_master"):
                return False
            require_durable_commits(db)
            execute(db, f"pragma application_id={file_id}")
            return True

    def list_tables(self) -> list[str]:
        """Return the names of the service's tables.

        The shadow tables of a full-text index are left out, because even an empty index has rows.
        """
        with self._explain_errors("read"), self._open() as db:
            shadows = {row[1] for row in execute(db, "pragma table_list") if row[2] == "shadow"}
            tables = execute(db, "select name from sqlite_master where type = 'table'")
        return [name for (name,) in tables if name not in shadows]

    def is_known_empty(self) -> bool:
        """Check whether the file is missing or has no rows. An unreadable file may have some."""
        try:
            names = [name.replace('"', '""') for name in self.list_tables()]
            queries = (f'select exists (select 1 from "{name}")' for name in names)  # noqa: S608
            with self._explain_errors("read"), self._open() as db:
                return not any(query(db, sql) for sql in queries)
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
        with self._explain_errors("read"):
            status = self.path.stat()
        return status.st_dev, status.st_ino

    # -- Access

    def connect(self) -> sqlite3.Connection:
        """Open the file, which must exist. No lock is held until the first query."""
        with self._explain_errors("opened"):
            if not stat.S_ISREG(self.path.stat().st_mode):
                raise HookFailed(f"{self.path} is not a regular file")
            if library := find_other_library():
                raise HookFailed(
                    f"{self.path} cannot be opened in a process that uses {library}, whose locks "
                    "that would break; use connect() instead of open(), or your own functions"
                )
            uri = f"{self.path.as_uri()}?mode=rw"
            return sqlite3.connect(uri, uri=True, timeout=ATTEMPT_S, isolation_level=None)

    @contextmanager
    def _open(self) -> Iterator[sqlite3.Connection]:
        with fork_lock, closing(self.connect()) as db:
            yield db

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
            if is_damage(error):
                raise FileDamaged(f"{self.path} is damaged: {error}") from None
            raise HookFailed(f"{self.path} cannot be {verb}: {error}") from None


def get_id(data: bytes | memoryview) -> int:
    return int.from_bytes(data[_ID], signed=True)


def is_equal_except_id(one: bytes, other: bytes) -> bool:
    """Check whether the bytes of two databases differ at most in their application ids."""
    has_equal_start = len(one) == len(other) and one[: _ID.start] == other[: _ID.start]
    return has_equal_start and other.endswith(memoryview(one)[_ID.stop :])


def is_copy_empty(data: bytes, spool: Path) -> bool:
    """Check whether the bytes of a database are known to have no rows."""
    with wrap_os_errors(spool), create_scratch_path(spool) as path:
        path.write_bytes(data)
        return SqliteFile(path.absolute()).is_known_empty()


def is_service_id(file_id: int) -> bool:
    """Check whether another program than HeroCtl has set this application id."""
    return file_id != 0 and file_id >> 20 != _ID_PREFIX


def _build_blank_header(data: bytes) -> bytes:
    """Return the header of `data` without its page count, which is all that a load needs.

    Its new change counter and schema version make open connections drop their caches.
    """
    counter = b"\x01" + os.urandom(3)
    return data[:24] + counter + bytes(4) + data[32:40] + counter + data[44:HEADER_BYTES]
