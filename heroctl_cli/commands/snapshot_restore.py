"""`heroctl snapshot restore` and `undo-restore`.

A restore runs offline on a stopped node's data directory, or through a running node. Its plan is
checked and confirmed before anything changes. `undo-restore` returns a stopped node to the state
that it had before its last restore.
"""

from __future__ import annotations

import os
from base64 import b64encode
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core import Client
from heroctl_core.base.interpreter import suspend_gc
from heroctl_core.base.systemd import has_systemd_unit
from heroctl_core.config.model import (
    DEFAULT_CONFIG_FILE,
    SOCKET_NAME,
    Backup,
    Cluster,
    Config,
    Node,
)
from heroctl_core.errors import Busy, NoKey, Unreachable, UsageError, WrongKey
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.recovery.planning.route import RestoreRoute, choose_restore_route
from heroctl_core.responses.restores import FILE_KEY_HEADER
from heroctl_core.snapshot.archive import open_archive, outline

from ..backups import (
    archives,
    old_machines,
    online_restore,
    possible_loss,
    restores,
    states,
    stored_names,
)
from ..cluster import connection
from ..cluster.connection import connect_to_first_reachable
from ..local import this_machine
from ..local.dev_directory import find_dev_command
from ..terminal import output, progress
from ..terminal.sections import RestoreCommand

if TYPE_CHECKING:
    from heroctl_core.recovery.facts import RestoreOptions, StoredEnds
    from heroctl_core.recovery.source.request import RecoveryRequest
    from heroctl_core.responses.restores import PlanJson


@click.command(
    "restore",
    cls=RestoreCommand,
    help=f"Restore the cluster's state from a backup. {archives.FILE_HELP}",
)
@click.argument("file", type=stored_names.ArchiveParamType(allow_dash=True), required=False)
@states.add_state_options
@click.option(
    "--force-bootstrap",
    is_flag=True,
    help="Recover from a permanent loss of quorum: this node continues alone, and the others then "
    "rejoin it.",
)
@click.option(
    "--online", is_flag=True, help="Restore into the running cluster, on all nodes at once."
)
@click.option(
    "--address",
    metavar="HOST[:PORT]",
    help="The Raft address of a freshly installed machine that replaces a lost cluster. Default: "
    "the address from which it reaches the old members.",
)
@restores.dry_run_option
@restores.yes_option
@click.option(
    "--confirm-cluster",
    metavar="NAME",
    help="Confirm by giving the cluster's name, or the cluster id of a snapshot from another "
    "cluster.",
)
@click.option(
    "--expect-sha256", metavar="HEX", help="Restore only if the snapshot has this SHA-256 digest."
)
@restores.revoke_tokens_option
@restores.revive_tokens_option
@restores.paused_option
@restores.rehearsal_option
@old_machines.others_destroyed_option
@click.option(
    "--without",
    metavar="SECTION",
    multiple=True,
    help="Exclude a section: metrics or ext-NAME. Can be repeated.",
)
@restores.not_ours_option
@restores.add_report_option
@restores.verbose_option
@this_machine.data_dir_option
@this_machine.key_file_option
@this_machine.unencrypted_option
@progress.add_progress_option
@connection.add_connection_options
def restore_snapshot(
    addr: str | None,
    file: str | None,
    selection: states.StateOptions,
    address: str | None,
    confirm_cluster: str | None,
    expect_sha256: str | None,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    report: Path | None,
    without: tuple[str, ...],
    not_ours: tuple[str, ...],
    *,
    force_bootstrap: bool,
    online: bool,
    dry_run: bool,
    yes: bool,
    revoke_tokens: bool,
    revive_tokens: bool,
    paused: bool,
    rehearsal: bool,
    others_destroyed: bool,
    unencrypted: bool,
) -> None:
    from heroctl_core.recovery.facts import RestoreOptions  # These imports are slow.

    from ..setup.keys import list_copied_key_ids

    route = choose_restore_route(
        online=online,
        force_bootstrap=force_bootstrap,
        is_stored_name=file is not None and stored_names.is_stored_backup_name(file),
    )
    if online and address is not None:
        raise UsageError(
            "--address and --online cannot be used together", hint="to select a node, use --addr"
        )
    if not online:
        connection.reject_cluster_options(
            "to restore into that cluster while it is running, add --online"
        )
    machine = this_machine.resolve_local_machine(data_dir, key_files, for_restore=not online)
    states.require_one_archive_source(file, selection)
    if not online:
        machine.require_access()
    elif file is None:
        machine = states.ignore_foreign_node(machine, addr, confirm_cluster)
    connect = partial(connection.connect, addr, data_dir=data_dir)
    requested: str | RecoveryRequest
    if file is None:
        requested = states.build_recovery_request(
            selection, machine, confirm_cluster, pinned=expect_sha256 is not None
        )
        requested = replace(requested, prefer_running=not selection.latest, _is_loaded_next=True)
    else:
        requested = file
    options = RestoreOptions(
        force_bootstrap=force_bootstrap,
        newest=selection.latest,
        confirm_cluster=confirm_cluster,
        expect_sha256=expect_sha256,
        encrypted=not unencrypted,
        revoke_tokens=revoke_tokens,
        revive_tokens=revive_tokens,
        paused=paused,
        rehearsal=rehearsal,
        others_destroyed=others_destroyed,
        online=online,
        has_unit=has_systemd_unit(),
        in_service=machine.is_embedded,
        without=without,
        not_ours=not_ours,
        _config_file=_find_config_file(machine),
        _copied_key_ids=() if online else list_copied_key_ids(key_files, machine.config),
    )
    restore = _Restore(machine, options, connect, address, dry_run=dry_run, yes=yes)
    restores.print_restore_result(restore.run(route, requested), report, dry_run=dry_run, yes=yes)


def _find_config_file(machine: this_machine.LocalMachine) -> str | None:
    """Return the path of the loaded server.yaml, unless it belongs to another data directory."""
    if machine.config is None or machine.is_embedded:
        return None
    if machine.config.node.data_dir.resolve() != machine.data_dir.resolve():
        return None
    return str(Path(os.environ.get("HEROCTL_CONFIG") or DEFAULT_CONFIG_FILE).absolute())


@dataclass(frozen=True, slots=True)
class _Restore:
    """A restore that can take any route. Each method returns the report, or a dry run's plan."""

    machine: this_machine.LocalMachine
    options: RestoreOptions
    connect: Callable[..., Client]
    address: str | None
    dry_run: bool
    yes: bool

    def run(self, route: RestoreRoute, requested: str | RecoveryRequest) -> PlanJson:
        if route is RestoreRoute.ONLINE_FETCH:
            return self._let_node_fetch(str(requested))
        if route is RestoreRoute.ONLINE_UPLOAD:
            return self._upload_to_cluster(requested)
        from ..setup import new_machine  # This import is slow.

        with states.provide_archive(requested, self.machine, None) as source:
            fresh = new_machine.recognize_new_machine(self.machine, source, self.options)
            if fresh and fresh.should_replace_cluster(self.options, dry_run=self.dry_run):
                return fresh.restore(self.address, self.options, dry_run=self.dry_run, yes=self.yes)
            new_machine.reject_unused_address(self.address, self.machine)
            is_forced = route is RestoreRoute.FORCED_BOOTSTRAP
            if is_forced and (client := _connect_to_running_node(self.machine)) is not None:
                with client:
                    return self._upload(client, source)
            losses = possible_loss.list_reported()
            options = replace(
                self.options,
                archive_name=source.name,
                _possible_loss=losses,
                _dev_command=find_dev_command(self.machine.data_dir),
            )
            return _restore_offline(
                source,
                self.machine,
                options,
                dry_run=self.dry_run,
                yes=self.yes,
                was_asked=fresh is not None,
            )

    def _let_node_fetch(self, name: str) -> PlanJson:
        with self.connect(timeout_s=TRANSFER_TIMEOUT_S) as node:
            send_request = online_restore.build_fetch_requester(node, name)
            return online_restore.restore_through_node(
                node, send_request, self.options, dry_run=self.dry_run, yes=self.yes
            )

    def _upload_to_cluster(self, requested: str | RecoveryRequest) -> PlanJson:
        connect = partial(self.connect, timeout_s=TRANSFER_TIMEOUT_S)
        with (
            states.provide_archive(requested, self.machine, connect) as source,
            self.connect() as node,
        ):
            return self._upload(node, source)

    def _upload(self, node: Client, source: states.SelectedArchive) -> PlanJson:
        options = replace(self.options, archive_name=source.name)
        if options.others_destroyed:
            raise UsageError(
                "--others-destroyed needs a stopped node: nothing was changed",
                hint="restore without it, then run: heroctl cluster resume --others-destroyed",
            )
        key_headers = _build_archive_key_http_header(source.path, self.machine)
        send_request = online_restore.build_upload_requester(
            node, source.path, key_headers, online=options.online
        )
        return online_restore.restore_through_node(
            node, send_request, options, dry_run=self.dry_run, yes=self.yes
        )


@suspend_gc()
def _restore_offline(
    source: states.SelectedArchive,
    machine: this_machine.LocalMachine,
    options: RestoreOptions,
    *,
    dry_run: bool,
    yes: bool,
    was_asked: bool,
) -> PlanJson:
    """Restore into a stopped node's data directory and return the report.

    For a dry run, return the plan instead. `was_asked` means that the operator has already
    answered whether the old machines are destroyed.
    """
    from heroctl_core.node.offline.restore import open_restore
    from heroctl_core.recovery.planning.plan_json import serialize_plan

    stopped = machine.describe_stopped_node()
    if (ends := source.stored_ends) is not None:
        if not options.newest and machine.config is not None:  # Later states have revocations.
            from ..setup.buckets import find_node_buckets

            ends = replace(ends, _config=find_node_buckets(machine.config, machine.data_dir))
        stopped = replace(stopped, find_ends=lambda: ends)
    elif machine.config is None:
        stopped = replace(stopped, find_ends=partial(_find_ends_from_kit, machine, source.path))
    try:
        with open_restore(
            source.path,
            stopped,
            options,
            probe=machine.build_peer_probe(stopped),
            thorough=dry_run,
        ) as opened:
            plan = old_machines.review_offline_plan(
                opened.plan, dry_run=dry_run, yes=yes, was_asked=was_asked
            )
            if dry_run:
                return serialize_plan(plan)
            return replace(opened, plan=plan).execute(restores.report_stage).to_json()
    except Busy as error:
        hint = f"stop it first: {_get_stop_instruction(options)}; "
        if options.force_bootstrap and options.in_service:
            hint += "or open it with socket=True to restore through the running node"
        elif options.force_bootstrap:
            hint += "or set HEROCTL_CONFIG to its server.yaml to restore through the running node"
        else:
            hint += (
                "or restore into the running cluster with --online; or, if its quorum is "
                "permanently lost, use --force-bootstrap"
            )
        raise Busy(error.message, hint=hint) from error


def _find_ends_from_kit(machine: this_machine.LocalMachine, archive: Path) -> StoredEnds:
    """List the destinations in a recovery kit, which may know of later writes and revocations."""
    from heroctl_core.recovery.source.stored_ends import find_stored_ends  # These imports are slow.

    from ..setup.keys import list_known_destinations

    config = Config(
        Cluster(outline(archive).manifest.header.cluster_name),
        Node(data_dir=machine.data_dir),
        backup=Backup(storage=tuple(next(filter(None, list_known_destinations(machine)), ()))),
    )
    return find_stored_ends(config, machine.load_keys(), output.print_notice)


def _get_stop_instruction(options: RestoreOptions) -> str:
    from heroctl_core.recovery.planning.preflight import STOP_INSTRUCTIONS, STOP_SERVICE

    return STOP_SERVICE if options.in_service else STOP_INSTRUCTIONS[options.has_unit]


def _build_archive_key_http_header(
    archive: Path, machine: this_machine.LocalMachine
) -> dict[str, str]:
    """Return an HTTP header with the key that decrypts this one archive.

    A running node has only the cluster keys in its server.yaml, so it needs this header if the
    operator gave other key files. The keys themselves are never sent. The result is empty if
    the node is to use its own keys.
    """
    configured_keys = () if machine.config is None else machine.config.backup.encryption_key_file
    # The key files that the operator gave have replaced those in an embedded node's configuration.
    is_replaced = machine.is_embedded and machine.config is not None
    if machine.key_files == configured_keys and not is_replaced:
        return {}
    try:
        with open_archive(archive, machine.load_keys(), allow_unencrypted=True) as opened:
            file_keys = opened.file_keys
    except (NoKey, WrongKey) as error:
        output.warn(f"{error.message}; the node will try its own keys")
        return {}
    return {} if file_keys is None else {FILE_KEY_HEADER: b64encode(file_keys.file_key).decode()}


def _connect_to_running_node(machine: this_machine.LocalMachine) -> Client | None:
    """Return a client for the node that uses the data directory, or None if unreachable."""
    path = machine.data_dir / SOCKET_NAME
    if machine.config is not None and machine.config.node.data_dir == machine.data_dir:
        path = machine.config.socket_path()
    try:
        return connect_to_first_reachable([f"unix:{path}"])
    except Unreachable:
        return None


@click.command("undo-restore", help="Return this node to its state before the last restore.")
@click.option(
    "--force",
    is_flag=True,
    help="Undo even if other nodes are running or have joined since the restore.",
)
@restores.dry_run_option
@restores.yes_option
@click.option(
    "--confirm-cluster",
    metavar="NAME",
    help="Confirm by giving the cluster's name, or the previous cluster's id.",
)
@restores.revoke_tokens_option
@restores.revive_tokens_option
@restores.not_ours_option
@restores.add_report_option
@restores.verbose_option
@this_machine.data_dir_option
@this_machine.key_file_option
@progress.add_progress_option
@output.add_output_option
def undo_restore(
    confirm_cluster: str | None,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    report: Path | None,
    not_ours: tuple[str, ...],
    *,
    force: bool,
    dry_run: bool,
    yes: bool,
    revoke_tokens: bool,
    revive_tokens: bool,
) -> None:
    from heroctl_core.node.offline.restore import open_undo  # This import is slow.
    from heroctl_core.recovery.facts import RestoreOptions
    from heroctl_core.recovery.planning.plan_json import serialize_plan

    machine = this_machine.resolve_local_machine(data_dir, key_files, for_restore=True)
    machine.require_access()
    stopped = machine.describe_stopped_node()
    options = RestoreOptions(
        force_bootstrap=force,
        confirm_cluster=confirm_cluster,
        revoke_tokens=revoke_tokens,
        revive_tokens=revive_tokens,
        has_unit=has_systemd_unit(),
        in_service=machine.is_embedded,
        not_ours=not_ours,
        _config_file=_find_config_file(machine),
    )
    try:
        with open_undo(stopped, options, probe=machine.build_peer_probe(stopped)) as opened:
            plan = serialize_plan(opened.plan)
            restores.review_restore_plan(plan, options, dry_run=dry_run, yes=yes)
            result = plan if dry_run else opened.execute(restores.report_stage).to_json()
    except Busy as error:
        hint = (
            f"stop it first: {_get_stop_instruction(options)}; or "
            "restore the safety copy while it is "
            "running: heroctl snapshot restore FILE --online"
        )
        raise Busy(error.message, hint=hint) from error
    restores.print_restore_result(result, report, dry_run=dry_run, yes=yes)
