"""Recognize a machine that is already set up as `init` or `join` was asked to, for `--if-needed`.

Values are compared rather than files, because the operator may have edited server.yaml since.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import click

from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.config.load import load_for_command
from heroctl_core.config.model import Config
from heroctl_core.crypto.keys import BackupKey, expand_keys, load_key_file
from heroctl_core.errors import RecoveryError, WrongKey
from heroctl_core.node.offline.state import check_not_removed

from ..terminal import output
from .node_options import NodeOptions

if_needed_option: Final = click.option(
    "--if-needed",
    is_flag=True,
    help="Succeed without changing anything if this machine is already set up this way.",
)


def load_existing_config(node: NodeOptions) -> Config | None:
    """Return the configuration of the machine's node, or None if its setup has not completed.

    Raises:
        RecoveryError: The node was removed, or has another address or name than `node` asks for.
        WrongKey: The node does not have the given key.
    """
    if not node.files.config_file.exists():
        return None
    config = load_for_command(node.files.config_file)
    files = replace(node.files, data_dir=config.node.data_dir)
    if not (files.has_state or is_joining(config)):
        return None
    check_not_removed(files.data_dir)
    listen = node.choose_address() if node.address else config.raft.listen
    advertised = node.choose_advertised(listen) or (listen if node.address else None)
    for what, actual, requested in (
        ("address", config.raft.listen, listen),
        ("advertised address", config.raft.advertised, advertised),
        ("name", config.node.name, node.name),
    ):
        if requested not in (None, actual):
            raise build_mismatch_error(what, actual, requested)
    keys = load_installed_keys(config)
    for given in node.read_keys():
        # Provisioning may have the new kit before this machine's turn in a key change.
        if given not in keys and not set(keys).issubset(expand_keys([given])):
            raise WrongKey(
                f"this machine is already set up without key {given.key_id}: nothing was changed",
                hint="pass the cluster's recovery kit",
            )
        if given not in keys:
            output.warn(f"key {given.key_id} is not installed here yet: heroctl key install KIT")
    return config


def load_installed_keys(config: Config) -> list[BackupKey]:
    paths = (config.secrets.key_file, *config.backup.encryption_key_file)
    return expand_keys(load_key_file(path) for path in paths if path is not None)


def is_joining(config: Config) -> bool:
    """Check whether the node has been instructed to join a cluster, and is not a member yet."""
    with wrap_os_errors(config.node.data_dir):
        return (config.node.data_dir / "join.json").exists()


def build_mismatch_error(what: str, actual: object, requested: object) -> RecoveryError:
    """Return the refusal for a machine that is set up in another way."""
    return RecoveryError(
        f"this machine is already set up with the {what} {actual}, not {requested}: nothing was "
        "changed",
        hint="correct the command; to set up a new node, stop this one and move its files aside",
    )


def report_unchanged(node: NodeOptions, config: Config) -> None:
    """Start the service if that was requested, and print that the node needed no setup."""
    node.start_if_requested()
    summary = f"node {config.node.name} of cluster {config.cluster.name} is already set up"
    node.print_result(summary, config, None)
