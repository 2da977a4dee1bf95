"""Use marker files to determine whether older generations have been fenced.

The markers record which members left the parent generation, whether an operator declared the rest
destroyed, and which generation this node committed to joining. See rules 4, 6 and 7 in
docs/internals/generations.md.
"""

from __future__ import annotations

import logging
from typing import Final

from ..datadir.directory import DataDirectory
from .rules import DepartureRecord

# An empty node with `cluster.recover` has seen another cluster use its backup destination.
COPY: Final = "copy"
# The node may have stored a final sign, which tells a successor that it grants no more locks.
FINAL_SIGN: Final = "final_sign"
# A sole node with `cluster.recover` has founded its cluster, and gives way to another founder.
FOUNDING: Final = "founding"

log = logging.getLogger("heroctl.raft")


def is_confirmed(directory: DataDirectory) -> bool:
    """Check whether the cluster from before the last restore can never commit again.

    This holds once a majority of the previous cluster's voters has left it, or an operator has
    declared them destroyed. After a restore into an empty directory those voters are unknown, so
    only the operator can confirm. Silence never counts, because it does not prove that their disks
    are gone.
    """
    header = directory.header
    if header is None or len(header.lineage) == 1 or directory.read_marker("confirmed") is not None:
        return True
    voters = header.parent_voters
    departed = directory.get_departed_parent_voters() & voters
    return bool(voters) and len(departed) > len(voters) // 2


def confirm_generation(
    directory: DataDirectory, reason: str, log_level: int = logging.WARNING
) -> None:
    """Durably record that the cluster from before the last restore can no longer commit."""
    header = directory.header
    assert header is not None
    directory.write_marker("confirmed", {"why": reason})
    log.log(log_level, "generation %s is confirmed: %s", header.directory_name, reason)


def read_departure_record(directory: DataDirectory) -> DepartureRecord | None:
    """Return the generation that an empty node committed to joining, or None."""
    marker = directory.read_marker("left")
    if directory.header is not None or marker is None:
        return None
    return DepartureRecord(
        str(marker.get("of")), str(marker["restore_id"]), yielded=bool(marker.get("yielded"))
    )
