"""Use marker files to determine whether older generations have been fenced.

The markers record which members left the parent generation, whether an operator declared the rest
destroyed, and which generation this node committed to joining. See rules 4, 6 and 7 in
docs/generations.md.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

from ... import limits
from ...errors import FileFault
from ..datadir.directory import DataFolder
from .rules import Left

NO_LOCKS_S: Final = 120.0

log = logging.getLogger("heroctl.raft")


def is_confirmed(directory: DataFolder) -> bool:
    """Check whether no older generation can ever commit again.

    This holds once a majority of the parent's voters has left it, or an operator has confirmed it.
    A restore into an empty directory knows no voters, so it needs the operator.
    """
    header = directory.header
    if header is None or len(header.lineage) == 1 or directory.mark("confirmed") is not None:
        return True
    voters = header.parent_voters
    departed = directory.parent_voters_left() & voters
    return bool(voters) and len(departed) > len(voters) // 2


def confirm(directory: DataFolder, reason: str) -> None:
    """Durably mark the current generation as confirmed."""
    header = directory.header
    assert header is not None
    directory.set_mark("confirmed", {"why": reason})
    log.warning("generation %s is confirmed: %s", header.folder_name, reason)


def gives_locks_s(directory: DataFolder, now_s: float, time_ms: int) -> float:
    """Return the monotonic time from which a confirmed generation may grant locks.

    Holders in the previous generation may rely on their locks for up to the maximum TTL after their
    last renewal. `now_s` is the monotonic time and `time_ms` is the state time.
    """
    header = directory.header
    if header is None or len(header.lineage) == 1:
        return now_s
    marker = directory.mark("locks")
    if marker is None:
        # If the disk is full, the wait simply restarts on the next start.
        with suppress(FileFault):
            directory.set_mark("locks", {"confirmed_ms": time_ms})
        return now_s + NO_LOCKS_S
    since_ms = time_ms - int(marker["confirmed_ms"]) - limits.LEADER_TIME_SLACK_MS
    return now_s + min(NO_LOCKS_S, max(0.0, NO_LOCKS_S - since_ms / 1000))


def promise(directory: DataFolder) -> Left | None:
    """Return the generation that an empty node committed to joining, or None."""
    marker = directory.mark("left")
    if directory.header is not None or marker is None:
        return None
    return Left(
        str(marker.get("of")), str(marker["restore_id"]), yielded=bool(marker.get("yielded"))
    )
