"""Read the state of a stopped node, and tell how far its data directory has been set up."""

from __future__ import annotations

from contextlib import closing, suppress
from enum import Enum, auto
from pathlib import Path

from ...errors import (
    Busy,
    UsageError,
)
from ...raft.datadir.checks import check_no_foreign_files
from ...raft.datadir.checks import is_claimed as is_claimed
from ...raft.datadir.directory import DataDirectory
from ...raft.datadir.header import RESTORED_INDEX
from ...raft.datadir.identity import IDENTITY_FILE, read_identity
from ...raft.datadir.stored_state import StoredState, read_state_until_failure


def read_whole_log(data_dir: DataDirectory) -> StoredState:
    """Return the state after the last log entry that applies, whether it is committed or not."""
    if data_dir.header is None:
        raise UsageError(f"{data_dir.path} holds no state yet", hint="check --data-dir")
    return read_state_until_failure(
        data_dir.generation_directory, data_dir.header, include_uncommitted=True
    )


class DataDirStage(Enum):
    """The stage of a data directory. Only IN_USE can hold acknowledged writes of its own."""

    EMPTY = auto()
    BOOTSTRAPPED = auto()
    RESTORED = auto()
    IN_USE = auto()


def read_cluster_id(data_dir: Path) -> str | None:
    """Return the id of the directory's cluster, or None if it has none. Its node may be running."""
    identity = read_identity(data_dir)
    return None if identity is None else identity.cluster_id


def check_not_removed(path: Path) -> None:
    """Raise RecoveryError if the directory's node has learned that it is no longer a member."""
    if (path / "removed.json").exists():
        # Busy means that a node is running in the directory. A removed node cannot run, so the file
        # must date from before a restore, and no longer applies.
        with suppress(Busy), closing(DataDirectory.open_existing(path)) as data_dir:
            data_dir.check_not_removed()


def classify_data_dir(path: Path) -> DataDirStage:
    """Return whether a directory is empty, freshly bootstrapped or restored, or in use.

    It is IN_USE if a node runs or has run on its state. Raises UsageError if the directory contains
    unrelated files and no node.json.
    """
    check_no_foreign_files(path)
    if not (path / IDENTITY_FILE).exists():
        return DataDirStage.EMPTY
    try:
        data_dir = DataDirectory.open_existing(path)
    except Busy:
        return DataDirStage.IN_USE
    with closing(data_dir):
        if (header := data_dir.header) is None:
            return DataDirStage.EMPTY
        # A node appends a log entry as soon as it is elected. So if the log has not grown since the
        # bootstrap or the restore, no node has served this state.
        stored = read_whole_log(data_dir)
    if header.origin == "bootstrap" and stored.last_term == 0:
        return DataDirStage.BOOTSTRAPPED
    if header.origin == "restore" and stored.last_index == RESTORED_INDEX:
        return DataDirStage.RESTORED
    return DataDirStage.IN_USE
