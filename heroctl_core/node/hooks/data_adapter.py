"""The interface to a service's data, and its implementation with the service's own functions.

`sqlite/adapter.py` is the other implementation.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol

from ... import limits
from ...errors import FileFault, NodeFault
from ...state.saved_copy import DATA_BYTES
from .calls import HookCalls, describe_error
from .file_record import FileRecord, RecordedFile

log = logging.getLogger("heroctl.extensions")


class HookFailed(Exception):
    """The service's data could not be saved or loaded. The message has the whole cause."""


class NotCreated(HookFailed):
    """The data does not exist, and this member has never had any."""


class PresentData(NamedTuple):
    """The data that a load is about to replace.

    Attributes:
        data: Its bytes.
        wal: The write-ahead log of a database that is too damaged for SQLite to copy.
    """

    data: bytes
    wal: bytes = b""


class DataAdapter(Protocol):
    """One member's data. `restored` is the revision of the restore to which that belongs.

    Only one thread may use it. The methods raise HookFailed, or FileFault for the member's record.

    Attributes:
        is_load_atomic: Whether a failed load leaves the data as it was.
    """

    is_load_atomic: bool

    def check_at_start(self, restored: int | None, *, has_copy: bool) -> bool:
        """Return whether to load the copy, because the data is lost and nothing else is there.

        `restored` is None in the deploy that adds the hooks.

        Raises:
            NodeFault: The data may be lost, and the operator must choose.
        """

    def read_version(self) -> object:
        """Return a value that equals an earlier one only if the data has not changed since."""

    def serialize(self, restored: int, /) -> bytes | memoryview:
        """Return the data for a save."""

    def read_present(self) -> PresentData | None:
        """Return the data to keep before a load, or None if there is none."""

    def deserialize(self, data: bytes, restored: int, /) -> None:
        """Replace the data."""

    def keep(self, previous: int | None, restored: int, /) -> None:
        """Note that the data now belongs to `restored`. It belonged to `previous`, if to any."""

    def adopt(self, restored: int, /) -> None:
        """Record data that the service has created, so that its loss shows. This never raises."""

    def close(self) -> None:
        """Release what the adapter holds open."""


class FunctionAdapter:
    """The `DataAdapter` that calls `serialize` and `deserialize`.

    It recognizes missing data by FileNotFoundError. That may also mean a missing program, or only a
    part of the data, so it never causes a load. Data in memory has no `record`.
    """

    is_load_atomic = False

    def __init__(
        self,
        name: str,
        serialize: Callable[[], object],
        deserialize: Callable[[bytes], object],
        record: FileRecord | None,
        calls: HookCalls,
    ) -> None:
        self._name = name
        self._serialize = serialize
        self._deserialize = deserialize
        self._record = record
        self._calls = calls

    def check_at_start(self, restored: int | None, *, has_copy: bool) -> bool:
        if restored is None or (record := self._record) is None or record.is_emptied:
            return False
        # A member that has not saved yet has no record, but the copy shows that there is data.
        if record.read() or has_copy:
            try:
                self._call_serialize()
            except HookFailed as error:  # The first save reports any other failure.
                if isinstance(error.__cause__, FileNotFoundError):
                    problem = f"extension {self._name} may have lost its data: {error}"
                    raise NodeFault(problem, hint=record.choices) from None
        return False

    def read_version(self) -> object:
        return object()

    def serialize(self, _restored: int) -> bytes:
        try:
            data = self._call_serialize()
        except HookFailed as error:
            is_new = self._record is not None and self._record.read() is None
            if is_new and isinstance(error.__cause__, FileNotFoundError):
                raise NotCreated(str(error)) from error.__cause__
            raise
        if len(data) > DATA_BYTES:
            limit = f"{DATA_BYTES // limits.MIB} MiB"
            raise HookFailed(f"serialize returned {len(data)} bytes, but the limit is {limit}")
        self._record_data()
        return data

    def read_present(self) -> PresentData | None:
        try:
            return PresentData(self._call_serialize())
        except HookFailed as error:  # A new machine may have nothing to serialize.
            log.warning("extension %s loads without keeping its data: %s", self._name, error)
            return None

    def deserialize(self, data: bytes, _restored: int) -> None:
        self._call("deserialize", partial(self._deserialize, data))
        self._record_data()

    def keep(self, previous: int | None, _restored: int) -> None:
        if previous is None and self._record is not None:
            self._record.delete()

    def adopt(self, _restored: int) -> None:
        """Do nothing, because the start also checks a member whose cluster has a copy."""

    def close(self) -> None:
        """Do nothing, because nothing is open."""

    def _record_data(self) -> None:
        # A full disk must not fail a snapshot. Each save tries again.
        with suppress(FileFault):
            if self._record is not None:
                self._record.write(RecordedFile(0, 0))

    def _call_serialize(self) -> bytes:
        data = self._call("serialize", self._serialize)
        if not isinstance(data, bytes | bytearray | memoryview):
            raise HookFailed(f"serialize returned {type(data).__name__}, not bytes")
        return bytes(data)

    def _call(self, hook: str, function: Callable[[], object]) -> object:
        try:
            return self._calls.run(self._name, hook, function)
        except BaseException as error:
            raise HookFailed(f"{hook} failed: {describe_error(error)}") from error
