"""What a restore needs of the place where it writes: the port, and the values that cross it.

The adapter is recovery/offline_target.py, for a stopped folder and for one whose node is frozen.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Protocol

from ..catalogue.backup_records import Check
from ..crypto.keys import BackupKey
from ..snapshot.manifest import MadeOf
from ..state.audit import Audit
from ..state.machine import DumpState, View
from .facts import Present
from .plan import RestorePlan


@dataclass(frozen=True, slots=True)
class Stored:
    """What the folder holds now. `view` is None when there is nothing, or nothing that can be read;
    `index` and `term` are those of the last log entry in it."""

    facts: Present
    view: View | None = None
    index: int = 0
    term: int = 0
    audit: Audit = field(default_factory=Audit)


class RestoreTarget(Protocol):
    """A data folder, or the place where one will be. Each step may be killed and done again."""

    def stored(self) -> Stored:
        """The present state; changes nothing."""

    def latest(self, stored: Stored) -> Stored:
        """The present state as it is by now, `stored` before: a running cluster is written on."""

    def former(self, name: str) -> Stored | None:
        """The state of a generation that this folder had before; None when it is not kept any more.
        ArchiveError or NodeFault when it cannot be read."""

    def prepare(self) -> None:
        """Makes folder and spool where there are none."""

    @property
    def spool(self) -> Path: ...

    @property
    def backups(self) -> Path: ...

    @property
    def reports(self) -> Path | None:
        """Where reports of restores are kept; None for a test, which leaves nothing behind."""

    def wrapping_key(self) -> BackupKey:
        """The key that this node will open the keyring with."""

    def stage(self, plan: RestorePlan, state: DumpState) -> None:
        """Writes the new generation where nothing looks, durably and verified."""

    def publish(self, plan: RestorePlan) -> None:
        """Moves it to its place in one rename; still nothing uses it."""

    def switch(self, plan: RestorePlan, over: Stored | None = None) -> bool:
        """The one rename after which the new generation counts. With `over` only while the state is
        what it was there: False, and nothing is changed, when rows were written since."""

    def replaced(self, before: Stored) -> Stored | None:
        """What the switch found; `before` itself when nothing was written since that. None when it
        cannot be said any more."""

    def write_receipt(self, receipt: Mapping[str, Any]) -> None:
        """Notes what was done; the last step."""


KEY_HEADER: Final = "X-Heroctl-Archive-Key"  # of a test in another cluster: no log has it
FILE_KEY_HEADER: Final = "X-Heroctl-File-Key"  # opens the archive that is sent, and no other


@dataclass(frozen=True, slots=True)
class DrillResult:
    """What a target found in an archive, and the seconds of each phase up to the first write; none
    when it could not be restored."""

    checks: tuple[Check, ...]
    seconds: Mapping[str, float]


class DrillTarget(Protocol):
    """Where restore tests restore: never the cluster whose backup is tested."""

    @property
    def name(self) -> str: ...

    def test(self, archive: Path) -> DrillResult:
        """Restores, checks, and leaves nothing behind. A bad archive is a check that did not pass;
        raises WrongKey when no key here opens it, another HeroctlError when there is no verdict."""

    def close(self) -> None:
        """Ends a test that is under way: it has no verdict then. Any thread."""


class AddsChanges(Protocol):
    """Makes an archive of a snapshot and the pieces in a folder, where it burdens nobody."""

    def add(self, snapshot: Path, pieces: Path, file: Path) -> MadeOf | None:
        """What the new archive `file` is made of; errors and None as of recovery/replay.py."""

    def close(self) -> None:
        """Ends what is under way. Any thread."""
