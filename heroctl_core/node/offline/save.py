"""Save a snapshot of a stopped node."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from ...backup.runs.save import count_saved_objects, unwrap_keyring, write_view
from ...base.clock import Clock, SystemClock
from ...base.user import find_temp_dir
from ...errors import (
    ConfigError,
    NoKey,
    RecoveryError,
    UsageError,
    WrongKey,
)
from ...raft.datadir.checks import read_header
from ...raft.datadir.directory import DataDirectory
from ...raft.datadir.header import Header
from ...raft.datadir.identity import read_identity
from ...raft.datadir.stored_state import StoredState, UnappliedEntries, read_state_until_failure
from ...recovery.applying.restore import Probe
from ...responses.missing_data import describe_partial_snapshot
from ...snapshot.manifest import ManifestHeader
from ...state.saved_copy import describe_failed_saves
from ...values.backups import Snapshot
from .settings import LocalSettings
from .state import read_whole_log


@dataclass(frozen=True, slots=True)
class OfflineSnapshot:
    """A snapshot of a stopped node's data directory.

    Attributes:
        snapshot: The description of the saved archive.
        unapplied: Set if the saved state ends before an entry that cannot be applied.
            `snapshot.warning` then says so.
    """

    snapshot: Snapshot
    unapplied: UnappliedEntries | None = None


def save_offline(
    local: LocalSettings,
    target: Path | str | BinaryIO,
    *,
    spool_dir: Path | None = None,
    probe: Probe | None = None,
    encrypted: bool = True,
    overwrite: bool = False,
    clock: Clock | None = None,
    quarantined: Path | None = None,
) -> OfflineSnapshot:
    """Write a verified archive of a stopped node's whole log without changing its data.

    With `probe`, raise RecoveryError if the node's cluster is running with a quorum.
    With `quarantined`, the generation in that directory is saved instead, and the node may run.
    Temporary files go in `spool_dir`, by default the target's directory, or the system's temporary
    directory if the target is a stream. Raises UsageError, Busy, Damaged, NoKey, WrongKey or
    FileFault.
    """
    started_s = time.monotonic()
    if encrypted and not local.wrappers:
        raise NoKey(
            "an archive needs a cluster key", hint="pass the cluster key file: --key-file FILE"
        )
    _check_outside_data_dir(target, local.data_dir)
    with ExitStack() as stack:
        if quarantined is None:
            data_dir = stack.enter_context(closing(DataDirectory.open_existing(local.data_dir)))
            stored = read_whole_log(data_dir)
            _check_has_received_state(data_dir, stored)
            assert data_dir.header is not None
            header = data_dir.header
            if probe is not None:
                members = stored.configuration.members
                others = {spec.address for m, spec in members.items() if m != data_dir.member_id}
                addresses = sorted(filter(None, others.union(local.peers.values())))
                _check_no_quorum(probe, addresses, header.cluster_id)
        else:
            header = read_header(quarantined / "header.json")
            stored = read_state_until_failure(quarantined, header, include_uncommitted=True)
        view = stored.machine.view()
        saved, left_out = write_view(
            target,
            view,
            _build_manifest_header(
                local.data_dir, header, stored, (clock or SystemClock()).time_ms()
            ),
            local.wrappers if encrypted else (),
            unwrap_keyring(view, local.load_all_keys()),
            spool_dir or _choose_spool_dir(target),
            stored.machine.audit.head(),
            overwrite=overwrite,
        )
    duration_s = time.monotonic() - started_s
    counts = count_saved_objects(view)
    size_bytes = saved.size_bytes
    sha256 = saved.sha256
    missing = describe_failed_saves(view) or None
    warnings = _describe_unapplied_log_entries(stored), describe_partial_snapshot(left_out, missing)
    warning = "; ".join(filter(None, warnings)) or None
    return OfflineSnapshot(
        Snapshot(
            size_bytes,
            sha256,
            view.revision,
            True,
            counts,
            duration_s,
            warning,
            _missing_data=missing,
        ),
        stored.unapplied,
    )


def _check_no_quorum(probe: Probe, addresses: Sequence[str], cluster_id: str) -> None:
    """Raise RecoveryError if a stopped member's cluster may be accepting writes without it."""
    anyway = "to save this member's older state instead, add --include-uncommitted"
    try:
        peers = probe(addresses)
    except (ConfigError, WrongKey) as error:
        message = f"cannot ask the other members whether they are running: {error.message}"
        raise RecoveryError(message, hint=f"run this on a running member; {anyway}") from error
    for peer in peers:
        if peer.problem and not peer.is_silent:
            raise RecoveryError(
                f"this member is stopped, and {peer.address} may be running its cluster: "
                f"{peer.problem}",
                hint=f"run this on a running member; {anyway}",
            )
        if peer.has_quorum and peer.cluster_id == cluster_id:
            raise RecoveryError(
                f"this member is stopped, but its cluster is running: {peer.name} ({peer.address})",
                hint=f"run this on {peer.name}, or start this member first; {anyway}",
            )


def _check_has_received_state(data_dir: DataDirectory, stored: StoredState) -> None:
    """Raise UsageError if the node stopped so early in its join that the archive would be empty."""
    if not stored.machine.revision and data_dir.member_id not in stored.configuration.members:
        raise UsageError(
            f"{data_dir.path} holds no state yet, because its node has not finished joining",
            hint="save the data directory of another node",
        )


def _describe_unapplied_log_entries(stored: StoredState) -> str | None:
    """Return the warning for a snapshot that ends before an entry that cannot be applied."""
    if stored.unapplied is None:
        return None
    return (
        f"saved only up to revision {stored.machine.revision}, the last entry that applies: "
        f"the snapshot does not contain {stored.unapplied.describe()}"
    )


def _check_outside_data_dir(target: Path | str | BinaryIO, data_dir: Path) -> None:
    if not isinstance(target, str | Path):
        return
    target_dir = Path(target).resolve().parent
    resolved_data_dir = data_dir.resolve()
    if target_dir.is_relative_to(resolved_data_dir) and not target_dir.is_relative_to(
        resolved_data_dir / "backups"
    ):
        raise UsageError(
            f"{target} is inside the node's data directory",
            hint=f"choose another directory, or use {data_dir / 'backups'}",
        )


def _build_manifest_header(
    data_dir: Path, header: Header, stored: StoredState, now_ms: int
) -> ManifestHeader:
    identity = read_identity(data_dir)  # A copy of a quarantined generation has none.
    view = stored.machine.view()
    return ManifestHeader(
        cluster_name=identity.cluster_name if identity else header.cluster_name,
        cluster_id=header.cluster_id,
        lineage=tuple((g.number, g.restore_id) for g in header.lineage),
        epoch=view.epoch,
        revision=view.revision,
        raft_index=stored.index,
        raft_term=stored.term,
        created_ms=now_ms,
        time_ms=view.time_ms,
        node=identity.node_name if identity else "unknown",
        stale=True,  # No quorum has confirmed that this replica is complete.
    )


def _choose_spool_dir(target: Path | str | BinaryIO) -> Path:
    if isinstance(target, str | Path):
        return Path(target).absolute().parent
    return find_temp_dir()
