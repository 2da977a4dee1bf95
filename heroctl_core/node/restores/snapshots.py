"""The Python API for saving and restoring snapshots.

It applies the same safety checks as the CLI. The cluster name that an operator types there as
confirmation is an argument here.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from ...backup.runs.save import SnapshotSaver as Saving
from ...base.files.file_objects import check_binary_file, copy_to_temporary_file
from ...base.files.group_access import reset_data_directory_modes
from ...base.service import Service
from ...base.user import expand_own_home
from ...config.model import Config
from ...crypto.keys import load_key_file
from ...responses.missing_data import check_no_data_missing
from ...services.access_control.authorization import OPERATOR, Actor, check_permission
from ...services.values import (
    parse_path_argument,
    validate_confirm_cluster,
    validate_not_ours,
    validate_section_names,
)
from ...values.backups import Snapshot
from ..opening import MemberArguments, resolve_config
from .lifecycle import DryRunResult, Lifecycle

if TYPE_CHECKING:
    from ...recovery.planning.plan_json import RestoreReport
    from ..offline.settings import LocalSettings


class Snapshots(Service):
    """The snapshot service of a running node, available as `cp.snapshot`.

    All methods are thread-safe and do their work on the calling thread.
    """

    def __init__(self, saving: Saving, lifecycle: Lifecycle, spool_dir: Path | None = None) -> None:
        self._spool_dir = spool_dir
        self._saving = saving
        self._lifecycle = lifecycle

    def save(
        self,
        target: Path | str | BinaryIO,
        *,
        encrypted: bool = True,
        overwrite: bool = False,
        actor: Actor = OPERATOR,
    ) -> Snapshot:
        """Write a verified archive of this node's state.

        This blocks until the archive is written and verified. The cluster accepts writes in the
        meantime.

        Args:
            target: A path or an open binary file.
            encrypted: Encrypt the archive with the cluster key.
            overwrite: Replace `target` if it exists.
            actor: The caller, whose permissions are checked.

        Returns:
            A description of the archive. Its `stale` is true if the node had no quorum, in which
            case the archive may be missing writes.

        Raises:
            Denied: The caller does not have permission.
            NoKey: The node has no cluster key.
            FileFault: `target` cannot be written, or it exists and `overwrite` is not set.
            NotApplied: The `before_save` hook of an extension failed.
            PartialCopy: The archive is written, but without the current data of a hook.
        """
        check_binary_file("target", target)
        if isinstance(target, str | Path):
            target = expand_own_home(target)
        saved = self._saving.save(target, encrypted=encrypted, overwrite=overwrite, actor=actor)
        check_no_data_missing(saved._missing_data, saved.warning)
        return saved

    def restore(
        self,
        source: Path | str | BinaryIO,
        *,
        confirm_cluster: str,
        expect_sha256: str | None = None,
        encrypted: bool = True,
        revoke_tokens: bool = False,
        revive_tokens: bool = False,
        paused: bool = False,
        without: Sequence[str] = (),
        force_bootstrap: bool = False,
        not_ours: Sequence[str] = (),
        actor: Actor = OPERATOR,
    ) -> RestoreReport:
        """Replace the state of the running cluster with an archive, atomically on all nodes.

        This blocks until the restored state is being served.

        Args:
            source: The path of the archive, or an open binary file, which is read to its end.
            confirm_cluster: The name of this cluster. For an archive of another cluster, give at
                least the first eight characters of that cluster's id instead.
            expect_sha256: Refuse the archive unless it has this SHA-256 checksum.
            encrypted: If false, accept an unencrypted archive, which anyone could have written.
            revoke_tokens: Revoke every token in the archive.
            revive_tokens: Also restore the tokens that were revoked after the archive was saved.
            paused: Pause backups, retention, alerts, tasks and expiry until
                `heroctl cluster resume`.
            without: The sections to leave out: "metrics" or "ext-NAME".
            force_bootstrap: Continue with this node as the only voter, in a cluster that has
                permanently lost its quorum. Only the operator may do this.
            not_ours: The Raft addresses that no longer belong to this cluster. A forced bootstrap
                is refused if any other peer responds but fails the handshake.
            actor: The caller, who needs `restore` permission on `snapshot`.

        Returns:
            A report of what was lost, and of any safety copy of the previous state.

        Raises:
            RecoveryError: A preflight check refused the restore. The error says why and what to do.
            ArchiveError: The archive cannot be used.
            Denied: The caller does not have permission.
            NotApplied: The restore failed and nothing was changed.
            OutcomeUnknown: It is not known whether the restore was committed.
            PartialCopy: The rows are restored, but this member has not loaded the data of a
                `SnapshotHooks`. It keeps trying.
        """
        from ...recovery.facts import RestoreOptions

        check_permission(actor, "restore", "snapshot", "*")
        options = RestoreOptions(
            confirm_cluster=validate_confirm_cluster(confirm_cluster),
            expect_sha256=expect_sha256,
            encrypted=encrypted,
            revoke_tokens=revoke_tokens,
            revive_tokens=revive_tokens,
            paused=paused,
            by=actor.name,
            without=validate_section_names(without),
            not_ours=validate_not_ours(not_ours),
        )
        with _as_archive_path(source, self._spool_dir) as archive:
            if force_bootstrap:
                actor.check_operator("a running node can change its generation")
                report = self._lifecycle.force_bootstrap(archive, options)
            else:
                report = self._lifecycle.restore_online(archive, options, actor)
        assert not isinstance(report, DryRunResult), "only a dry run has no report"
        return report


def restore(
    source: Path | str | BinaryIO,
    config: str | Path | Config | None = None,
    *,
    data_dir: Path | str | None = None,
    key_file: Path | str | None = None,
    listen: str | None = None,
    peers: str | Sequence[str] | None = None,
    name: str | None = None,
    advertise: str | None = None,
    confirm_cluster: str,
    expect_sha256: str | None = None,
    encrypted: bool = True,
    revoke_tokens: bool = False,
    revive_tokens: bool = False,
    paused: bool = False,
    without: Sequence[str] = (),
    force_bootstrap: bool = False,
    rehearsal: bool = False,
    not_ours: Sequence[str] = (),
    others_destroyed: bool = False,
) -> RestoreReport:
    """Restore an archive into a data directory that is not open or does not exist yet.

    This blocks until the restore is complete. The next `ControlPlane.open` with the same `config`,
    or the same arguments in its place, serves the restored state.

    Args:
        source: The path of the archive, or an open binary file, which is read to its end.
        config: The node's configuration, or the path of its server.yaml.
        data_dir: The data directory of a node without a configuration.
        key_file: The cluster key file of a node without a configuration.
        listen: The address of a cluster member without a configuration, as in `ControlPlane.open`.
        peers: The addresses of all members. While one runs, the restore needs `force_bootstrap`.
        name: The name of that member, as in `ControlPlane.open`.
        advertise: That member's entry in `peers`, as in `ControlPlane.open`.
        confirm_cluster: The name of the cluster. If the directory belongs to another cluster than
            the archive, give at least the first eight characters of the archive's cluster id
            instead.
        expect_sha256: Refuse the archive unless it has this SHA-256 checksum.
        encrypted: If false, accept an unencrypted archive, which anyone could have written.
        revoke_tokens: Revoke every token in the archive.
        revive_tokens: Also restore the tokens that were revoked after the archive was saved.
        paused: Pause backups, retention, alerts, tasks and expiry until `heroctl cluster resume`.
        without: The sections to leave out: "metrics" or "ext-NAME".
        force_bootstrap: Proceed even if other nodes are running, as long as none has a quorum.
        rehearsal: Prevent the restored cluster from writing to backup destinations or sending
            alerts.
        not_ours: The Raft addresses that no longer belong to this cluster. The restore is refused
            if any other peer responds but fails the handshake.
        others_destroyed: Declare that the old machines are permanently gone. The opened node then
            confirms the restore and resumes backups, unless it finds the old cluster or another
            recovery. A standalone node with `backup` needs it, unless it restores its own data.

    Returns:
        A report of what was lost, and of any safety copy of the previous state.

    Raises:
        Busy: The data directory is in use.
        RecoveryError: A preflight check refused the restore.
        ArchiveError: The archive cannot be used.
    """
    from ...base.clock import SystemClock
    from ...recovery.facts import RestoreOptions
    from ..offline.restore import open_restore
    from .probing import probe_peers

    member = MemberArguments(listen, peers, name, advertise)
    resolved_config, _ = resolve_config(config, data_dir, key_file, member)
    reset_data_directory_modes(resolved_config.node.data_dir)
    local = _describe_stopped_node(resolved_config, alone=config is None and listen is None)
    # Without a configuration, the backup settings are unknown until the program passes them to
    # `ControlPlane.open`. Do not plan the restore as if the defaults applied.
    if config is None:
        local = replace(local, config=None)
    options = RestoreOptions(
        force_bootstrap=force_bootstrap,
        confirm_cluster=validate_confirm_cluster(confirm_cluster),
        expect_sha256=expect_sha256,
        encrypted=encrypted,
        revoke_tokens=revoke_tokens,
        revive_tokens=revive_tokens,
        paused=paused,
        in_service=True,
        rehearsal=rehearsal,
        others_destroyed=others_destroyed,
        without=validate_section_names(without),
        not_ours=validate_not_ours(not_ours),
    )
    cluster = resolved_config.cluster.name
    keys = local.load_all_keys()
    clock = SystemClock()
    with (
        _as_archive_path(source, None) as archive,
        open_restore(
            archive,
            local,
            options,
            probe=lambda addresses: probe_peers(addresses, cluster, keys, resolved_config, clock),
        ) as opened,
    ):
        return opened.execute()


def _as_archive_path(
    source: Path | str | BinaryIO, spool_dir: Path | None
) -> AbstractContextManager[Path]:
    if hasattr(source, "read"):
        return copy_to_temporary_file(source, spool_dir)
    return nullcontext(parse_path_argument("source", source))


def _describe_stopped_node(config: Config, *, alone: bool) -> LocalSettings:
    """Describe the stopped node, with the keys that node/keys/loading.py will load at startup."""
    from ...crypto.recipients import Recipient
    from ...recovery.shared_config import apply_stored_shared_config
    from ...recovery.source.stored_ends import find_stored_ends
    from ..offline.settings import LocalSettings

    keys = [load_key_file(path) for path in config.backup.encryption_key_file]
    config = apply_stored_shared_config(config, for_restore=True)
    secrets_key_file = config.secrets.key_file
    return LocalSettings(
        config.node.data_dir,
        keys,
        [Recipient.parse(text) for text in config.backup.encryption_recipients],
        wrapping=load_key_file(secrets_key_file)
        if secrets_key_file is not None
        else next(iter(keys), None),
        node_name=config.node.name,
        cluster_name=config.cluster.name,
        address=None if alone else config.raft.advertised,
        peers=config.raft.peers,
        find_ends=lambda: find_stored_ends(config, keys),
        config=config,
    )
