"""Locate and recognize the directory of a `heroctl dev` cluster."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.user import expand_home
from heroctl_core.errors import HeroctlError

ENV_FILE_NAME: Final = "env"  # A shell sources this file to connect to the nodes.
DEFAULT_NODE_COUNT: Final = 3


def get_default_directory() -> Path:
    """Return the directory that `heroctl dev` uses without --data-dir."""
    state = os.environ.get("XDG_STATE_HOME") or expand_home("~/.local/state", "pass --data-dir DIR")
    return Path(state) / "heroctl" / "dev"


def find_dev_command(data_dir: Path) -> str | None:
    """Return the `heroctl dev` command that starts the cluster after a restore into `data_dir`.

    Return None if that is not the first node of a development cluster, which the `env` file
    selects. Also return None if another node has data, because the restored node must then start
    first.
    """
    data_dir = data_dir.resolve()
    directory = data_dir.parent.parent
    if data_dir != directory / "node-1" / "data":
        return None
    if not all((directory / name).is_file() for name in (ENV_FILE_NAME, "cluster.json")):
        return None
    if any(path != data_dir for path in directory.glob("node-*/data")):
        return None
    options = []
    node_count = len(list(directory.glob("tls/node-*.crt")))  # A node's own directory may be lost.
    if node_count != DEFAULT_NODE_COUNT:
        options.append(f"--nodes {node_count}")
    if not _is_default_directory(directory):
        options.append(f"--data-dir {shell_quote(directory)}")
    if any(directory.glob("machine-*")):
        options.append("--agents")
    return " ".join(["heroctl dev", *options])


def _is_default_directory(directory: Path) -> bool:
    with suppress(HeroctlError):  # The user may have no home directory.
        return directory == get_default_directory().resolve()
    return False
