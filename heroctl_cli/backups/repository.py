"""Reach the stored backups through a running node, or directly at their destinations."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import UsageError

from ..cluster import connection
from ..cluster.long_requests import wait_for_node
from . import running, states, url_source

if TYPE_CHECKING:
    from heroctl_core import BackupRepository


T = TypeVar("T")


def open_repository(
    addr: str | None,
    key_files: tuple[Path, ...],
    source: url_source.UrlSource | None,
    *,
    needs_key: bool,
) -> BackupRepository | None:
    """Open the URL, or the destinations of the local server.yaml or of a stopped program.

    Return None if there are none or a cluster address was given. The caller must then ask a node to
    read the backups.
    """
    if source is not None:
        return source.open_repository(key_files, needs_key=needs_key)
    machine = states.resolve_backup_reader_settings(addr, key_files)
    if machine.config is None:
        if key_files:
            raise UsageError(
                "--key-file cannot be checked, because the node reads the backups with its own "
                "keys",
                hint="omit it, give the destination's URL, or set HEROCTL_CONFIG to a server.yaml "
                "and give no cluster address",
            )
        return None
    from heroctl_core import BackupRepository  # These imports are slow.

    from ..setup.buckets import find_node_buckets

    config = find_node_buckets(machine.config, machine.data_dir)
    recorder = running.connect_damage_recorder(lambda: connection.connect(addr), machine.data_dir)
    return BackupRepository.open(
        config, keys=machine.load_keys(), data_dir=machine.data_dir, _recorder=recorder
    )


def fetch_from_node(addr: str | None, fetch: Callable[[TypedApi], T]) -> T:
    with states.connect_to_backup_reader(lambda: connection.connect(addr)) as client:
        return wait_for_node(client, fetch)
