"""What a data folder knows of the generations that must not go on beside its own.

Counted from durable marks: who left the parent for us, who was declared destroyed, and what this
folder itself promised. Rules 4, 6 and 7 of docs/generations.md.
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


def is_confirmed(folder: DataFolder) -> bool:
    """Whether nothing older than this generation can ever commit again: by counting who left it, or
    by word of an operator. A restore into an empty folder has nobody to count."""
    header = folder.header
    if header is None or len(header.lineage) == 1 or folder.mark("confirmed") is not None:
        return True
    voters = header.parent_voters
    gone = folder.parent_voters_left() & voters
    return bool(voters) and len(gone) > len(voters) // 2


def confirm(folder: DataFolder, why: str) -> None:
    """Notes durably that the generation is confirmed."""
    header = folder.header
    assert header is not None
    folder.set_mark("confirmed", {"why": why})
    log.warning("generation %s is confirmed: %s", header.folder_name, why)


def gives_locks_s(folder: DataFolder, now_s: float, time_ms: int) -> float:
    """From when on a confirmed generation gives locks, by the steady clock `now_s`; `time_ms` is
    the state's time. Holders of the one before may believe in theirs for as long as a ttl can be,
    from when that one could confirm them last."""
    header = folder.header
    if header is None or len(header.lineage) == 1:
        return now_s
    mark = folder.mark("locks")
    if mark is None:
        with suppress(FileFault):  # a full disk: it only begins anew with the next start
            folder.set_mark("locks", {"confirmed_ms": time_ms})
        return now_s + NO_LOCKS_S
    since_ms = time_ms - int(mark["confirmed_ms"]) - limits.LEADER_TIME_SLACK_MS
    return now_s + min(NO_LOCKS_S, max(0.0, NO_LOCKS_S - since_ms / 1000))


def promise(folder: DataFolder) -> Left | None:
    """What an empty folder promised when it left its generation; None when it never had one."""
    mark = folder.mark("left")
    if folder.header is not None or mark is None:
        return None
    return Left(str(mark.get("of")), str(mark["restore_id"]), yielded=bool(mark.get("yielded")))
