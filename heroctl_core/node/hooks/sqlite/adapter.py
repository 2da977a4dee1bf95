"""Keep a member from saving another SQLite file in place of the one that it has lost.

The member writes a random application id into the file's header, and records it. The id survives
migrations and `VACUUM INTO`. A recreated file has none, and one from an image has another
machine's. A marker table would not survive Alembic, which drops the tables that it does not know.

A service that has its own id keeps it. That id proves less, because the service also gives it to a
recreated file. Such a file, like one without an id yet, is refused if only the copy has rows.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

from ....errors import FileFault, NodeFault
from ..calls import HookCalls
from ..data_adapter import HookFailed, NotCreated, PresentData
from ..file_record import FileRecord, RecordedFile
from .file import (
    FileDamaged,
    FileMissing,
    SqliteFile,
    get_id,
    is_copy_empty,
    is_equal_except_id,
    is_service_id,
)

if TYPE_CHECKING:
    import sqlite3

T = TypeVar("T")

log = logging.getLogger("heroctl.extensions")


def is_lost(file: SqliteFile, record: FileRecord) -> bool:
    """Check whether the file is known to be missing, or not the recorded one. This only reads."""
    if (recorded := record.read()) is None or not recorded.file_id:
        return False
    try:
        return file.read_id() != recorded.file_id
    except HookFailed as error:  # Every save checks a damaged or locked file again.
        return isinstance(error, FileMissing)


class SqliteAdapter:
    """The `DataAdapter` of `SnapshotHooks.sqlite`."""

    is_load_atomic = True

    def __init__(
        self,
        name: str,
        file: SqliteFile,
        record: FileRecord,
        calls: HookCalls,
        spool: Path,
        read_copy: Callable[[], bytes | None],
    ) -> None:
        self._name = name
        self._file = file
        self._record = record
        self._calls = calls
        self._spool = spool
        self._read_copy = read_copy
        # The file that was last accepted. Its idle connection keeps the inode from being reused.
        self._inode: tuple[int, int] | None = None
        self._connection: sqlite3.Connection | None = None
        self._tables: set[str] = set()

    def check_at_start(self, restored: int | None, **_: bool) -> bool:
        if (recorded_id := self._read_recorded_id(restored)) is None:
            if not self._record.is_emptied and self._file.is_known_empty():
                return True  # If there is no copy, the member keeps the file.
            if restored is not None:
                self.adopt(restored)
            return False
        if not is_lost(self._file, self._record):
            if is_service_id(recorded_id) and self._may_be_recreated():
                raise NodeFault(self._describe_empty_file(), hint=self._record.choices)
            with suppress(HookFailed):
                self._accept_file()
            return False
        if not self._file.is_known_empty():  # Its rows may be the owner's own dump.
            raise NodeFault(self._describe_other_file(), hint=self._record.choices)
        log.warning("extension %s has lost %s, so it loads the copy", self._name, self._file.path)
        return True

    def read_version(self) -> object:
        return self._file.read_version()

    def serialize(self, restored: int) -> memoryview:
        try:
            return self._run("the save", lambda: self._read_own_file(restored))
        except FileMissing as error:
            if self._read_recorded_id(restored) is None:
                raise NotCreated(str(error)) from None
            raise HookFailed(f"{error}; put it back, or restart to load the saved copy") from None
        except FileDamaged as error:
            if self._read_copy() is None:
                raise
            raise HookFailed(f"{error}; {self._record.load_advice}") from None

    def _read_own_file(self, restored: int) -> memoryview:
        self.adopt(restored)
        recorded_id = self._read_recorded_id(restored)
        data = self._file.read(self._spool)
        # The id comes from these bytes, because the file can be replaced at any time.
        if recorded_id not in (None, file_id := get_id(data)):
            if not (is_service_id(file_id) and self._is_accepted_file()):
                raise HookFailed(f"{self._describe_other_file()}; {self._record.choices}")
            self._record.write(RecordedFile(file_id, restored))  # The service has set its own.
        elif (recorded_id is None or is_service_id(file_id)) and self._may_be_recreated():
            raise HookFailed(f"{self._describe_empty_file()}; {self._record.choices}")
        self._accept_file()
        return data

    def read_present(self) -> PresentData | None:
        def read() -> PresentData | None:
            if not self._file.path.exists():  # Creating it would delete its write-ahead log.
                return PresentData(b"", wal) if (wal := self._file.read_wal()) else None
            if self._file.is_known_empty():
                return None
            present = self._file.read_unchecked(self._spool)
            # An interrupted load may have left the copy itself, with another id.
            is_copy = not present.wal and is_equal_except_id(present.data, self._read_copy() or b"")
            return None if is_copy else present

        return self._run("the load", read)

    def deserialize(self, data: bytes, restored: int) -> None:
        if not is_service_id(file_id := get_id(data)):
            file_id = self._choose_id_for_load()
        self._run("the load", lambda: self._file.write(data, file_id, self._spool))
        self._record.write(RecordedFile(file_id, restored))
        with suppress(HookFailed):  # The next save reports a copy that was damaged.
            self._accept_file()

    def _choose_id_for_load(self) -> int:
        """Keep the id of the member's own file, so that it still recognizes the replaced data.

        A lost file may turn up again, for example in another working directory. The two then differ
        in their ids, so that neither is saved in place of the other.
        """
        recorded_id = (self._record.read() or RecordedFile(0, 0)).file_id
        is_own = recorded_id and not is_service_id(recorded_id)
        return (
            recorded_id if is_own and not is_lost(self._file, self._record) else self._file.new_id
        )

    def keep(self, previous: int | None, restored: int) -> None:
        if (recorded_id := self._read_recorded_id(previous)) is None:
            self._record.delete()
            self.adopt(restored)
        else:
            self._record.write(RecordedFile(recorded_id, restored))

    def adopt(self, restored: int) -> None:
        # If the file is missing, locked or has no schema, each save and interval tries again.
        with suppress(HookFailed, FileFault):
            if self._read_recorded_id(restored) is not None:
                return
            file_id = self._file.read_id()
            if self._may_be_recreated():
                return
            if not is_service_id(file_id):  # One that is there may be from a developer's machine.
                file_id = self._file.new_id
                if not self._file.write_id(file_id):
                    return
            self._record.write(RecordedFile(file_id, restored))
            self._accept_file()

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = self._inode = None

    def _read_recorded_id(self, restored: int | None) -> int | None:
        # A record of an earlier restore is void, because other hooks have loaded a copy since.
        recorded = self._record.read()
        return (recorded.file_id or None) if recorded and recorded.restored == restored else None

    def _may_be_recreated(self) -> bool:
        """Check whether a file that was not accepted has no rows, although the copy has some."""
        with suppress(HookFailed):
            if self._file.read_inode() == self._inode or self._record.is_emptied:
                return False
        if not self._file.is_known_empty() or (copy := self._read_copy()) is None:
            return False
        return not is_copy_empty(copy, self._spool)

    def _is_accepted_file(self) -> bool:
        """Check this without the id. `cp` keeps the inode, but brings other tables."""
        is_same_inode = self._file.read_inode() == self._inode
        return is_same_inode and not self._tables.isdisjoint(self._file.list_tables())

    def _accept_file(self) -> None:
        if (inode := self._file.read_inode()) != self._inode:
            self.close()
            self._connection, self._inode = self._file.connect(), inode
        self._tables = {*self._file.list_tables()}

    def _describe_empty_file(self) -> str:
        return f"{self._file.path} has no rows, but the copy of extension {self._name} has"

    def _describe_other_file(self) -> str:
        return f"{self._file.path} is not the file that extension {self._name} had before"

    def _run(self, step: str, function: Callable[[], T]) -> T:
        return cast("T", self._calls.run(self._name, f"{step} of {self._file.path}", function))
