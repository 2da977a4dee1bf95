"""The hooks that put a service's own data into snapshots, as the service declares them."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from ...base.user import expand_own_home
from ...errors import UsageError
from ...state.extensions import Extension
from ...state.saved_copy import apply_call

if TYPE_CHECKING:
    from .calls import HookCalls
    from .copy_writer import CopyWriter
    from .data_adapter import DataAdapter
    from .file_record import FileRecord
    from .sqlite.file import SqliteFile


class SnapshotHooks(Extension):
    """Two functions that save and load a service's own data. For a SQLite file, use `sqlite`.

    Pass it to `ControlPlane.open(extensions=[...])`. Both functions run on one background thread,
    can be called before `open` returns, and are retried if they raise. An `async def` function gets
    its own event loop. See docs/how-to/snapshot-hooks.md.

    Args:
        name: The name of the data. Its table is called ext-NAME.
        serialize: The function that returns the data, as at most 32 MiB of bytes. It is called at
            every backup interval, for each snapshot and flush, and when the node closes. For data
            on disk, it is also called at the start and before a load, and raises FileNotFoundError
            if the data is missing.
        deserialize: The function that replaces the data with such bytes. It is called after a
            restore and on an empty disk. Data on disk must be synced before it returns.
        on_disk: Whether the data survives a restart. If not, it is loaded at every start.
        same_on_every_member: Whether every member keeps equal data. A member with peers refuses to
            start otherwise, because the cluster keeps one copy, which any member may load.

    Raises:
        ValueError: An argument is invalid.
    """

    _serialize: Callable[[], object]
    _deserialize: Callable[[bytes], object]
    _on_disk: bool
    _same_on_every_member: bool

    def __init__(
        self,
        name: str,
        *,
        serialize: Callable[[], bytes | Awaitable[bytes]],
        deserialize: Callable[[bytes], object],
        on_disk: bool,
        same_on_every_member: bool = False,
    ) -> None:
        super().__init__(name, apply_call)
        for argument, function in (("serialize", serialize), ("deserialize", deserialize)):
            if not callable(function):
                raise ValueError(f"extension {name}: {argument} is not a function")
        # `Extension` is frozen.
        vars(self).update(_serialize=serialize, _deserialize=deserialize)
        self._set_flags(on_disk=on_disk, same_on_every_member=same_on_every_member)

    def _set_flags(self, **flags: bool) -> None:
        for argument, flag in flags.items():
            if type(flag) is not bool:
                raise ValueError(f"extension {self.name}: {argument} must be True or False")
            vars(self)[f"_{argument}"] = flag

    @staticmethod
    def sqlite(
        name: str, path: str | os.PathLike[str], *, same_on_every_member: bool = False
    ) -> SnapshotHooks:
        """Return the hooks for a SQLite file, whose other connections can stay open.

        A missing, damaged or replaced file is never saved over the copy. To recognize the file, the
        member sets its `application_id`, unless the service has its own. A load also restores the
        schema, so migrate the database after `open`.

        Args:
            name: The name of the data. Its table is called ext-NAME.
            path: The database file. A relative path refers to the directory that is current now.
            same_on_every_member: Whether every member keeps an equal file. A member with peers
                refuses to start otherwise.

        Raises:
            ValueError: An argument is invalid.
        """
        return _SqliteHooks(name, path, same_on_every_member=same_on_every_member)

    def _create_adapter(
        self, record: FileRecord, calls: HookCalls, _spool: Path, _copy: CopyWriter
    ) -> DataAdapter:
        from .data_adapter import FunctionAdapter

        return FunctionAdapter(
            self.name, self._serialize, self._deserialize, record if self._on_disk else None, calls
        )

    def _is_known_lost(self, _record: FileRecord) -> bool:
        """Check for lost data from a process in which the service's functions must not run."""
        return False

    def __repr__(self) -> str:
        return f"<SnapshotHooks {self.name}>"


class _SqliteHooks(SnapshotHooks):
    """The result of `SnapshotHooks.sqlite`, which has a file in place of the two functions."""

    _file: SqliteFile

    def __init__(self, name: str, path: object, *, same_on_every_member: bool) -> None:
        from .sqlite.file import SqliteFile  # Python can be built without SQLite.

        Extension.__init__(self, name, apply_call)
        self._set_flags(on_disk=True, same_on_every_member=same_on_every_member)
        vars(self).update(_file=SqliteFile(_parse_database_path(name, path)))

    def _create_adapter(
        self, record: FileRecord, calls: HookCalls, spool: Path, copy: CopyWriter
    ) -> DataAdapter:
        from .sqlite.adapter import SqliteAdapter

        return SqliteAdapter(self.name, self._file, record, calls, spool, copy.read_data)

    def _is_known_lost(self, record: FileRecord) -> bool:
        from .sqlite.adapter import is_lost

        return is_lost(self._file, record)


def _parse_database_path(name: str, path: object) -> Path:
    text = os.fspath(path) if isinstance(path, str | os.PathLike) else None
    if not isinstance(text, str) or "\0" in text:
        raise ValueError(f"extension {name}: path is {type(path).__name__}, not a valid file name")
    # The text is not quoted, because the URL of another database may have a password.
    if text in ("", ":memory:") or text.startswith("file:") or "://" in text:
        raise ValueError(f"extension {name}: path must name a file, not a URL or a memory database")
    return Path(expand_own_home(text)).absolute()


def check_hooks_suit_peers(extensions: Iterable[Extension]) -> None:
    """Raise UsageError if a member of a cluster has hooks whose data may differ from its peers'."""
    for hooks in extensions:
        if isinstance(hooks, SnapshotHooks) and not hooks._same_on_every_member:
            raise UsageError(
                f"the cluster keeps one copy of extension {hooks.name}, which can replace the data "
                "of any member",
                hint="if every member keeps equal data, pass same_on_every_member=True to "
                "SnapshotHooks; otherwise store the data in the rows of an Extension",
            )
