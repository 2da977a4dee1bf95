"""Sections that an embedding service brings: rows named `ext-NAME`, written by its own rules.

The machine keeps, fingerprints, dumps and loads them like its own, whether the extension is there
or not; only a command for it needs it.

The log carries what a call was given, not the rows that it makes: made before their place in the
log is known, those of two calls would undo each other. So every voter must have the extension
before its first call, and a node that closes leaves a dump. Which version wrote the rows stands
beside the table and in no row, or two releases would have different fingerprints. A refusal is a
value; an exception stops the node, because it may have come from this machine alone.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from .table_view import TableView

PREFIX: Final = "ext-"
# Sections of ours beside the standard ones of an archive. They are called like those of
# extensions, so that every reader of the format and every older node keeps their rows as they are;
# commands write them.
SETTINGS: Final = "ext-heroctl-settings"
TASKS: Final = "ext-heroctl-tasks"
OWN: Final = (SETTINGS, TASKS)
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}")


def is_extension(kind: str) -> bool:
    """True for the name of an extension's section."""
    return kind.startswith(PREFIX) and is_extension_name(kind.removeprefix(PREFIX))


def is_opaque(kind: str) -> bool:
    """True for the section of an embedding service: nobody else knows what its rows mean."""
    return kind not in OWN and is_extension(kind)


def is_extension_name(name: str) -> bool:
    """True for what stands behind `ext-`: small letters, digits and hyphens, 63 at most."""
    return _NAME.fullmatch(name) is not None


@dataclass(frozen=True, slots=True)
class CallStamp:
    """What every node knows alike of one call, in place of its own clock."""

    revision: int  # the state has it right after the call
    time_ms: int  # the leader's, in milliseconds since 1970; never goes back
    version: int  # the extension's, on the node that made the call


@dataclass(frozen=True, slots=True)
class Refusal:
    """The call must have no effect: its caller gets CommandRejected with these words.

    `reason` is `invalid`, `not_found` or `conflict`.
    """

    reason: str
    message: str


Changes = Mapping[str, bytes | None]  # the new row of each key; None: the row goes
Apply = Callable[[TableView, bytes, CallStamp], Changes | Refusal]


def _nothing(*_: object) -> None:
    """The hook of an extension that has none."""


@dataclass(frozen=True, slots=True)
class Extension:
    """A replicated table of an embedding service: text to bytes, changed by `apply` alone.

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

    `apply` gives the new row of each key that changes, None for one that goes, or a Refusal. Every
    node runs it for every call, and again when it replays its log, so **it must be pure**: equal
    rows, payload and stamp give equal changes in every process and release. No clock, randomness,
    I/O or global state. `rows` are for reading, and only until it returns.

    **An exception in `apply` stops the node, and so every node, again at each start**, until they
    run an `apply` that copes with that call: nobody knows what it should have done. Each call is
    tried before it is proposed, which keeps out most of them, not all.

    When the effect of a payload changes, raise `version`: a call carries the one of the node that
    made it, and an old call must keep its old effect (`stamp.version`). A call waits until all
    voters have the extension in its version or a newer one; so an ordinary call of the new version
    can move the rows to a new form.

    The hooks are called on threads of this node, for this node only: see docs/embedding.md.
    """

    name: str  # the section is called ext-NAME
    apply: Apply
    version: int = 1
    before_save: Callable[[], None] = _nothing
    after_save: Callable[[int], None] = _nothing  # with the revision that was saved
    after_restore: Callable[[], None] = _nothing
    on_mode_change: Callable[[str], None] = _nothing  # with a Mode, which is text

    def __post_init__(self) -> None:
        if type(self.name) is not str or not is_extension_name(self.name):
            raise ValueError(
                f"extension name {self.name!r}: small letters, digits and hyphens, 63 at most"
            )
        if self.section in OWN:
            raise ValueError(f"extension name {self.name} is taken: choose another one")
        if type(self.version) is not int or not 1 <= self.version < 2**63:
            raise ValueError(f"extension {self.name}: version {self.version!r} is no number from 1")
        for given in ("apply", "before_save", "after_save", "after_restore", "on_mode_change"):
            if not callable(getattr(self, given)):  # a hook that is called by mistake gives None
                raise ValueError(f"extension {self.name}: {given} is no function")

    @property
    def section(self) -> str:
        """The name of its rows in archives, watches and views."""
        return PREFIX + self.name


def answer_of(
    extension: Extension, rows: TableView, payload: bytes, stamp: CallStamp
) -> dict[str, bytes | None] | Refusal:
    """What `apply` makes of a payload. Raises what it raises, and TypeError or ValueError when it
    gives neither changes nor a Refusal: a forgotten `return` is easy to write."""
    answer = extension.apply(rows, payload, stamp)
    return answer if isinstance(answer, Refusal) else dict(answer)
