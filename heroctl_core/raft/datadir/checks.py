"""Validate a data directory before it is used."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, TypedDict, cast

from ...base.addresses import split_address
from ...base.files.os_errors import wrap_os_errors
from ...errors import Damaged, RecoveryError, UnsupportedVersion, UsageError
from ..network.handshake import is_restore_id
from . import header as headers
from .header import Header, parse_header
from .identity import IDENTITY_FILE, read_identity, read_json

ARGUMENTS_FILE: Final = "arguments.json"
AWS_DEFAULTS_FILE: Final = "aws.json"
CLUSTER_KEY: Final = "cluster.key"
GENERATED_KEYS_FILE: Final = "generated_keys.json"
KEY_STATE_FILE: Final = "keys.json"
RECEIPT_FILE: Final = "receipt.json"
SUBDIRECTORIES: Final = ("generations", "quarantine", "backups", "spool")
_MARKERS: Final = (
    *("left", "frozen", "suspect", "contested", "confirmed", "parent_left", "separate"),
    *("join", "removed", "capabilities", "locks", "copy", "final_sign", "founding"),
)
_CLAIM_FILES: Final = ("CURRENT", "join.json", "left.json")
_KNOWN_NAMES: Final = {
    *("lock", IDENTITY_FILE, "CURRENT", RECEIPT_FILE, CLUSTER_KEY, KEY_STATE_FILE, "token"),
    *("alerts", "reports", "heroctl.sock", "lost+found", "workers", "hooks", ARGUMENTS_FILE),
    *(AWS_DEFAULTS_FILE, GENERATED_KEYS_FILE),
    ".DS_Store",  # The Finder of macOS leaves this file in directories that it has shown.
    *SUBDIRECTORIES,
    *(f"{name}.json" for name in _MARKERS),
}


def is_claimed(path: Path) -> bool:
    """Check whether a data directory's node belongs to a cluster, or is about to join one.

    Any other directory counts as empty, and the names in its node.json are not binding. A server
    writes that file even if it then fails, as when a machine boots before it is set up.

    Raises:
        Damaged: node.json is invalid.
        FileFault: The directory cannot be read.
    """
    with wrap_os_errors(path):
        identity = read_identity(path)
        if identity is None:
            return False
        has_claim_file = any((path / name).exists() for name in _CLAIM_FILES)
    return has_claim_file or identity.cluster_id is not None


def check_no_foreign_files(path: Path) -> None:
    """Raise UsageError if `path` is not a directory or contains unrelated files.

    This keeps a mistaken `node.data_dir` from becoming a data directory.
    """
    with wrap_os_errors(path):
        if not os.path.lexists(path) or (path / IDENTITY_FILE).exists():
            return
        if not path.is_dir():
            raise UsageError(f"{path} is not a directory", hint="check node.data_dir")
        names = sorted(p.name for p in path.iterdir())
    foreign = [name for name in names if name.removesuffix(".partial") not in _KNOWN_NAMES]
    if foreign:
        raise UsageError(
            f"{path} is not empty and is not a HeroCtl data directory: it contains {foreign[0]}",
            hint="set node.data_dir to an empty directory",
        )


def check_no_orphaned_data(path: Path) -> None:
    """Raise Damaged if a directory without node.json contains Raft data.

    The owner of that data is unknown, so no new member may be created next to it.
    """
    if any(p.exists() for p in (path / "CURRENT", *(path / "generations").glob("*"))):
        raise Damaged(
            f"{path / IDENTITY_FILE} is missing, but the data directory contains Raft data",
            hint="restore the file from a backup, or move the data directory aside and let this "
            "node join as a new member",
        )


def read_current_generation_name(file: Path) -> str:
    """Return the name of the Raft data subdirectory that the CURRENT file points to.

    Raises Damaged unless the name has the form NUMBER-RESTOREID.
    """
    with wrap_os_errors(file):
        name = file.read_bytes()[:200].decode(errors="replace").strip()
    number, _, restore_id = name.partition("-")
    if not (number.isascii() and number.isdigit() and is_restore_id(restore_id)):
        raise Damaged(
            f"{file} does not contain the name of a generation: {name!r}",
            hint=f"write the name of the newest directory in {file.parent / 'generations'} into it",
        )
    return name


class Receipt(TypedDict, total=False):
    """The record of a restore. It is empty without one, and an old record has fewer keys."""

    archive: str
    archive_sha256: str
    cluster_id: str
    # Only after a forced bootstrap from the node's own state: the revision of that state's last
    # restore, or 0.
    continues: int
    epoch: int
    forced: bool
    former: str | None
    generation: int
    is_attended: bool  # An operator has repeated the declaration `others_destroyed`.
    others_destroyed: bool
    paused: bool
    rehearsal: bool
    restore_id: str
    restored_at: str
    revision: int
    revive_tokens: bool
    revoke_tokens: bool
    undo: bool
    without: list[str]


def read_receipt(path: Path) -> Receipt:
    """Return the record (receipt.json) of the last restore into `path`, or an empty dict."""
    file = path / RECEIPT_FILE
    hint = (
        f"move {file} aside: the next start recreates it from the copy in the restored generation"
    )
    return cast("Receipt", read_json(file, hint=hint)) if file.exists() else {}


def read_header(file: Path) -> Header:
    """Read and validate a generation's header.json."""
    value = read_json(file) if file.exists() else None
    if value is None:
        raise Damaged(f"{file} is missing", hint="restore a snapshot, or rejoin as a new member")
    number = value.get("format")
    if type(number) is int and number > headers.FORMAT:
        raise UnsupportedVersion(
            f"{file} has format {number}, this release reads up to {headers.FORMAT}",
            hint="install the release that wrote it, or a newer one",
        )
    try:
        return parse_header(value)
    except ValueError as error:
        raise Damaged(f"{file}: {error}") from error


def check_can_join(path: Path, header: Header | None, address: str) -> None:
    """Check that the data directory can join the cluster at `address`.

    Raises:
        UsageError: The address is invalid.
        RecoveryError: The directory already belongs to a cluster.
    """
    try:
        split_address(address)
    except ValueError as error:
        raise UsageError(str(error)) from error
    if header is not None:
        raise RecoveryError(
            f"{path} already belongs to cluster {header.cluster_name}",
            hint="a member rejoins its cluster whenever it runs: heroctl server. To join another "
            "cluster, first run heroctl cluster remove NODE, and move the data directory aside",
        )


def check_not_removed(path: Path, cluster_name: str, removed: Mapping[str, Any] | None) -> None:
    """Raise RecoveryError if this member was removed from its cluster."""
    if removed is not None:
        index = removed.get("index")
        when = f"at log index {index}" if index else "before its last restore"
        raise RecoveryError(
            f"this node was removed from cluster {cluster_name} {when}",
            hint=f"to let it join as a new member, move {path} aside and restart it",
        )
