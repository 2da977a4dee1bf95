"""`heroctl dev`: run a local development cluster with a cluster key, TLS and a token."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from queue import SimpleQueue

import click

from heroctl_cli.local.agents import LocalAgent
from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.base import portable
from heroctl_core.base.files.atomic import create_directory, write_atomic
from heroctl_core.base.files.group_access import remove_group_access
from heroctl_core.base.files.secret_files import read_secret
from heroctl_core.base.formatting import format_count, shell_quote
from heroctl_core.crypto.pki import CA_CERTIFICATE
from heroctl_core.errors import Busy, Unreachable

from ..cluster.connection import connect_to_first_reachable
from ..cluster.selection import select_addresses
from ..console import web
from ..local.dev_directory import DEFAULT_NODE_COUNT, ENV_FILE_NAME, get_default_directory
from ..terminal import output, signals

_API_TIMEOUT_S = 10.0
_BACKUP_DIR_NAME = "backups"  # The backup destination that all nodes share.
_PORTS = (7100, 7101, 7200, 7201, 7300, 7301, 7400, 7401, 7500, 7501)
_AGENT_PORTS = range(15_000, 20_000, 1000)  # The first port of each agent.


@click.command("dev", help="Run a local cluster for development until Ctrl-C is pressed.")
@click.option(
    "--nodes",
    type=click.IntRange(1, 5),
    default=DEFAULT_NODE_COUNT,
    show_default=True,
    help="Number of nodes.",
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=get_default_directory,
    show_default="~/.local/state/heroctl/dev",
    help="Directory for configuration, keys and data. It is reused on the next run.",
)
@click.option(
    "--agents",
    "has_agents",
    is_flag=True,
    help="Also run one agent for each node, which runs jobs as processes of your user. The jobs "
    "stop with the cluster, and start again on the next run with this option.",
)
def run_dev_cluster(nodes: int, data_dir: Path, has_agents: bool) -> None:
    portable.require_posix("running a node")
    signal_queue = signals.create_signal_queue(signal.SIGTERM, signal.SIGINT)
    backups = data_dir.resolve() / _BACKUP_DIR_NAME
    # An existing server.yaml may have been edited, so only a new cluster gets the backup block.
    is_new = _is_new_cluster(data_dir, nodes)
    if is_new:
        create_directory(data_dir)
        create_directory(backups)
    else:
        remove_group_access(data_dir)
    blocks = {"backup": _build_backup_config_section(backups)} if is_new else None
    with LocalCluster(
        data_dir, size=nodes, name="dev", ports=_PORTS, tls=True, blocks=blocks
    ) as cluster:
        _check_no_node_is_running(cluster)
        output.print_notice(f"starting {format_count(nodes, 'node')} in {cluster.directory}")
        cluster.start(bootstrap=nodes == 1)
        cluster.wait_ready(*cluster.nodes)
        cluster.make_token()
        # A node with the default API address answers on its socket before it listens there.
        connect = partial(_connect_to_cluster, cluster)
        cluster.wait(connect, "the API is reachable", timeout_s=_API_TIMEOUT_S).close()
        variables = _build_environment(cluster)
        selection = select_addresses(variables["HEROCTL_ADDR"], variables)
        with (
            _run_agents(cluster, count=nodes if has_agents else 0) as agents,
            web.serve_console(connect, selection=selection) as link,
        ):
            _print_connection_instructions(cluster, agents, link)
            _report_exits_until_signal(cluster, agents, signal_queue)
            output.print_notice("stopping the jobs and the cluster" if agents else "stopping")


def _is_new_cluster(directory: Path, nodes: int) -> bool:
    """Check whether no run has configured the nodes yet, or the first one was interrupted."""
    configured = len(list(directory.glob("*/server.yaml")))
    return configured == 0 or (configured < nodes and not any(directory.glob("*/data")))


@contextmanager
def _run_agents(cluster: LocalCluster, count: int) -> Iterator[list[LocalAgent]]:
    """Run `count` agents. When the block ends, stop them and their jobs."""
    agents = [
        LocalAgent(cluster, f"machine-{number}", range(first, first + _AGENT_PORTS.step))
        for number, first in enumerate(_AGENT_PORTS[:count], 1)
    ]
    with ExitStack() as stack:
        with next(iter(cluster.nodes.values())).client() as client:
            for agent in agents:
                agent.enroll(client)
                stack.callback(agent.close)
                agent.start()
        yield agents


def _build_backup_config_section(directory: Path) -> dict[str, object]:
    storage = {"type": "local", "name": "disk", "path": str(directory)}
    return {"enabled": True, "continuous": {"every_s": 1}, "storage": storage}


def _connect_to_cluster(cluster: LocalCluster) -> Client:
    """Return a client with all permissions for the first reachable node."""
    addresses = [f"https://{node.api}" for node in cluster.nodes.values()]
    token = read_secret(cluster.token_file)
    ca_file = cluster.tls_dir / CA_CERTIFICATE
    return connect_to_first_reachable(addresses, token=token, ca_file=ca_file)


def _check_no_node_is_running(cluster: LocalCluster) -> None:
    for name in cluster.nodes:
        try:
            cluster.status(name)
        except Unreachable:
            continue
        raise Busy(
            f"{name} in {cluster.directory} is already running",
            hint="choose another --data-dir, or connect to it: "
            f". {shell_quote(cluster.directory / ENV_FILE_NAME)}",
        )


def _report_exits_until_signal(
    cluster: LocalCluster, agents: list[LocalAgent], signal_queue: SimpleQueue[int]
) -> None:
    """Report nodes and agents that exit, until a signal arrives.

    They are not restarted, because the user may have killed one to see how the others react.
    """
    reported: set[str] = set()
    while signals.wait_for_signal(signal_queue, 0.5) is None:
        for node in cluster.nodes.values():
            if node.is_running or node.name in reported or node.process is None:
                continue
            reported.add(node.name)
            output.warn(f"{node.name} exited with code {node.process.returncode}")
            config = shell_quote(node.config_file)
            output.print_notice(f"start it again with: heroctl server --config {config}")
        for agent in agents:
            if agent.process is not None and (code := agent.process.poll()) is not None:
                agent.process = None
                output.warn(f"the agent of {agent.name} exited with code {code}: {agent.log_file}")


def _print_connection_instructions(
    cluster: LocalCluster, agents: list[LocalAgent], link: str
) -> None:
    for node in cluster.nodes.values():
        click.echo(f"{node.name}  api {node.api}  raft {node.raft}")
    for agent in agents:
        click.echo(f"{agent.name}  agent, runs jobs on ports {agent.ports[0]}-{agent.ports[-1]}")
    click.echo(f"server.yaml, logs, keys and data are in {cluster.directory}")
    if (cluster.directory / _BACKUP_DIR_NAME).is_dir():
        click.echo(f"snapshots and continuous backup go to {cluster.directory / _BACKUP_DIR_NAME}")
    click.echo(f"web console: {link}")
    click.echo("to use the cluster, run in another terminal:")
    click.echo(f"  . {shell_quote(_write_env_file(cluster))}")
    click.echo("  heroctl status")
    output.print_notice(f"press Ctrl-C to stop the cluster{' and its jobs' if agents else ''}")


def _build_environment(cluster: LocalCluster) -> dict[str, str]:
    nodes = list(cluster.nodes.values())
    return {
        "HEROCTL_ADDR": ",".join(f"https://{node.api}" for node in nodes),
        "HEROCTL_CACERT": str(cluster.tls_dir / CA_CERTIFICATE),
        "HEROCTL_TOKEN_FILE": str(cluster.token_file),
        "HEROCTL_CONFIG": str(nodes[0].config_file),
    }


def _write_env_file(cluster: LocalCluster) -> Path:
    """Write a shell file that points heroctl at the cluster, and return its path.

    It lists all node addresses, selects the first node's configuration for restores, and adds the
    virtual environment to PATH if there is one.
    """
    values = _build_environment(cluster)
    lines = [f"export {name}={shell_quote(value)}\n" for name, value in values.items()]
    lines.append("unset HEROCTL_CONTEXT HEROCTL_DATA_DIR\n")  # They would conflict.
    if sys.prefix != sys.base_prefix:
        lines.append(f'export PATH={shell_quote(Path(sys.prefix, "bin"))}:"$PATH"\n')
    path = cluster.directory / ENV_FILE_NAME
    write_atomic(path, "".join(lines).encode())
    return path


command = run_dev_cluster
