"""Require and record the declaration that the machines from before a restore are destroyed.

A standalone node has no peers that could confirm its restore, and usually no socket through which
an operator could. Without the declaration, its service would run without backups.
"""

from __future__ import annotations

import logging
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from ...base.files.ownership import chown_to_match_owner
from ...base.formatting import shell_quote
from ...errors import RecoveryError
from ...raft.datadir.checks import RECEIPT_FILE, read_receipt
from ...raft.datadir.directory import DataDirectory
from ...raft.datadir.header import RESTORED_INDEX
from ...raft.datadir.identity import write_json
from ...raft.generations import markers

if TYPE_CHECKING:
    from ...raft.runtime import Runtime


def require_declaration(runtime: Runtime, data_dir: DataDirectory) -> None:
    """Check that an unconfirmed standalone node can resume backups. Call it before the start.

    Raises:
        RecoveryError: The node was restored, and nobody has declared the old one destroyed.
    """
    header = data_dir.header
    receipt = read_receipt(data_dir.path)
    is_restored = header is not None and receipt.get("restore_id") == header.restore_id
    if not is_restored or receipt.get("others_destroyed") or receipt.get("rehearsal"):
        return
    if "others_destroyed" not in receipt and _has_run_as_confirmed(runtime):
        markers.confirm_generation(data_dir, "it has already run standalone", logging.INFO)
        return
    raise RecoveryError(
        f"{data_dir.path} was restored, and its backups could replace those of the original node",
        hint="if that node is permanently gone, run: heroctl cluster resume --others-destroyed "
        f"--data-dir {shell_quote(data_dir.path.absolute())}; to only try out the backup, restore "
        "it into a new directory with --rehearsal",
    )


def _has_run_as_confirmed(runtime: Runtime) -> bool:
    """Check for a standalone run from before declarations; see raft/datadir/old_files.py.

    A short run leaves no other trace than the log entry of its election.
    """
    node = runtime.node
    if node is None or runtime.generations.settings.recovers:
        return False
    has_listened = any(member.address for member in node.configuration.members.values())
    return node.log.last_index > RESTORED_INDEX and not has_listened


def record_declaration(path: Path) -> bool:
    """Record the declaration in a stopped node. Return False if no restore there awaits one.

    The next start checks the destinations, as after a restore with that declaration. Repeating the
    declaration answers a refusal of that check, as it does on a running node.

    Raises:
        Busy: The node is running.
    """
    with closing(DataDirectory.open_existing(path)) as data_dir:
        header = data_dir.header
        receipt = read_receipt(path)
        is_restored = header is not None and receipt.get("restore_id") == header.restore_id
        if not is_restored or receipt.get("rehearsal") or markers.is_confirmed(data_dir):
            return False
        if receipt.get("others_destroyed"):
            receipt["is_attended"] = True
        receipt["others_destroyed"] = True
        data_dir.clear_marker("contested")  # Otherwise the start would erase the declaration.
        data_dir.clear_marker("locks")  # Otherwise it would count as checked.
        write_json(path / RECEIPT_FILE, receipt)
        chown_to_match_owner(path, path)
    return True


def is_rehearsal(path: Path) -> bool:
    """Check whether a data directory was restored as a rehearsal. Its node may be running."""
    return read_receipt(path).get("rehearsal", False)


def is_stopped_node_confirmed(path: Path) -> bool:
    """Check that a stopped member has no unconfirmed restore. Raise Busy if it is running."""
    with closing(DataDirectory.open_existing(path)) as data_dir:
        return markers.is_confirmed(data_dir)
