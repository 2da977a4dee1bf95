"""Extension tables: rows named `ext-NAME` that an embedding service writes with its own rules.

The state machine stores, fingerprints, saves and loads these tables like its own, whether or not
the extension is registered. Only applying a call requires the extension.

The Raft log carries the input of a call, not the resulting rows: rows computed before their
position in the log is known would let two calls overwrite each other. Every voter must therefore
have the extension before its first call, and a node writes a Raft snapshot when it closes. The
version that wrote the rows is stored with the table, not in a row, so that different releases have
the same fingerprints. A refusal is returned as a value. An exception stops the node, because it may
have occurred on this machine only.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from ..kinds import EXTRA_SECTIONS, KINDS
from .table_view import TableView

PREFIX: Final = "ext-"
# Built-in tables beyond the standard sections of an archive. They are named like extension tables
# so that older nodes and all readers of the format preserve their rows, but ordinary commands write
# them.
BUILTIN_SECTIONS: Final = tuple(EXTRA_SECTIONS)
SETTINGS: Final = KINDS["setting"].table
TASKS: Final = KINDS["task"].table
# This table holds no user data, only the sealed row of state/shared_config.py.
SHARED_CONFIG: Final = "ext-heroctl-cluster"
_RESERVED_SECTIONS: Final = (*BUILTIN_SECTIONS, SHARED_CONFIG)
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}")


def is_extension(kind: str) -> bool:
    """Check whether a table name has the form `ext-NAME`."""
    return kind.startswith(PREFIX) and is_extension_name(kind.removeprefix(PREFIX))


def is_application_table(kind: str) -> bool:
    """Check whether a table belongs to an embedding service, which alone can interpret it."""
    return kind not in _RESERVED_SECTIONS and is_extension(kind)


def is_extension_name(name: str) -> bool:
    """Check whether `name` consists of at most 63 lowercase letters, digits and hyphens."""
    return _NAME.fullmatch(name) is not None


@dataclass(frozen=True, slots=True)
class CallStamp:
    """The deterministic context of an extension call. Use it instead of the local clock.

    Attributes:
        revision: The state revision right after the call.
        time_ms: The leader's time in Unix milliseconds. It never decreases.
        version: The version of the extension on the node that made the call.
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


Changes = Mapping[str, bytes | None]  # The new row for each key; None deletes the row.
Apply = Callable[[TableView, bytes, CallStamp], Changes | Refusal]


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

    `apply` returns the new row of each changed key (None deletes the row), or a Refusal. Every node
    runs it for every call, and again when replaying its log, so **it must be pure**: the same rows,
    payload and stamp must produce the same changes in every process and release. It must not use
    the clock, randomness, I/O or global state. `rows` is read-only and valid only during the call.

    **An exception in `apply` stops the node. It therefore stops every node, again after each
    restart**, until they run an `apply` that can handle that call, because the intended effect is
    unknown. Each call is tried before it is proposed, which catches most such calls but not all.

    Increase `version` when the effect of a payload changes. A call carries the version of the node
    that made it, and an old call must keep its old effect (check `stamp.version`). A call waits
    until all voters have that version of the extension or a newer one, so an ordinary call of the
    new version can migrate the rows to a new format.

    The hooks run on this node's threads and concern only this node. See docs/how-to/embedding.md.

    Attributes:
        name: The name of the extension. Its table is called ext-NAME.
        apply: The function that computes the changes for a call.
        version: The version of `apply`, starting at 1.
        before_save: A hook that is called before a snapshot is saved.
        after_save: A hook that is called with the revision of a saved snapshot.
        after_restore: A hook that is called after a restore.
        on_mode_change: A hook that is called with the node's new `Mode`, which is a string.

    Raises:
        ValueError: The name or version is invalid, or a function is not callable.
    """

    name: str
    apply: Apply
    version: int = 1
    before_save: Callable[[], None] = _do_nothing
    after_save: Callable[[int], None] = _do_nothing
    after_restore: Callable[[], None] = _do_nothing
    on_mode_change: Callable[[str], None] = _do_nothing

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


def run_extension(
    extension: Extension, rows: TableView, payload: bytes, stamp: CallStamp
) -> dict[str, bytes | None] | Refusal:
    """Call an extension's `apply` function and return its changes or its Refusal.

    Exceptions from `apply` propagate. Any other return value, such as the None from a forgotten
    `return`, raises TypeError or ValueError.
    """
    result = extension.apply(rows, payload, stamp)
    return result if isinstance(result, Refusal) else dict(result)
