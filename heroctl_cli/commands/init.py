"""`heroctl init`: set up the first node of a new cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import click

from heroctl_core.backup.inventory.destination_contents import predict_3_2_1_shortfalls
from heroctl_core.backup.storage.s3_errors import adapt_hint_to_options
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.redaction import redact
from heroctl_core.config import model
from heroctl_core.config.destinations import format_destination, parse_destination
from heroctl_core.config.shared import SharedConfig
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import generate_key
from heroctl_core.errors import RecoveryError, StorageError, UsageError
from heroctl_core.node.backups.destination_check import check_new_destinations
from heroctl_core.node.first_start import refuse_while_members_dial
from heroctl_core.node.offline.setup import bootstrap_offline
from heroctl_core.node.offline.state import DataDirStage, classify_data_dir
from heroctl_core.recovery.shared_config import (
    apply_stored_shared_config,
    read_copy,
)

from ..backups.redundancy import describe_3_2_1_gap
from ..setup import existing
from ..setup.destination import (
    BucketOptions,
    add_bucket_options,
    build_destination,
    turn_on_backups,
)
from ..setup.keys import KIT_FILE_NAME, format_kit
from ..setup.node_files import check_writable
from ..setup.node_options import NodeOptions, add_node_options
from ..setup.service_check import check_service_can_back_up
from ..terminal import output


@click.command(
    "init",
    help="Set up this machine as the first node of a new cluster, with TLS, continuous backup "
    "and monthly restore tests. "
    "Writes the cluster key, server.yaml and the recovery kit. The key is new unless you give one.",
)
@click.option("--cluster", required=True, metavar="NAME", help="Name of the new cluster.")
@click.option(
    "--backup", "url", metavar="URL", help="Backup destination: s3://BUCKET/PREFIX or a directory."
)
@click.option(
    "--kit",
    type=click.Path(path_type=Path, dir_okay=False),
    help=f"Where to write the recovery kit. Default: {KIT_FILE_NAME} next to server.yaml.",
)
@existing.if_needed_option
@add_bucket_options
@add_node_options
@output.add_output_option
def create_cluster(
    cluster: str,
    url: str | None,
    kit: Path | None,
    bucket: BucketOptions,
    node: NodeOptions,
    *,
    if_needed: bool,
) -> None:
    files = node.files
    if if_needed and (present := existing.load_existing_config(node)) and _is_complete(present):
        _check_same_cluster(present, cluster, url, bucket)
        existing.report_unchanged(node, present)
        if node.start:
            check_service_can_back_up(present)
        return
    files.check_usable(DataDirStage.BOOTSTRAPPED)
    config = files.check_config(node.build_config(cluster, node.choose_address()))
    if config.raft.peers:
        raise RecoveryError(
            f"{files.config_file} belongs to a member of an existing cluster: nothing was changed",
            hint="if that cluster still runs: heroctl join HOST --key-file KIT; if it is lost: "
            "heroctl recover URL --key-file KIT; for a new cluster, move the file aside",
        )
    has_key = node.key_files or files.key_file.exists()
    key = files.load_key(node.read_keys()[-1:]) if has_key else generate_key()
    effective = config
    if url is None:
        bucket.reject_if_given()
        output.warn("backups are off without --backup; to turn them on: heroctl config share FILE")
    else:
        storage = build_destination(url, bucket)
        _check_service_owns(storage.path, node)
        effective = replace(config, backup=turn_on_backups(config.backup, storage))
    kit = kit or files.config_file.with_name(KIT_FILE_NAME)
    kit_content = format_kit(key, effective)
    _check_kit_path(kit, kit_content, node)
    refuse_while_members_dial(config, key, is_setup=True)
    try:
        warnings = check_new_destinations(effective, effective.backup.storage, [key.key_id])
    except StorageError as error:
        adapt_hint_to_options(error)
        raise
    for warning in warnings:
        output.warn(warning)

    files.write(key, config, KeyState(key.key_id, is_tentative=True))
    if not kit.exists():
        write_atomic(kit, kit_content, overwrite=False)
    shared = SharedConfig(backup=effective.backup)
    bootstrap_offline(files.describe_node(config, key), exist_ok=True, shared=shared)
    node.start_if_requested()
    steps = [
        f"move the recovery kit to a vault, because backups cannot be read without it: {kit}",
        "confirm the vault's copy: heroctl key confirm KIT",
        f"on each other machine: heroctl join {shell_quote(config.raft.advertised)} --key-file KIT",
    ]
    if url is not None and (shortfalls := predict_3_2_1_shortfalls(effective.backup.storage)):
        steps.append(f"optional: {describe_3_2_1_gap(shortfalls)}")
    summary = f"created cluster {cluster} with node {config.node.name} and key {key.key_id}"
    node.print_result(summary, config, steps, key_id=key.key_id, kit=str(kit))
    if node.start:
        check_service_can_back_up(config)


def _check_service_owns(directory: Path | None, node: NodeOptions) -> None:
    """Refuse a directory of root's, in which the checks would create what only root can write."""
    data_dir = node.files.data_dir
    if not (node.is_service and directory and directory.is_dir() and data_dir.is_dir()):
        return
    if directory.stat().st_uid == 0 and (user := data_dir.stat().st_uid) != 0:
        raise StorageError(
            f"{directory} belongs to root, not to the service's user: nothing was changed",
            hint=f"chown -R {user:d} {shell_quote(directory)}",
        )


def _is_complete(present: model.Config) -> bool:
    """Check that an earlier `init` has left backup settings that the node can use."""
    data_dir = present.node.data_dir
    return (
        read_copy(data_dir) is not None
        or classify_data_dir(data_dir) is not DataDirStage.BOOTSTRAPPED
    )


def _check_same_cluster(
    present: model.Config, cluster: str, url: str | None, bucket: BucketOptions
) -> None:
    """Raise RecoveryError unless the node's cluster has this name and backs up to `url`."""
    if present.cluster.name != cluster:
        raise existing.build_mismatch_error("cluster", present.cluster.name, cluster)
    if url is None:
        return
    backup = apply_stored_shared_config(present, warn=output.warn).backup
    actual = [_describe_location(storage) for storage in backup.storage if backup.enabled]
    requested = _describe_location(replace(parse_destination(url), endpoint_url=bucket.endpoint))
    if requested not in actual:
        error = existing.build_mismatch_error("destination", ", ".join(actual) or "none", requested)
        error.hint = "correct --backup, or change the destinations: heroctl config share FILE"
        raise error


def _describe_location(storage: model.Storage) -> str:
    endpoint = f" at {redact(storage.endpoint_url)}" if storage.endpoint_url else ""
    return format_destination(storage) + endpoint


def _check_kit_path(kit: Path, content: bytes, node: NodeOptions) -> None:
    """Raise an error unless the kit can be written, or an earlier attempt has written it."""
    files = node.files
    path = kit.resolve()
    own_paths = (files.config_file, files.key_file, files.data_dir)
    is_taken = str(kit) == "-" or any(path.is_relative_to(own.resolve()) for own in own_paths)
    if is_taken or (kit.exists() and kit.read_bytes() != content):
        raise UsageError(f"cannot write the kit to {kit}: it is in use", hint="pass --kit FILE")
    if path.parent != files.config_file.parent.resolve() and not kit.parent.is_dir():
        raise UsageError(f"--kit {kit}: directory {kit.parent} does not exist")
    if not kit.exists():
        check_writable(path.parent, "--kit FILE")


command = create_cluster
