"""Set up this machine as the first node of a lost cluster, from an archive and its key."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from heroctl_core.base.clock import SystemClock
from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.interpreter import suspend_gc
from heroctl_core.config import model
from heroctl_core.config.destinations import format_destination, parse_destination
from heroctl_core.config.load import load_for_command
from heroctl_core.config.shared import SharedConfig, seal_shared_config
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import BackupKey, list_key_ids
from heroctl_core.errors import ConfigError, Damaged, FileFault, NoKey, UsageError, WrongKey
from heroctl_core.node.keys.cache import list_ca_warnings
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.restores.probing import probe_peers
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning.confirmation_rules import CONFIRM_COMMAND
from heroctl_core.recovery.planning.content import ArchiveContent
from heroctl_core.recovery.planning.plan import RestorePlan, list_final_steps
from heroctl_core.recovery.planning.plan_json import serialize_plan
from heroctl_core.recovery.planning.restored_settings import (
    plan_restored_settings,
)
from heroctl_core.recovery.planning.rollback import Rollback
from heroctl_core.recovery.shared_config import read_archived_shared_config
from heroctl_core.snapshot.archive import open_archive

from ..backups import old_machines, possible_loss, restores, states
from ..terminal import output
from .destination import turn_on_backups
from .kept_credentials import (
    check_uses_shared_destinations,
    describe_kept_credentials,
    keep_credentials,
)
from .node_files import NodeFiles, add_peers
from .node_options import NodeOptions

if TYPE_CHECKING:
    from heroctl_core.responses.restores import PlanJson


@dataclass(frozen=True, slots=True)
class Setup:
    """The recovered node's files and keys, and what the restore plan says about them."""

    node: NodeOptions
    key: BackupKey
    key_state: KeyState
    config: model.Config
    storage: tuple[model.Storage, ...] = ()
    warnings: tuple[str, ...] = ()
    shared_row: bytes | None = None  # It replaces the shared configuration of the archive.
    newest: ArchiveContent | None = None


@dataclass(frozen=True, slots=True)
class GivenDestination:
    """The URL of `heroctl recover`, and whether the cluster may keep the credentials for it."""

    storage: model.Storage
    keeps_credentials: bool


def adopt_surviving_config(node: NodeOptions) -> NodeOptions:
    """Return `node` with the address, name and paths of a server.yaml that outlived its data.

    Only a file that relies on the shared configuration counts. One that was edited is never
    rewritten, so it counts only if the options agree with it.
    """
    try:
        config = load_for_command(node.files.config_file)
    except (ConfigError, FileFault):
        return node  # There is none, or `check_config` refuses it.
    has_one_key = len(config.backup.encryption_key_file) == 1 and config.secrets.key_file is None
    if not (config.cluster.shared and has_one_key) or config.backup.storage:
        return node
    files = NodeFiles(node.files.config_file, config.node.data_dir, config)
    listen = config.raft.listen
    advertised = config.raft.advertised
    is_same_node = (
        (node.address is None or node.choose_address() == listen)
        and node.choose_advertised(listen) in (None, advertised)
        and node.name in (None, config.node.name)
    )
    if not is_same_node:
        return replace(node, files=files) if files.edited_config is None else node
    advertise = node.advertise if advertised == listen else advertised
    return replace(node, files=files, address=listen, advertise=advertise, name=config.node.name)


def plan_setup(
    node: NodeOptions,
    source: states.SelectedArchive,
    key: BackupKey,
    backup_key_ids: Sequence[str],
    options: RestoreOptions,
    rollback: Rollback | None = None,
    given: GivenDestination | None = None,
) -> Setup:
    """Return the setup of the new node, whose peers are the old members. Nothing is written.

    `backup_key_ids` are the keys of the newest known snapshot. With `given`, the cluster always
    gets backups.
    """
    shared = None
    problems = []
    with open_archive(source.path, [key], allow_unencrypted=not options.encrypted) as archive:
        head = archive.manifest.header
        cluster = head.cluster_name
        try:
            shared = read_archived_shared_config(archive, [key])
        except (WrongKey, NoKey, Damaged, ConfigError) as error:
            problems.append(error.message)
    node.files.check_cluster_name(cluster)
    key_state = _plan_key_state(key, backup_key_ids)
    newest = rollback.newest.credentials if rollback and rollback.newest else None
    if options.rehearsal:
        address = node.choose_address([model.Raft().listen])
        config = node.files.check_config(node.build_config(cluster, address, shared=False))
        return Setup(node, key, key_state, config, newest=newest)
    shared, warnings = rollback.choose_settings(shared) if rollback else (shared, [])
    if shared is None:
        shared = SharedConfig()
        warnings += problems
        warnings.append(
            "the old alert settings are unknown: set them with heroctl config share FILE"
        )
    archived = shared
    if given is not None:
        shared, notes = _plan_backups(shared, given, node.files.edited_config)
        warnings += notes
    old_addresses = list(shared.members.values())
    if (edited := node.files.edited_config) is not None:
        config = add_peers(edited, old_addresses)
    else:
        config = node.build_config(cluster, node.choose_address(old_addresses))
        config = node.files.check_config(add_peers(config, old_addresses))
    if not (old_addresses or config.raft.peers):
        warnings.append("no old node was asked whether it is running: make sure that none is")
    warnings += plan_restored_settings(config, cluster, shared).warnings
    # A repeated recovery would otherwise keep the configuration of the first attempt.
    row = None
    if rollback is not None or shared is not archived:
        row = seal_shared_config(shared, key, (head.cluster_id, cluster))
    return Setup(node, key, key_state, config, shared.backup.storage, tuple(warnings), row, newest)


def _plan_backups(
    shared: SharedConfig, given: GivenDestination, edited: model.Config | None
) -> tuple[SharedConfig, list[str]]:
    """Return `shared` with backups that are on and have a destination, and the plan's warnings.

    Raises:
        UsageError: The only destination would be a bucket for which the node has no credentials.
    """
    warnings = []
    url = format_destination(given.storage)
    if not shared.backup.storage:
        if given.storage.access_key_id is not None and not given.keeps_credentials:
            raise UsageError(
                f"the recovered cluster would have no credentials for its backups to {url}: "
                "nothing was changed",
                hint="give an access key that may write there, and add --keep-s3-credentials",
            )
        storage = replace(given.storage, name=parse_destination(url).name)
        shared = replace(shared, backup=turn_on_backups(shared.backup, storage))
        warnings.append(f"the old backup settings were not shared, so backups will go to {url}")
    elif not shared.backup.enabled:
        shared = replace(shared, backup=replace(shared.backup, enabled=True))
        warnings.append("backups were turned off in the old cluster, and will be on again")
    if given.keeps_credentials:
        check_uses_shared_destinations(edited)
        shared = keep_credentials(shared, given.storage)
        warnings.append(describe_kept_credentials(given.storage))
    return shared, warnings


def _plan_key_state(key: BackupKey, backup_key_ids: Sequence[str]) -> KeyState:
    """Make the newest key current, but keep the CA of the newest backup, which clients trust."""
    newest, *earlier = list_key_ids([key])
    api = next((key_id for key_id in earlier if key_id in backup_key_ids), "")
    return KeyState(newest, api=api).with_backup_key(newest, earlier)


@suspend_gc()
def set_up_and_restore(
    setup: Setup,
    source: states.SelectedArchive,
    options: RestoreOptions,
    *,
    dry_run: bool,
    yes: bool,
) -> PlanJson:
    """Write the node's files and restore `source` after confirmation, unless this is a dry run."""
    files = setup.node.files
    config = setup.config
    key = setup.key
    local = files.describe_node(config, key)
    if (ends := source.stored_ends) is not None:
        local = replace(local, find_ends=lambda: ends)
    else:  # With a configuration, the restore lists the archive's destinations itself.
        local = replace(local, config=config, note=output.print_notice)
    with open_restore(
        source.path,
        local,
        replace(
            options,
            archive_name=source.name,
            _possible_loss=possible_loss.list_reported(),
            _shared_row=setup.shared_row,
        ),
        probe=lambda peers: probe_peers(peers, config.cluster.name, [key], config, SystemClock()),
        thorough=dry_run,
        newest=setup.newest,
    ) as opened:
        present = opened.plan.present
        receipt = present.unfinished or present.receipt
        if not present.is_empty and receipt.get("archive") != source.name:
            raise files.build_existing_state_error()  # This does not repeat the last command.
        plan = replace(
            opened.plan,
            warnings=_list_warnings(setup, opened.plan),
            next_steps=_list_next_steps(setup, opened.plan),
        )
        plan = old_machines.review_offline_plan(plan, dry_run=dry_run, yes=yes)
        if dry_run:
            return serialize_plan(plan)
        plan = replace(plan, next_steps=_list_next_steps(setup, plan))
        files.write(key, config, setup.key_state)
        return replace(opened, plan=plan).execute(restores.report_stage).to_json()


def _list_warnings(setup: Setup, plan: RestorePlan) -> tuple[str, ...]:
    """Return the warnings of both. It is the setup that decides which CA clients see."""
    about_ca = list_ca_warnings(setup.key)
    warnings = [text for text in (*plan.warnings, *setup.warnings) if text not in about_ca]
    if setup.config.tls.auto and not (setup.key_state.api or plan.options.rehearsal):
        warnings += about_ca
    return tuple(dict.fromkeys(warnings))


def _list_next_steps(setup: Setup, plan: RestorePlan) -> tuple[str, ...]:
    """Return the remaining steps. They name the destinations, which may differ from URL."""
    steps = list(setup.node.list_start_steps())
    if plan.options.rehearsal:
        return (*steps, "check the data: heroctl status")
    address = shell_quote(setup.config.raft.advertised)
    steps.append(f"on each other machine: heroctl join {address} --key-file KIT")
    where = f" to {', '.join(map(format_destination, setup.storage))}" if setup.storage else ""
    if not plan.options.others_destroyed:
        steps.append(f"to resume backups{where} once the old nodes are gone: {CONFIRM_COMMAND}")
    elif where and not plan.options.paused:
        steps.append(f"check that backups{where} have resumed: heroctl status")
    if setup.key_state.api:
        steps.append(
            "finish the key change, until which clients see the old CA: heroctl key finish KIT"
        )
    if plan.options.paused:
        steps.append("after checking the restored state, end the pause: heroctl cluster resume")
    return (*steps, *list_final_steps(plan))
