"""Extension tables: rows named `ext-NAME` that an embedding service writes with its own rules.

The state machine stores, fingerprints, saves and loads these tables like its own, whether or not
the extension is registered. A call runs on the node that receives it, and the Raft log carries its
effects (effects.py), so user code can neither stop a node nor change history.

CallExtension carries the payload instead, and the leader replaces it with effects (exact_calls.py).
Only where it is in an old log does every node run it (old_logs.py).

The version that wrote the rows is stored with the table, not in a row, so that different releases
have the same fingerprints.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from enum import Enum, auto
from functools import lru_cache
from typing import Any, Final, Generic, TypeVar

from ..base.deferred import dataclass
from ..base.kinds import EXTRA_SECTIONS, KINDS
from .table_view import TableView

PREFIX: Final = "ext-"
# Built-in tables beyond the standard sections of an archive. They are named like extension tables
# so that all readers of the format preserve their rows, but ordinary commands write them.
BUILTIN_SECTIONS: Final = tuple(EXTRA_SECTIONS)
TASKS: Final = KINDS["task"].table
# This table holds no user data, only the sealed row of state/shared_config.py.
SHARED_CONFIG: Final = "ext-heroctl-cluster"
_RESERVED_SECTIONS: Final = (*BUILTIN_SECTIONS, SHARED_CONFIG)
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}")
_Row_co = TypeVar("_Row_co", covariant=True)
_Result_co = TypeVar("_Result_co", covariant=True)


def is_extension(kind: str) -> bool:
    """Check whether a table name has the form `ext-NAME`."""
    return kind.startswith(PREFIX) and is_extension_name(kind.removeprefix(PREFIX))


@lru_cache(maxsize=256)  # The audit log asks this for each changed row.
def is_application_table(kind: str) -> bool:
    """Check whether a table belongs to an embedding service, which alone can interpret it."""
    return kind not in _RESERVED_SECTIONS and is_extension(kind)


def is_extension_name(name: str) -> bool:
    """Check whether `name` consists of at most 63 lowercase letters, digits and hyphens."""
    return _NAME.fullmatch(name) is not None


@dataclass(frozen=True, slots=True)
class CallStamp:
    """The context of an extension call.

    Attributes:
        revision: The state revision right after the call. A call that reads it, or formats the
            stamp, runs again on the leader while other writes wait.
        time_ms: The cluster's time in Unix milliseconds. It never decreases from call to call.
        version: The version of the extension that the call is for. For a typed extension, that is
            the version that encoded the command.
    """

    revision: int
    time_ms: int
    version: int


@dataclass(frozen=True, slots=True)
class Refusal:
    """The value that an extension returns to reject a call, which then has no effect.

    The caller receives CommandRejected with the same reason and message.

    Attributes:
        reason: One of `invalid`, `not_found` or `conflict`.
        message: The explanation for the caller.
    """

    reason: str
    message: str


@dataclass(frozen=True)
class Reply(Generic[_Row_co, _Result_co]):
    """The value that an extension returns to change rows and give the caller a result.

    Attributes:
        changes: The new row for each changed key; None deletes the row. It may be empty.
        result: The value of `call(...).result`: bytes, or the `result_type` of a typed extension.
            It may take 64 KiB.
    """

    changes: Mapping[str, _Row_co | None]
    result: _Result_co


Changes = Mapping[str, bytes | None]  # The new row for each key; None deletes the row.
Apply = Callable[[TableView, bytes, CallStamp], Changes | Reply[bytes, bytes | None] | Refusal]


class CallRules(Enum):
    """The rules by which a typed extension converts the values of a call.

    A call in an old log must change the same bytes on every node that replays it, so it keeps the
    rules for which it was written. See old_logs.py.
    """

    OLDEST = auto()  # Changes in place, and fields with `init=False`, are lost.
    OLD = auto()  # Unknown fields are not kept.
    CURRENT = auto()  # Only one node runs the call.


class UnreadableCommand(Exception):
    """A payload is not a command. That is its caller's mistake, and not a bug in `apply`.

    `__cause__` is the exception of the decoder.
    """


def _do_nothing(*_: object) -> None:
    """Do nothing. This is the default for every extension hook."""


@dataclass(frozen=True, slots=True)
class Extension:
    """A replicated table of an embedding service, which maps text keys to bytes.

    Only the `apply` function can change the table.

    ```python
    from heroctl_core import CallStamp, ControlPlane, Extension, Refusal, TableView


    def apply(rows: TableView, payload: bytes, stamp: CallStamp) -> dict[str, bytes] | Refusal:
        name, _, state = payload.decode().partition("=")
        if state not in ("on", "off"):
            return Refusal("invalid", f"a flag is on or off, not {state}")
        return {name: state.encode()}


    flags = Extension("flags", apply)
    with ControlPlane.open(data_dir="state", extensions=[flags]) as cp:
        table = cp.extensions["flags"]
        table.call(b"dark-mode=on")
        print(table.get("dark-mode"))
    ```

    `apply` returns the new row of each changed key (None deletes the row), a Reply or a Refusal. It
    runs on the node that receives the call, and an exception reaches the caller as Invalid. It runs
    again if another call changed what it read, so **it must have no side effects**. `rows` is
    read-only and valid only during the call.

    A call that reads `stamp.revision` or changes more than 256 KiB runs again on the leader, while
    other writes wait. It needs the extension on every running member.

    Increase `version` when the format of the rows changes. The first call of a version is refused
    while a connected voter registers an older one, so it can migrate the rows.

    The hooks run on this node's threads and concern only this node. An `async def` hook gets an
    event loop of its own. See docs/how-to/extensions.md.

    Attributes:
        name: The name of the extension. Its table is called ext-NAME.
        apply: The function that computes the changes for a call.
        version: The version of `apply`, starting at 1.
        before_save: A hook that is called before a snapshot is saved. It is skipped until `open`
            has returned, and while `after_restore` is running or being retried.
        after_save: A hook that is called with the revision of a saved snapshot.
        after_restore: A hook that is called after a restore, and again if it raises. With
            `connect`, a worker skips it if it starts after another worker has completed it.
        on_mode_change: A hook that is called with the node's new `Mode`, which is a string.

    Raises:
        ValueError: The name or version is invalid, or a function is not callable.
    """

    name: str
    apply: Apply
    version: int = 1
    before_save: Callable[[], object] = _do_nothing
    after_save: Callable[[int], object] = _do_nothing
    after_restore: Callable[[], object] = _do_nothing
    on_mode_change: Callable[[str], object] = _do_nothing

    def __post_init__(self) -> None:
        if type(self.name) is not str or not is_extension_name(self.name):
            raise ValueError(
                f"extension name {self.name!r} must be at most 63 lowercase letters, digits "
                "and hyphens"
            )
        if self.section in _RESERVED_SECTIONS:
            raise ValueError(f"extension name {self.name} is reserved: choose another one")
        if type(self.version) is not int or not 1 <= self.version < 2**63:
            raise ValueError(
                f"extension {self.name}: version {self.version!r} is not a positive integer"
            )
        for field in ("apply", "before_save", "after_save", "after_restore", "on_mode_change"):
            if not callable(getattr(self, field)):  # Calling a hook by mistake passes None.
                raise ValueError(f"extension {self.name}: {field} is not a function")

    @property
    def section(self) -> str:
        """The name of the extension's table in archives, watches and views."""
        return PREFIX + self.name

    def _read_call_version(self, _payload: bytes) -> int:
        """Return the version that a call needs, and in whose format it writes rows."""
        return self.version

    def _get_user_apply(self) -> object:
        """Return the `apply` that the user has passed, without any wrapper of this library."""
        return self.apply

    def _get_apply(self, _rules: CallRules) -> Apply:
        return self.apply


def run_apply(
    apply: Apply, rows: TableView, payload: bytes, stamp: CallStamp
) -> tuple[dict[str, bytes | None] | Refusal, Reply[Any, Any] | None]:
    """Call an extension's `apply` function, and return its changes or Refusal, and any Reply.

    Exceptions from `apply` propagate. Any other return value, such as the None from a forgotten
    `return`, raises TypeError or ValueError.
    """
    returned = apply(rows, payload, stamp)
    if isinstance(returned, Reply):
        return dict(returned.changes), returned
    return returned if isinstance(returned, Refusal) else dict(returned), None
