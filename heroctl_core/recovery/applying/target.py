"""The interfaces of restore targets and restore test targets, and the values they use.

recovery/applying/offline_target.py implements `RestoreTarget` for a stopped or frozen node, and
recovery/applying/online_target.py for a running cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from ...crypto.keys import BackupKey
from ...errors import HeroctlError
from ...raft.datadir.checks import Receipt
from ...services.backup_records.backup_records import Check
from ...state.audit import Audit
from ...state.machine import DumpState
from ...state.view import View

if TYPE_CHECKING:  # The API server imports this module, and must not load the restore planner.
    from ...snapshot.manifest import MadeOf
    from ..facts import TargetFacts
    from ..planning.plan import RestorePlan


@dataclass(frozen=True, slots=True)
class TargetState:
    """The state that a restore target holds.

    Attributes:
        facts: The target's identity, members and restore history.
        view: The rows, or None if the target is empty or unreadable.
        index: The index of the last log entry included in `view`.
        term: The term of that entry.
        audit: The audit log.
    """

    facts: TargetFacts
    view: View | None = None
    index: int = 0
    term: int = 0
    audit: Audit = field(default_factory=Audit)


class RestoreTarget(Protocol):
    """A data directory or running cluster that a restore writes to.

    Each step can be killed and repeated.
    """

    def read_state(self) -> TargetState:
        """Read the current state without changing anything."""

    def refresh_state(self, stored: TargetState) -> TargetState:
        """Return the current state, which in a running cluster may be newer than `stored`."""

    def read_generation(self, name: str) -> TargetState | None:
        """Read the earlier generation `name`, or return None if it is no longer kept.

        Raises ArchiveError or NodeFault if it cannot be read.
        """

    def prepare(self) -> None:
        """Create the data directory and the spool if they do not exist."""

    @property
    def spool(self) -> Path:
        """The directory for temporary files."""

    @property
    def backups(self) -> Path:
        """The directory for the safety copy."""

    @property
    def reports(self) -> Path | None:
        """The directory for restore reports, or None for a restore test, which leaves none."""

    def get_wrapping_key(self) -> BackupKey:
        """Return the key that this node will open the keyring with."""

    def stage(self, plan: RestorePlan, state: DumpState) -> None:
        """Write the new generation to a staging location, durably and verified."""

    def note_progress(self) -> None:
        """Note that the safety copy is advancing. This is called often, and never raises."""

    def publish(self, plan: RestorePlan) -> None:
        """Move the staged generation into place with one rename, without activating it."""

    def switch(self, plan: RestorePlan, over: TargetState | None = None) -> int | None:
        """Activate the new generation in one atomic step, and return its revision.

        With `over`, return None and change nothing if rows were written since that state.
        """

    def get_replaced_state(self, before: TargetState) -> TargetState | None:
        """Return the state that the switch replaced, or None if it is no longer known.

        This is `before` itself if nothing was written in between.
        """

    def write_receipt(self, receipt: Receipt) -> None:
        """Record that the restore is complete. This is the last step."""


def note_state_was_replaced(error: HeroctlError, *, is_running: bool) -> None:
    """Rewrite an error that followed the switch, because other errors mean that nothing changed."""
    error.message = f"the state was already replaced, but a later step failed: {error.message}"
    error.args = (error.message,)
    if is_running:
        error.hint = "correct that error, but do not repeat the restore; see: heroctl status"
    else:
        error.hint = "correct that error, then run the same command again to finish the restore"


@dataclass(frozen=True, slots=True)
class RestoreTestResult:
    """The checks of a restore test, and the seconds of each phase up to the first write.

    `seconds` is empty if the archive could not be restored.
    """

    checks: tuple[Check, ...]
    seconds: Mapping[str, float]


class RestoreTestTarget(Protocol):
    """A node or cluster that restore tests restore into, never the cluster being tested."""

    @property
    def name(self) -> str:
        """The name of the target in reports."""

    def test_archive(self, archive: Path) -> RestoreTestResult:
        """Restore and check an archive, leaving nothing behind.

        A bad archive results in a failed check.

        Raises:
            WrongKey: No available key decrypts the archive.
            HeroctlError: The test could not reach a verdict.
        """

    def close(self) -> None:
        """Stop a running test, which gets no verdict. This is thread-safe."""


class SegmentReplayer(Protocol):
    """A builder of an archive from a snapshot and change segments, outside the live node."""

    def replay_segments(self, snapshot: Path, segments_dir: Path, file: Path) -> MadeOf | None:
        """Replay the segments in `segments_dir` onto `snapshot` and write the archive `file`.

        Return what the archive was built from. See recovery/source/replay.py for the errors and for
        when the result is None.
        """

    def close(self) -> None:
        """Stop any work in progress. This is thread-safe."""
