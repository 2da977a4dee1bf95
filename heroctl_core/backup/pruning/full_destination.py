"""Let an operator prune a destination that has no room for the last run's snapshot.

Retention normally waits for that snapshot, which cannot arrive until something is deleted. A fresh
download of the newest verified snapshot then takes its place as the proof of a good backup.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from ...base.formatting import shell_quote
from ...catalogue.records.backup_records import LOCAL_PREFIX, Archive, CopyState, Run, RunState
from ...released_messages import describes_lack_of_space, is_error_of
from ..storage.base import BackupStorage
from ..storage.digest import fetch_digest
from .retention import NEWEST_VERIFIED, RetentionPlan

# Change segments wait while snapshots need a confirmation, so one prune may not delete everything.
_NEXT_STEPS: Final = (
    "the last upload failed for lack of space, but the newest verified backup is intact: "
    "prune until nothing is left to delete, then run heroctl backup run"
)


def has_run_out_of_space(location: str, archives: Iterable[Archive], runs: Iterable[Run]) -> bool:
    """Check whether the last upload failed for lack of space. The records are newest first."""
    if location.startswith(LOCAL_PREFIX):  # A run that cannot store its file records no snapshot.
        ended = (run for run in runs if run.state in (RunState.DONE, RunState.FAILED))
        error = next((run.error or "" for run in ended), "")
        return is_error_of(location, error) and describes_lack_of_space(error)
    for copy in (archive.copies[location] for archive in archives if location in archive.copies):
        # The error of a copy that was stored comes from a later check, not from its upload.
        if copy.state not in (CopyState.PENDING, CopyState.FAILED):
            return False
        if copy.error is not None:
            return describes_lack_of_space(copy.error)
    return False


def choose_plan_for_full_destination(
    storage: BackupStorage,
    usual: RetentionPlan,
    relaxed: RetentionPlan,
    verified: Mapping[str, Archive],
) -> RetentionPlan:
    """Return `relaxed` if the newest verified snapshot downloads intact, or else `usual`.

    The plans differ only in that `relaxed` does not wait for the last run's snapshot.

    Raises:
        StorageError: The download failed.
    """
    newest = [verdict.name for verdict in relaxed.verdicts if verdict.reason == NEWEST_VERIFIED]
    if relaxed == usual or not newest:
        return usual
    for name in newest:
        # A record that was inferred from a name has only the start of the digest.
        if not fetch_digest(storage, name).startswith(verified[name].sha256):
            command = (
                f"heroctl snapshot delete {shell_quote(name)} --dest {shell_quote(storage.name)}"
            )
            reason = (
                f"{NEWEST_VERIFIED} no longer matches its digest; to prune, first run {command}"
            )
            return replace(usual, blocked=reason)
    doubt = f"{relaxed.doubt}; {_NEXT_STEPS}" if relaxed.doubt else _NEXT_STEPS
    return replace(relaxed, doubt=doubt)
