"""The options that describe a new node: its files, address and name, and whether to start it."""

from __future__ import annotations

import ipaddress
import socket
import subprocess
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from heroctl_core.base.addresses import WILDCARD_HOSTS, describe_loopback_alias, split_address
from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.portable import require_posix
from heroctl_core.base.systemd import has_systemd_unit
from heroctl_core.config import model
from heroctl_core.config.peers import derive_node_name
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import NodeFault, UsageError

from ..terminal import output, progress
from .keys import read_key_option
from .node_files import NodeFiles

F = TypeVar("F", bound=Callable[..., Any])
_START_UNIT: Final = ("systemctl", "start", "heroctl-server")


class _KeyFile(click.Path):
    envvar_list_splitter = "\0"  # The variable names one file, whatever its path contains.


_OPTIONS: Final = (
    click.option(
        "--address",
        metavar="HOST[:PORT]",
        help=f"This machine's Raft address. The default port is {model.RAFT_PORT}, and clients use "
        "the port below it.",
    ),
    click.option(
        "--advertise",
        metavar="HOST[:PORT]",
        help="The Raft address at which other machines reach this one, if that is not --address, "
        "as behind NAT. The default port is that of --address.",
    ),
    click.option("--name", metavar="NAME", help="Name of this node. Default: its address."),
    click.option(
        "--key-file",
        "key_files",
        type=_KeyFile(allow_dash=True),
        multiple=True,
        envvar="HEROCTL_KEY_FILE",
        help="Recovery kit or cluster key file (HEROCTL_KEY_FILE). Use - to paste it or read it "
        "from stdin. Only recover uses more than the last one.",
    ),
    click.option(
        "--config",
        "config_file",
        type=click.Path(path_type=Path, dir_okay=False),
        envvar="HEROCTL_CONFIG",
        default=model.DEFAULT_CONFIG_FILE,
        show_default=True,
        help="The server.yaml to write (HEROCTL_CONFIG). With another path, the key and the data "
        "directory are created next to it.",
    ),
    click.option("--start", is_flag=True, help="Start the systemd service afterward."),
)


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The command-line options of a new node."""

    files: NodeFiles
    address: str | None
    advertise: str | None
    name: str | None
    key_files: tuple[str, ...]
    start: bool

    @property
    def is_service(self) -> bool:
        """Whether the systemd unit runs this node."""
        return self.files.config_file == model.DEFAULT_CONFIG_FILE and has_systemd_unit()

    def read_keys(self) -> list[BackupKey]:
        """Read the keys of --key-file. Call this only once, because one may come from stdin."""
        return [read_key_option(file) for file in self.key_files]

    def choose_address(self, other_members: Iterable[str] = ()) -> str:
        """Return --address, or else the local address from which `other_members` are reached."""
        if self.address is not None:
            return add_default_port(self.address)
        for member in other_members:
            if describe_loopback_alias(member):  # This machine has taken over the member's name.
                continue
            with suppress(OSError):  # Without a route to this member, try the next one.
                return add_default_port(_find_source_host(member))
        raise UsageError(
            "this machine's address is not known", hint="pass --address HOST, as in 10.0.0.1"
        )

    def choose_advertised(self, address: str) -> str | None:
        """Return --advertise with a port, or None if other machines use `address` itself."""
        if self.advertise is None:
            return None
        return add_default_port(self.advertise, split_address(address)[1])

    def build_config(self, cluster: str, address: str, *, shared: bool = True) -> model.Config:
        """Return the node's configuration without peers, or raise an error if it cannot listen."""
        host, port = address.rsplit(":", 1)
        if int(port) == 1:
            raise UsageError(f"cannot use {address}: the API needs the port below it")
        advertise = self.choose_advertised(address)
        if split_address(advertise or address)[0] in WILDCARD_HOSTS:
            raise UsageError(
                f"other machines cannot connect to {advertise or address}",
                hint="pass --advertise with the address at which they reach this machine",
            )
        config = model.Config(
            model.Cluster(cluster, bootstrap_expect=0, shared=shared),
            model.Node(self.name or derive_node_name(advertise or address), self.files.data_dir),
            model.Raft(address, advertise),
            model.Api(f"{host}:{int(port) - 1}"),
            model.Tls(auto=True),
            backup=model.Backup(encryption_key_file=(self.files.key_file,)),
        )
        _check_can_listen(config.raft.listen)
        _check_can_listen(config.api.listen)
        if warning := describe_loopback_alias(address):
            output.warn(warning)
        return config

    def start_if_requested(self) -> None:
        """Start the systemd service if --start was given."""
        if not self.start:
            return
        # Its messages go through this process, which first erases the status line.
        with progress.show_step("starting the server"):
            started = subprocess.run(
                _START_UNIT, stderr=subprocess.PIPE, errors="replace", check=False
            )
        output.print_line(started.stderr, err=True, nl=False)
        if started.returncode != 0:
            raise NodeFault(
                "the node is set up, but its service did not start",
                hint="see: journalctl --unit heroctl-server",
            )

    def list_start_steps(self) -> list[str]:
        """Return the steps that start the server and direct later commands to it."""
        if self.is_service:
            return [] if self.start else [f"start the server: sudo {' '.join(_START_UNIT)}"]
        file = shell_quote(self.files.config_file)
        steps = [f"start the server: heroctl server --config {file}"]
        if self.files.config_file != model.DEFAULT_CONFIG_FILE:
            steps.append(f"select this node for other commands: export HEROCTL_CONFIG={file}")
        return steps

    def print_result(
        self, summary: str, config: model.Config, steps: list[str] | None, **more: str
    ) -> None:
        """Print what was set up and the next steps. `steps` is None if nothing was changed."""
        next_steps = [] if steps is None else [*self.list_start_steps(), *steps]
        result = {
            "changed": steps is not None,
            "cluster": config.cluster.name,
            "node": config.node.name,
            "address": config.raft.advertised,
            "config": str(self.files.config_file),
            **more,
            "next_steps": next_steps,
        }
        lines = [summary, "next:", *(f"  {s}" for s in next_steps)] if next_steps else [summary]
        output.print_result(result, text=lambda: output.print_line("\n".join(lines)))


def add_node_options(function: F) -> F:
    """Add the options of `NodeOptions`, passed together as `node`."""

    @wraps(function)
    def call_with_node_options(*, config_file: Path, **given: Any) -> Any:
        require_posix("setting up a node")
        config_file = config_file.absolute()
        _check_config_path(config_file)
        is_default = config_file == model.DEFAULT_CONFIG_FILE
        data_dir = model.DEFAULT_DATA_DIR if is_default else config_file.with_name("data")
        values = (
            given.pop(name) for name in ("address", "advertise", "name", "key_files", "start")
        )
        node = NodeOptions(NodeFiles(config_file, data_dir), *values)
        if node.start and not node.is_service:
            raise UsageError(
                "--start needs the systemd service and its default server.yaml",
                hint="leave it out, and run heroctl server afterward",
            )
        return function(node=node, **given)

    for option in reversed(_OPTIONS):
        call_with_node_options = option(call_with_node_options)
    return call_with_node_options  # type: ignore[return-value]


def add_default_port(address: str, port: int = model.RAFT_PORT) -> str:
    """Return `address` as HOST:PORT, or raise UsageError if it is invalid."""
    if address.startswith("-"):  # A script's variable was empty, so the next word took its place.
        raise UsageError(f"{address} is an option, not an address")
    with suppress(ValueError):  # Only a bare IPv6 address needs brackets.
        ipaddress.IPv6Address(address)
        address = f"[{address}]"
    if ":" not in address.rpartition("]")[2]:
        address += f":{port}"
    try:
        split_address(address)[0].encode("idna")
    except ValueError as error:
        raise UsageError(str(error)) from error
    return address


def _check_config_path(path: Path) -> None:
    """Raise UsageError if `path` may be meant as a directory or collide with the node's files."""
    if path.suffix not in (".yaml", ".yml"):
        raise UsageError(
            f"--config {path}: the name must end in .yaml or .yml",
            hint="pass --config DIR/server.yaml",
        )
    # The file names its own directory, and is read with variables replaced.
    if "${" in str(path.parent) or not str(path.parent).isprintable():
        raise UsageError(
            f"--config: the path {str(path.parent)!r} cannot be written in server.yaml",
            hint="choose a directory without ${ or unprintable characters",
        )


def _find_source_host(member: str) -> str:
    """Return the local IP address on the route to `member`. No packet is sent."""
    family, kind, _, _, target = socket.getaddrinfo(*split_address(member), type=socket.SOCK_DGRAM)[
        0
    ]
    with socket.socket(family, kind) as route:
        route.connect(target)
        return str(route.getsockname()[0])


def _check_can_listen(address: str) -> None:
    host, port = split_address(address)
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        socket.create_server((host, port), family=family).close()
    except OSError as error:
        reason = str(error.strerror).partition(" (")[0].lower()
        raise UsageError(
            f"cannot listen on {address}: {reason}",
            hint="pass --address with an address of this machine; its port and the one below it "
            "must be free. Behind NAT, pass the outside address as --advertise",
        ) from error
