"""Describe how a command in another terminal reaches the cluster that this one has selected."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from heroctl_core.base.deferred import dataclass
from heroctl_core.base.formatting import shell_quote

_CREDENTIAL_FILES: Final = (
    "HEROCTL_CACERT",
    "HEROCTL_CLIENT_CERT",
    "HEROCTL_CLIENT_KEY",
    "HEROCTL_TOKEN_FILE",
)
_NODE_FILES: Final = ("HEROCTL_CONFIG", "HEROCTL_DATA_DIR")


@dataclass(frozen=True, slots=True)
class ClusterSelection:
    """The shell words that select a cluster. Without any, it is this machine's default node.

    Attributes:
        option: `--addr` or `--context`, with its value.
        node_variables: The assignments that select the local node, for commands without `--addr`.
        credentials: The assignments that `--addr` needs. They never contain a token.
    """

    option: str = ""
    node_variables: str = ""
    credentials: str = ""


def select_context(name: str) -> ClusterSelection:
    """Select a named cluster, which brings its own credentials."""
    return ClusterSelection(f"--context {shell_quote(name)}")


def select_addresses(addr: str, environment: Mapping[str, str]) -> ClusterSelection:
    """Select the cluster at `addr`, with the credentials that `environment` names."""
    if addr.startswith("unix:"):
        addr = f"unix:{Path(addr.removeprefix('unix:')).absolute()}"
    files = dict(environment)
    placeholder = []
    if environment.get("HEROCTL_TOKEN"):  # It takes precedence over the file.
        files.pop("HEROCTL_TOKEN_FILE", None)
        placeholder = ["HEROCTL_TOKEN=YOUR_TOKEN"]
    return ClusterSelection(
        f"--addr {shell_quote(addr)}",
        " ".join(_format_path_variables(_NODE_FILES, environment)),
        " ".join([*_format_path_variables(_CREDENTIAL_FILES, files), *placeholder]),
    )


def select_local_node(address: str, environment: Mapping[str, str]) -> ClusterSelection:
    """Select the local node that `environment` names, whose socket is at `address`."""
    node_files = {name: environment[name] for name in _NODE_FILES if environment.get(name)}
    return select_addresses(address, node_files) if node_files else ClusterSelection()


def _format_path_variables(names: tuple[str, ...], environment: Mapping[str, str]) -> list[str]:
    paths = {name: Path(environment[name]).absolute() for name in names if environment.get(name)}
    return [f"{name}={shell_quote(path)}" for name, path in paths.items()]
