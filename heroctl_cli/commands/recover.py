"""`heroctl recover`: set up the first node of a lost cluster from its backups and its key."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.clock import SystemClock
from heroctl_core.base.formatting import shell_quote
from heroctl_core.config import model
from heroctl_core.config.destinations import format_destination
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import BackupKey, list_key_ids
from heroctl_core.errors import ConfigError, Damaged, NoKey, WrongKey
from heroctl_core.interpreter import suspend_gc
from heroctl_core.node import offline
from heroctl_core.node.key_cache import write_key_cache
from heroctl_core.node.probing import probe_peers
from heroctl_core.recovery.confirmation_rules import CONFIRM_COMMAND
from heroctl_core.recovery.discovery import DiscoveringRepository
from heroctl_core.recovery.facts import RestoreOptions, StoredEnds
from heroctl_core.recovery.plan import RestorePlan, list_held_job_steps
from heroctl_core.recovery.plan_json import serialize_plan
from heroctl_core.recovery.repository import RecoveredState
from heroctl_core.recovery.shared_config import read_archived_shared_config
from heroctl_core.recovery.stored_ends import find_stored_ends
from heroctl_core.snapshot.archive import open_archive

from ..backups import old_machines, possible_loss, restores, states
from ..backups.reporter import TerminalReporter
from ..cluster.local import LocalMachine
from ..setup.destination import (
    BucketOptions,
    add_bucket_options,
    build_destination,
    choose_cluster,
    cluster_option,
)
from ..setup.keys import read_kit_destinations
from ..setup.node_files import add_peers
from ..setup.node_options import NodeOptions, add_node_options
from ..setup.service_check import warn_about_service_backups
from ..terminal import output, progress
from ..terminal.sections import RestoreCommand

if TYPE_CHECKING:
    from heroctl_core.responses.restores import PlanJson


@dataclass(frozen=True, slots=True)
class _Setup:
    """The recovered node's configuration, and what the restore plan says about it."""

    config: model.Config
    storage: tuple[model.Storage, ...] = ()
    warnings: tuple[str, ...] = ()
    keys: KeyState | None = None


@click.command(
    "recover",
    cls=RestoreCommand,
    help="Set up this machine as the first node of a lost cluster, from its backups. URL is "
    "s3://BUCKET/PREFIX or a directory. Asks for the cluster's key, writes it and server.yaml, and "
    "restores the latest state with its backup and alert settings.",
)
@click.argument("url")
@cluster_option
@states.at_option
@states.before_option
@states.timeline_option
@states.allow_older_option
@add_bucket_options
@add_node_options
@restores.dry_run_option
@restores.yes_option
@click.option(
    "--confirm-cluster", metavar="NAME", help="Confirm by giving the cluster's name or id."
)
@restores.not_ours_option
@restores.revoke_tokens_option
@restores.paused_option
@restores.rehearsal_option
@old_machines.others_destroyed_option
@restores.add_report_option
@restores.verbose_option
@progress.add_progress_option
@output.add_output_option
def recover_cluster(
    url: str,
    cluster: str | None,
    at: str | None,
    revision: int | None,
    timeline: str | None,
    bucket: BucketOptions,
    node: NodeOptions,
    confirm_cluster: str | None,
    not_ours: tuple[str, ...],
    report: Path | None,
    *,
    allow_older: bool,
    dry_run: bool,
    yes: bool,
    revoke_tokens: bool,
    paused: bool,
    rehearsal: bool,
    others_destroyed: bool,
) -> None:
    node.files.check_usable(offline.DataDirStage.RESTORED)
    kits = node.read_keys()
    key = node.files.load_key(kits)
    storage = build_destination(url, bucket)
    # This configuration holds the bucket's credentials, and is never written.
    source = model.Config(
        model.Cluster(choose_cluster(storage, cluster)),
        model.Node(data_dir=node.files.data_dir),
        backup=model.Backup(storage=(storage,)),
    )
    is_latest = at is None and revision is None
    selection = states.StateOptions(is_latest, at, revision, None, timeline, allow_older)
    machine = LocalMachine(node.files.data_dir, (), source)
    request = states.build_recovery_request(selection, machine, confirm_cluster)
    options = RestoreOptions(
        newest=selection.latest,
        confirm_cluster=confirm_cluster,
        not_ours=not_ours,
        revoke_tokens=revoke_tokens,
        paused=paused,
        rehearsal=rehearsal,
        others_destroyed=others_destroyed,
        has_unit=node.is_service,
    )
    suggested = [each for file in node.key_files for each in read_kit_destinations(file, storage)]
    repository = DiscoveringRepository(source, kits or [key], suggested)
    with repository.recover(request, TerminalReporter()) as state:
        key = node.files.load_key(kits or [key], repository.newest_key_ids)
        state = replace(state, stored_ends=state.stored_ends or find_stored_ends(source, [key]))
        setup = _plan_setup(node, source.cluster.name, state, key, rehearsal=rehearsal)
        setup = replace(setup, keys=_plan_key_state(key, repository.newest_key_ids))
        result = _restore(node, setup, state, key, options, dry_run=dry_run, yes=yes)
    restores.print_restore_result(result, report, dry_run=dry_run, yes=yes)
    if node.start and not dry_run:
        node.start_if_requested()
        warn_about_service_backups(setup.config)


def _plan_setup(
    node: NodeOptions, cluster: str, state: RecoveredState, key: BackupKey, *, rehearsal: bool
) -> _Setup:
    """Return the setup of the new node, whose peers are the old members."""
    if rehearsal:
        address = node.choose_address([model.Raft().listen])
        config = node.files.check_config(node.build_config(cluster, address, shared=False))
        return _Setup(config)
    shared, problem = None, "the backups have no shared configuration"
    with open_archive(state.path, [key]) as archive:
        try:
            shared = read_archived_shared_config(archive, [key])
        except (WrongKey, NoKey, Damaged, ConfigError) as error:
            problem = error.message
    old_addresses = [] if shared is None else list(shared.members.values())
    config = node.build_config(cluster, node.choose_address(old_addresses))
    config = node.files.check_config(add_peers(config, old_addresses))
    if shared is not None:
        return _Setup(config, shared.backup.storage)
    warnings = [f"{problem}, so backups and alerts are off until you run heroctl config share FILE"]
    warnings.append("a second recovery of this cluster would not be noticed: run only this one")
    if not config.raft.peers:
        warnings.append("no old node was asked whether it is running: make sure that none is")
    return _Setup(config, warnings=tuple(warnings))


def _plan_key_state(key: BackupKey, backup_key_ids: Sequence[str]) -> KeyState:
    """Make the newest key current, but keep the CA of the newest backup, which clients trust."""
    newest, *earlier = list_key_ids([key])
    api = next((key_id for key_id in earlier if key_id in backup_key_ids), "")
    return KeyState(newest, api=api).with_backup_key(newest, earlier)


@suspend_gc()
def _restore(
    node: NodeOptions,
    setup: _Setup,
    state: RecoveredState,
    key: BackupKey,
    options: RestoreOptions,
    *,
    dry_run: bool,
    yes: bool,
) -> PlanJson:
    """Write the node's files and restore `state` after confirmation, unless this is a dry run."""
    config = setup.config
    local = replace(
        node.files.describe_node(config, key), find_ends=lambda: state.stored_ends or StoredEnds()
    )
    with offline.open_restore(
        state.path,
        local,
        replace(options, archive_name=state.name, _possible_loss=possible_loss.list_reported()),
        probe=lambda peers: probe_peers(peers, config.cluster.name, [key], config, SystemClock()),
        thorough=dry_run,
    ) as opened:
        present = opened.plan.present
        receipt = present.unfinished or present.receipt
        if not present.is_empty and receipt.get("archive") != state.name:
            raise node.files.build_existing_state_error()  # This does not repeat the last command.
        plan = replace(
            opened.plan,
            warnings=(*opened.plan.warnings, *setup.warnings),
            next_steps=_list_next_steps(node, setup, opened.plan),
        )
        restores.review_restore_plan(serialize_plan(plan), options, dry_run=dry_run, yes=yes)
        if dry_run:
            return serialize_plan(plan)
        plan = old_machines.ask_if_destroyed(plan)
        plan = replace(plan, next_steps=_list_next_steps(node, setup, plan))
        node.files.write(key, config)
        report = replace(opened, plan=plan).execute(progress.report_step)
    if setup.keys is not None:
        write_key_cache(node.files.data_dir, setup.keys)
    return report.to_json()


def _list_next_steps(node: NodeOptions, setup: _Setup, plan: RestorePlan) -> tuple[str, ...]:
    """Return the remaining steps. They name the destinations, which may differ from URL."""
    steps = list(node.list_start_steps())
    if plan.options.rehearsal:
        return (*steps, "check the data: heroctl status")
    address = shell_quote(setup.config.raft.advertised)
    steps.append(f"on each other machine: heroctl join {address} --key-file KIT")
    where = f" to {', '.join(map(format_destination, setup.storage))}" if setup.storage else ""
    if not plan.options.others_destroyed:
        steps.append(f"to resume backups{where} once the old nodes are gone: {CONFIRM_COMMAND}")
    elif where and not plan.options.paused:
        steps.append(f"check that backups{where} have resumed: heroctl status")
    if setup.keys is not None and setup.keys.api:
        steps.append(
            "finish the key change, until which clients see the old CA: heroctl key finish KIT"
        )
    if plan.options.paused:
        steps.append("after checking the restored state, end the pause: heroctl cluster resume")
    return (*steps, *list_held_job_steps(plan))


command = recover_cluster
