"""Prepare a restore into the data directory of a stopped node, or the undoing of one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from ...base.clock import Clock, SystemClock
from ...client.local_socket import get_login_name
from ...config.destinations import format_recover_command
from ...config.model import Storage
from ...crypto.keys import BackupKey, generate_key_file
from ...errors import (
    ArchiveError,
    ConfigError,
    Damaged,
    FileFault,
    NodeFault,
    NoKey,
    UsageError,
    WrongKey,
)
from ...raft.datadir.checks import KEY_STATE_FILE, check_no_foreign_files, is_claimed
from ...raft.datadir.data_marker import list_markers_of_stopped_node
from ...raft.datadir.directory import DataDirectory
from ...raft.datadir.identity import IDENTITY_FILE
from ...recovery.applying.execution import PreparedRestore
from ...recovery.applying.offline_target import DataDirTarget
from ...recovery.applying.restore import Probe, make_archive_source, prepare_restore
from ...recovery.facts import RestoreOptions, StoredEnds
from ...recovery.planning.content import ArchiveContent
from ...recovery.planning.restored_settings import (
    RestoredSettings,
    plan_restored_settings,
    restores_shared_config,
    warn_if_settings_may_be_outdated,
)
from ...recovery.shared_config import (
    COPY_FILE,
    awaits_shared_config,
    read_archived_shared_config,
)
from ...snapshot.archive import ArchiveReader, open_archive
from ...snapshot.manifest import ManifestHeader
from ...state.extensions import SHARED_CONFIG
from ..keys.cache import list_ca_warnings
from ..keys.generated import unwrap_generated_keys
from ..keys.loading import CLUSTER_KEY
from .settings import LocalSettings
from .state import read_whole_log


@contextmanager
def open_restore(
    archive_path: Path,
    local: LocalSettings,
    options: RestoreOptions,
    *,
    probe: Probe,
    thorough: bool = False,
    newest: ArchiveContent | None = None,
    clock: Clock | None = None,
) -> Iterator[PreparedRestore]:
    """Prepare a restore of an archive into a stopped or new data directory.

    A directory that belongs to a cluster stays locked for the duration of the block. Nothing
    changes unless the caller calls `execute`. See `recovery.applying.restore.prepare_restore` for
    `thorough` and `newest`.
    """
    keys = local.load_all_keys()
    with ExitStack() as stack:
        data_dir = _open_if_claimed(local.data_dir, stack)
        archive_keys = [*local.keys, *unwrap_generated_keys(local.data_dir, keys)]
        archive = stack.enter_context(
            open_archive(archive_path, archive_keys, allow_unencrypted=not options.encrypted)
        )
        names = _resolve_node_and_cluster_names(local, data_dir, archive.manifest.header)
        is_empty = _takes_archived_settings(data_dir, archive)
        settings = _read_restored_settings(archive, local, options, is_empty=is_empty)
        commands = {each.name: format_recover_command(each) for each in settings.destinations}
        prepared = prepare_restore(
            make_archive_source(archive, options.archive_name or str(archive_path), keys),
            _build_restore_target(local, data_dir, names, keys, stack),
            keys,
            replace(options, by=get_login_name(), _recover_commands=commands),
            clock or SystemClock(),
            probe,
            [*local.peers.values(), *settings.members],
            thorough=thorough,
            find_ends=lambda: _find_ends(local, settings.destinations),
            warnings=(*settings.warnings, *_list_ca_warnings(local, options)),
            newest=newest,
            data_markers=list_markers_of_stopped_node(local.data_dir),
        )
        yield replace(prepared, plan=warn_if_settings_may_be_outdated(prepared.plan, settings))


def _open_if_claimed(path: Path, stack: ExitStack) -> DataDirectory | None:
    """Open a data directory until `stack` closes, or return None if it counts as new.

    Raises Busy while a node runs in it, even one that has no cluster yet.
    """
    check_no_foreign_files(path)
    if not (path / IDENTITY_FILE).exists():
        return None
    data_dir = stack.enter_context(closing(DataDirectory.open_existing(path)))
    if is_claimed(path):
        return data_dir
    data_dir.close()
    return None


def _list_ca_warnings(local: LocalSettings, options: RestoreOptions) -> tuple[str, ...]:
    key = local.wrapping or next(iter(local.keys), None)
    if key is None or options.rehearsal or (local.data_dir / KEY_STATE_FILE).exists():
        return ()
    return list_ca_warnings(key) if local.config is None or local.config.tls.auto else ()


def _takes_archived_settings(data_dir: DataDirectory | None, archive: ArchiveReader) -> bool:
    """Return whether the archive may supply the restored node's shared configuration.

    That requires a node without a shared configuration of its own: the directory is empty, or its
    node stopped while joining the archive's cluster, before it had received that configuration.
    """
    if data_dir is None or data_dir.header is None:
        return True
    if data_dir.header.cluster_id != archive.manifest.header.cluster_id:
        return False
    has_settings = any(section.name == SHARED_CONFIG for section in archive.manifest.sections)
    if not has_settings or (data_dir.path / COPY_FILE).exists():
        # The archive has no shared configuration, or the node already has its own copy. Return
        # early, because the test below reads the whole state, which the restore then reads again.
        return False
    try:
        stored = read_whole_log(data_dir)
    except (ArchiveError, NodeFault, FileFault):
        return False  # The plan reports the unreadable state.
    return awaits_shared_config(stored, data_dir.member_id)


def _read_restored_settings(
    archive: ArchiveReader, local: LocalSettings, options: RestoreOptions, *, is_empty: bool
) -> RestoredSettings:
    if local.config is None or options.rehearsal:
        return RestoredSettings()
    archived = None
    if is_empty and restores_shared_config(options):
        own_keys = [local.wrapping] if local.wrapping else local.keys
        # An unusable shared configuration must not prevent the restore. The restored node runs
        # without it, and reports that in its status.
        with suppress(WrongKey, NoKey, Damaged, ConfigError):
            archived = read_archived_shared_config(archive, own_keys)
    return plan_restored_settings(local.config, archive.manifest.header.cluster_name, archived)


def _find_ends(local: LocalSettings, archived: Sequence[Storage]) -> StoredEnds:
    """List the node's own destinations, and the `archived` ones that only the archive names."""
    if local.config is None or not archived:
        return local.find_ends()
    from ...recovery.source.stored_ends import find_stored_ends  # This import is slow.

    backup = replace(local.config.backup, storage=(*local.config.backup.storage, *archived))
    return find_stored_ends(replace(local.config, backup=backup), local.keys, local.note)


@contextmanager
def open_undo(
    local: LocalSettings, options: RestoreOptions, *, probe: Probe, clock: Clock | None = None
) -> Iterator[PreparedRestore]:
    """Prepare to undo the latest offline restore in a stopped node's data directory.

    The directory stays locked during the block. Nothing changes unless the caller calls `execute`.

    Raises:
        RecoveryError: There is nothing to undo.
    """
    from ...recovery.applying.restore import make_undo_source

    with ExitStack() as stack:
        data_dir = _open_if_claimed(local.data_dir, stack)
        if data_dir is None:
            raise UsageError(f"{local.data_dir} holds no state yet", hint="check --data-dir")
        keys = local.load_all_keys()
        identity = data_dir.identity
        names = identity.node_name, identity.cluster_name
        target = _build_restore_target(local, data_dir, names, keys, stack)
        yield prepare_restore(
            make_undo_source(target, keys),
            target,
            keys,
            replace(options, undo=True, by=get_login_name()),
            clock or SystemClock(),
            probe,
            tuple(local.peers.values()),
            find_ends=local.find_ends,
            data_markers=list_markers_of_stopped_node(local.data_dir),
        )


def _build_restore_target(
    local: LocalSettings,
    data_dir: DataDirectory | None,
    names: tuple[str, str],
    keys: Sequence[BackupKey],
    stack: ExitStack,
) -> DataDirTarget:
    """Build the restore target for a data directory. `names` is (node, cluster).

    If the target creates the data directory, that directory stays open until `stack` exits.
    """
    node_name, cluster_name = names

    def create_data_dir() -> DataDirectory:
        created = DataDirectory.open(local.data_dir, node_name=node_name, cluster_name=cluster_name)
        return stack.enter_context(closing(created))

    return DataDirTarget(
        data_dir,
        create_data_dir,
        node_name=node_name,
        cluster_name=cluster_name,
        address=local.address,
        wrapping=lambda: _load_or_generate_wrapping_key(local, keys),
        keys=keys,
    )


def _resolve_node_and_cluster_names(
    local: LocalSettings, data_dir: DataDirectory | None, head: ManifestHeader
) -> tuple[str, str]:
    if data_dir is not None:
        return data_dir.identity.node_name, data_dir.identity.cluster_name
    return local.node_name or "node-1", local.cluster_name or head.cluster_name


def _load_or_generate_wrapping_key(local: LocalSettings, keys: Sequence[BackupKey]) -> BackupKey:
    """Return the key that the node will open its keyring with.

    If there is no key, generate one, as an embedded node does at its first start.
    """
    key = local.load_wrapping_key()
    if key is not None:
        return key
    if keys:
        return keys[0]
    return generate_key_file(local.data_dir / CLUSTER_KEY)
