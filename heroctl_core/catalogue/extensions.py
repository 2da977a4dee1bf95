"""The tables of embedding services: calls that change their rows, and reads."""

from __future__ import annotations

import builtins
import operator
from collections.abc import Callable
from typing import Final

from ..base.quoting import quote
from ..cache.blocking_cache import LocalCopy
from ..errors import UsageError
from ..raft.interface import Replicator
from ..state.commands import CallExtension, Command
from ..state.extensions import CallStamp, Extension, answer_of
from ..state.table_view import TableView
from ..values.rows import ExtensionRow as ExtensionRow
from ..values.rows import Written
from .access_control.authorization import OPERATOR, Actor, check_actor, check_right
from .reads import Consistency, Reader, check_page, reading
from .values import invalid
from .watching.cache_source import Followers
from .writes import Writer, writing

_FAILURE_CHARACTERS: Final = 200
_RESERVED_FRAMES: Final = 50  # More than the engine has on its stack when it applies a command.


class ExtensionTable:
    """The rows of one extension. Any thread."""

    right = "extension"
    prefix = ""
    keyed_by_name = True
    followers: Followers  # the catalogue's

    def __init__(
        self, extension: Extension, replicator: Replicator, writer: Writer, reader: Reader
    ) -> None:
        self._extension = extension
        self.noun = self.table = self.collection = extension.section
        self._replicator = replicator
        self._writer = writer
        self._reader = reader

    @writing
    def call(
        self, payload: bytes, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR
    ) -> Written:
        """Has the extension apply a payload, on every node alike. Its Refusal is CommandRejected;
        NotApplied while a voter has not registered it."""
        check_right(actor, "write", self.right, self._extension.name)  # before `apply` is tried
        return self._writer.write(self.call_command(payload), actor, request_id)

    def call_command(self, payload: bytes) -> Command:
        """The command, for submit. CommandRejected invalid when `apply` fails on the payload: in
        the log it would stop every node, again at each start. ReadOnly or NoLeader when nobody can
        say whether it fails on the cluster's rows, too."""
        extension = self._extension
        if type(payload) is not bytes:
            raise invalid(f"a payload of extension {extension.name} must be bytes")
        if self._failure(self._rows, payload) is not None:
            # This node may be behind, and others write meanwhile: what counts is the cluster's
            # state at a moment that stands still.
            still = self._reader.view("linearizable").tables[self.table]
            if (failure := self._failure(still, payload)) is not None:
                cause = quote(failure, _FAILURE_CHARACTERS)
                raise invalid(
                    f"extension {extension.name} cannot apply this payload: {cause}"
                ) from failure
        return CallExtension(extension.name, extension.version, payload)

    @reading
    def get(
        self, key: str, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR
    ) -> bytes | None:
        """One row, or None. For many of them: ControlPlane.view."""
        check_right(actor, "read", self.right, self._extension.name)
        self._reader.barrier(consistency)
        try:
            return self._replicator.machine.get(self.table, key)
        except (AttributeError, UnicodeEncodeError) as error:
            raise UsageError(f"key is {quote(key)}, not text") from error

    @reading
    def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> builtins.list[ExtensionRow]:
        """The rows by key, behind the key `after`."""
        check_actor(actor)
        if not actor.may_see(self.right, self._extension.name):
            raise actor.denied(f"list {self.right} {self._extension.name}")
        check_page(prefix, after, limit)
        return self._reader.page(self.table, prefix, after, limit, consistency, self.of_bytes)

    def follow(self) -> LocalCopy[bytes]:
        """A local copy of all rows, which is kept right."""
        return self.followers.follow(self, lambda row: row.row)

    def may_see(self, actor: Actor, _key: str, _row: bytes) -> bool:
        """Whether the actor may see the rows in a watch: all or none."""
        return actor.may_see(self.right, self._extension.name)

    def of_bytes(self, key: str, row: bytes) -> ExtensionRow:
        """The row as a watcher gets it."""
        return ExtensionRow(self.table, key, row)

    @property
    def _rows(self) -> TableView:
        return self._replicator.machine.current_rows(self.table)

    def _failure(self, rows: TableView, payload: bytes) -> Exception | None:
        revision = self._replicator.machine.revision + 1
        stamp = CallStamp(revision, self._replicator.time_ms(), self._extension.version)
        try:
            _call_deeper(_RESERVED_FRAMES, lambda: answer_of(self._extension, rows, payload, stamp))
        except Exception as error:  # noqa: BLE001 – of somebody's code, told to who called it
            return error
        return None


def _call_deeper(frames: int, function: Callable[[], object]) -> None:
    """Call `function` with `frames` more levels of the stack in use.

    A deeply nested payload that barely fits the caller's stack would otherwise pass the trial and
    raise RecursionError on the engine's thread. Each level goes through a C function, because
    Python 3.12 and 3.13 count C recursion separately.
    """
    if frames:
        operator.call(_call_deeper, frames - 1, function)
    else:
        function()
