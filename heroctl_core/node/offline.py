"""A stopped data folder without a server: save it, restore an archive into it, revoke its tokens.

The offline half of control_plane.py: here the adapters are picked and handed down. The folder is
locked while it is looked at; Busy names the process that has it.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO

from ..backup.save import Snapshot, counts_of, keyring_of, write_view
from ..base.clock import Clock, SystemClock
from ..base.files import give_to_owner
from ..client.local_socket import login_name
from ..crypto.keys import BackupKey, generate_key_file, load_key_file
from ..crypto.recipients import Recipient
from ..errors import NoKey, RecoveryError, UsageError
from ..raft.datadir.checks import refuse_foreign
from ..raft.datadir.directory import DataFolder
from ..raft.datadir.identity import FILE
from ..raft.datadir.stored_state import StoredState, Unapplied, read_applicable
from ..recovery.execution import PreparedRestore
from ..recovery.facts import RestoreOptions, StoredEnds
from ..recovery.offline_target import FolderTarget
from ..recovery.restore import FindEnds, Probe, from_archive, prepare
from ..snapshot.archive import Wrapper, open_archive
from ..snapshot.manifest import ManifestHeader
from .keys import CLUSTER_KEY


@dataclass(frozen=True, slots=True)
class Local:
    """What this machine says about its node. `keys` are the given backup keys, the first encrypts,
    and `recipients` can decrypt too; `wrapping` is the key of secrets.key_file. Names and address
    are those of the configuration, None where there is none: the folder's count then.
    `find_ends` lists the destinations of the configuration."""

    data_dir: Path
    keys: Sequence[BackupKey] = ()
    recipients: Sequence[Recipient] = ()
    wrapping: BackupKey | None = None
    node_name: str | None = None
    cluster_name: str | None = None
    address: str | None = None
    peers: Mapping[str, str] = field(default_factory=dict)  # name: address
    find_ends: FindEnds = field(default=StoredEnds, compare=False)

    @property
    def wrappers(self) -> list[Wrapper]:
        """Who can open an archive that is made here."""
        return [*self.keys[:1], *self.recipients]

    def all_keys(self) -> list[BackupKey]:
        """Every key that may open the folder's keyring."""
        found = [*self.keys, *([self.wrapping] if self.wrapping else [])]
        path = self.data_dir / CLUSTER_KEY
        if path.exists():
            found.append(load_key_file(path))
        return list(dict.fromkeys(found))

    def wrapping_key(self) -> BackupKey | None:
        """The key that the node will open its keyring with, as control_plane.py picks it."""
        path = self.data_dir / CLUSTER_KEY
        if self.wrapping is None and path.exists():
            return load_key_file(path)
        return self.wrapping


@dataclass(frozen=True, slots=True)
class OfflineSnapshot:
    """A snapshot of a stopped folder. `uncommitted` entries of the log follow the saved state, or
    are in it when that was asked for. `unapplied` is set if the saved state ends before an entry
    that cannot be applied; `snapshot.warning` then says so."""

    snapshot: Snapshot
    uncommitted: int
    unapplied: Unapplied | None = None


def save(
    local: Local,
    target: Path | str | BinaryIO,
    *,
    spool_dir: Path | None = None,
    include_uncommitted: bool = False,
    encrypted: bool = True,
    overwrite: bool = False,
    clock: Clock | None = None,
) -> OfflineSnapshot:
    """A verified archive of a stopped folder, which is not changed. `spool_dir` is for files under
    way, by default beside the target. UsageError, Busy, Damaged, NoKey, WrongKey, FileFault."""
    started_s = time.monotonic()
    if encrypted and not local.wrappers:
        raise NoKey(
            "an archive needs a backup key", hint="give the cluster's key file: --key-file FILE"
        )
    _refuse_inside(target, local.data_dir)
    with closing(DataFolder.open_existing(local.data_dir)) as folder:
        stored = _stored(folder, include_uncommitted=include_uncommitted)
        view = stored.machine.view()
        saved, left_out = write_view(
            target,
            view,
            _header_of(folder, stored, (clock or SystemClock()).time_ms()),
            local.wrappers if encrypted else (),
            keyring_of(view, local.all_keys()),
            spool_dir or _beside(target),
            stored.machine.audit.head(),
            overwrite=overwrite,
        )
    duration_s = time.monotonic() - started_s
    counts = counts_of(view)
    size_bytes, sha256 = saved.size_bytes, saved.sha256
    warning = "; ".join(filter(None, (_describe_unapplied(stored), left_out))) or None
    return OfflineSnapshot(
        Snapshot(size_bytes, sha256, view.revision, True, counts, duration_s, warning),
        stored.uncommitted,
        stored.unapplied,
    )


def _describe_unapplied(stored: StoredState) -> str | None:
    """Return the warning for a snapshot that ends before an entry that cannot be applied."""
    if stored.unapplied is None:
        return None
    return (
        f"saved only up to revision {stored.machine.revision}, the last entry that applies: "
        f"the snapshot does not contain {stored.unapplied.describe()}"
    )


def _refuse_inside(target: Path | str | BinaryIO, data_dir: Path) -> None:
    """UsageError for an archive in the place of a file that the node needs."""
    if not isinstance(target, str | Path):
        return
    folder, inside = Path(target).resolve().parent, data_dir.resolve()
    if folder.is_relative_to(inside) and not folder.is_relative_to(inside / "backups"):
        raise UsageError(
            f"{target} would be among the node's own files",
            hint=f"choose another folder; in the data folder only {data_dir / 'backups'} is for it",
        )


def _stored(folder: DataFolder, *, include_uncommitted: bool) -> StoredState:
    if folder.header is None:
        raise UsageError(f"{folder.path} holds no state yet", hint="check --data-dir")
    return read_applicable(
        folder.generation_folder, folder.header, include_uncommitted=include_uncommitted
    )


def _header_of(folder: DataFolder, stored: StoredState, now_ms: int) -> ManifestHeader:
    header, view = folder.header, stored.machine.view()
    assert header is not None
    return ManifestHeader(
        cluster_name=folder.identity.cluster_name,
        cluster_id=header.cluster_id,
        lineage=tuple((g.number, g.restore_id) for g in header.lineage),
        epoch=view.epoch,
        revision=view.revision,
        raft_index=stored.index,
        raft_term=stored.term,
        created_ms=now_ms,
        time_ms=view.time_ms,
        node=folder.identity.node_name,
        stale=True,  # nobody confirmed that this copy is complete
    )


def _beside(target: Path | str | BinaryIO) -> Path:
    if isinstance(target, str | Path):
        return Path(target).absolute().parent
    return Path(tempfile.gettempdir())


@contextmanager
def open_restore(
    archive_path: Path,
    local: Local,
    options: RestoreOptions,
    *,
    probe: Probe,
    thorough: bool = False,
    clock: Clock | None = None,
) -> Iterator[PreparedRestore]:
    """The prepared restore of an archive into a folder that is stopped, or not there yet, and
    locked from now on. Leaving the block without `execute` changes nothing. `thorough`: see
    recovery.restore.prepare."""
    keys = local.all_keys()
    with ExitStack() as stack:
        folder = None
        if (local.data_dir / FILE).exists():
            folder = stack.enter_context(closing(DataFolder.open_existing(local.data_dir)))
        else:
            refuse_foreign(local.data_dir)
        archive = stack.enter_context(
            open_archive(archive_path, local.keys, allow_unencrypted=not options.encrypted)
        )
        names = _names(local, folder, archive.manifest.header)
        yield prepare(
            from_archive(archive, options.archive_name or str(archive_path), keys),
            _target(local, folder, names, keys, stack),
            keys,
            replace(options, by=login_name()),
            clock or SystemClock(),
            probe,
            tuple(local.peers.values()),
            thorough=thorough,
            find_ends=local.find_ends,
        )


@contextmanager
def open_undo(
    local: Local, options: RestoreOptions, *, probe: Probe, clock: Clock | None = None
) -> Iterator[PreparedRestore]:
    """The prepared way back to what a stopped folder held before its newest restore; as
    open_restore. RecoveryError when there is nothing to undo."""
    from ..recovery.restore import from_former

    with ExitStack() as stack:
        folder = stack.enter_context(closing(DataFolder.open_existing(local.data_dir)))
        keys, identity = local.all_keys(), folder.identity
        names = identity.node_name, identity.cluster_name
        target = _target(local, folder, names, keys, stack)
        yield prepare(
            from_former(target, keys),
            target,
            keys,
            replace(options, undo=True, by=login_name()),
            clock or SystemClock(),
            probe,
            tuple(local.peers.values()),
            find_ends=local.find_ends,
        )


def _target(
    local: Local,
    folder: DataFolder | None,
    names: tuple[str, str],
    keys: Sequence[BackupKey],
    stack: ExitStack,
) -> FolderTarget:
    """Where the restore writes; a folder that it makes is closed with `stack`. `names` are those of
    node and cluster."""
    node_name, cluster_name = names

    def make() -> DataFolder:
        made = DataFolder.open(local.data_dir, node_name=node_name, cluster_name=cluster_name)
        return stack.enter_context(closing(made))

    return FolderTarget(
        folder,
        make,
        node_name=node_name,
        cluster_name=cluster_name,
        address=local.address,
        wrapping=lambda: _wrapping(local, keys),
    )


def _names(local: Local, folder: DataFolder | None, head: ManifestHeader) -> tuple[str, str]:
    """Node and cluster name: the folder's, else the configuration's, else the archive's."""
    if folder is not None:
        return folder.identity.node_name, folder.identity.cluster_name
    return local.node_name or "node-1", local.cluster_name or head.cluster_name


def _wrapping(local: Local, keys: Sequence[BackupKey]) -> BackupKey:
    """The key that this node will open its keyring with. Without any it gets one of its own, as an
    embedded node does at its first start."""
    key = local.wrapping_key()
    if key is not None:
        return key
    if keys:
        return keys[0]
    return generate_key_file(local.data_dir / CLUSTER_KEY)


def join(local: Local, address: str) -> None:
    """Notes in the empty folder of a stopped node that it shall join the cluster of the member at
    `address`; its next start does. Busy, RecoveryError, UsageError."""
    with _named_folder(local) as (folder, _, _):
        folder.join(address)


def bootstrap(local: Local) -> None:
    """Makes a new cluster in the empty folder of a stopped node, which is its one member. Busy,
    RecoveryError, UsageError."""
    if local.peers:
        raise UsageError(
            f"raft.peers names {', '.join(local.peers)}",
            hint="nodes that name each other make their cluster when all of them are started",
        )
    with _named_folder(local) as (folder, node_name, cluster_name):
        if folder.header is not None:
            raise RecoveryError(
                f"{folder.path} belongs to cluster {folder.header.cluster_name} already",
                hint="start its node: heroctl server",
            )
        folder.found(cluster_name, {folder.member_id: (node_name, local.address or "")})


@contextmanager
def _named_folder(local: Local) -> Iterator[tuple[DataFolder, str, str]]:
    """The folder, made where there is none, with the node's and the cluster's name. What root does
    there belongs to the folder's owner, who is to run the node."""
    node_name, cluster_name = local.node_name, local.cluster_name
    if node_name is None or cluster_name is None:
        raise UsageError(
            "no server.yaml says which node this is",
            hint="write it first: cluster.name, node.name, raft.listen",
        )
    folder = DataFolder.open(local.data_dir, node_name=node_name, cluster_name=cluster_name)
    try:
        yield folder, node_name, cluster_name
    finally:
        give_to_owner(folder.path, folder.path)
        folder.close()
