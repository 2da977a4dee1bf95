"""Find the local node on whose key file a key command acts: a server, or an embedded node."""

from __future__ import annotations

import os
from pathlib import Path

from heroctl_core.config import model
from heroctl_core.errors import NoKey
from heroctl_core.node.keys.files import describe_embedded_node

from ..local import this_machine


def find_embedded_data_dir() -> Path | None:
    """Return HEROCTL_DATA_DIR, if it selects a node that no server.yaml describes."""
    directory = os.environ.get("HEROCTL_DATA_DIR")
    if not directory or os.environ.get("HEROCTL_CONFIG"):
        return None
    server = this_machine.resolve_local_machine(None).config
    is_server = server is not None and server.node.data_dir.resolve() == Path(directory).resolve()
    return None if is_server else Path(directory)


def find_node_config() -> model.Config | None:
    """Return the local node's configuration, as far as it is known, or None without a node."""
    if (data_dir := find_embedded_data_dir()) is None:
        return this_machine.resolve_local_machine(None).config
    if key_file := os.environ.get("HEROCTL_KEY_FILE"):
        return describe_embedded_node(data_dir, Path(key_file))
    machine = this_machine.resolve_local_machine(data_dir)
    recorded = machine.key_files if machine.is_embedded else ()
    return describe_embedded_node(data_dir, next(iter(recorded), None))


def load_node_config() -> model.Config:
    """Return the local node's configuration, or raise NoKey unless it names a cluster key."""
    config = find_node_config()
    if config is None or not config.backup.encryption_key_file:
        raise NoKey(
            "found no node with a cluster key on this machine",
            hint="run this on a node, as root or with HEROCTL_CONFIG set; for an embedded node, "
            "set HEROCTL_DATA_DIR to its data_dir, and if that is not enough, HEROCTL_KEY_FILE to "
            "its key_file",
        )
    return config
