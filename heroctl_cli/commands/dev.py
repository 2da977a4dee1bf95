"""`heroctl dev`: several real nodes on this machine, with a key and a token, to play with."""

from __future__ import annotations

import os
import signal
import sys
from functools import partial
from pathlib import Path
from queue import SimpleQueue

import click

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core.base.files import faults, write_atomic
from heroctl_core.base.formatting import counted, in_command
from heroctl_core.base.secret_files import read_secret
from heroctl_core.client.dialing import ClientTls
from heroctl_core.client.http_client import Client, first_reachable
from heroctl_core.crypto.pki import CA_CERTIFICATE
from heroctl_core.errors import Busy, Unreachable

from ..console import web
from ..terminal import output, signals

_ENVIRONMENT = "env"  # a shell reads this file to talk to the nodes
_BACKUPS = "backups"  # the destination that all nodes share
_PORTS = (7100, 7101, 7200, 7201, 7300, 7301, 7400, 7401, 7500, 7501)


def _default_folder() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state) / "heroctl" / "dev"


@click.command("dev", help="Run several real nodes on this machine until Ctrl-C, to play with.")
@click.option("--nodes", type=click.IntRange(1, 5), default=3, show_default=True, help="How many.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=_default_folder,
    show_default="~/.local/state/heroctl/dev",
    help="Keeps server.yaml, keys and data; used again the next time.",
)
def command(nodes: int, data_dir: Path) -> None:
    came = signals.queue_of(signal.SIGTERM, signal.SIGINT)
    backups = data_dir.resolve() / _BACKUPS
    # An existing server.yaml may have been edited, so only a new cluster gets the backup block.
    is_new = not any(data_dir.glob("*/server.yaml"))
    blocks = {"backup": _build_backup_block(backups)} if is_new else None
    with LocalCluster(
        data_dir, size=nodes, name="dev", ports=_PORTS, tls=True, blocks=blocks
    ) as cluster:
        if is_new:
            with faults(backups):
                backups.mkdir(mode=0o700, exist_ok=True)
        _check_free(cluster)
        output.say(f"starting {counted(nodes, 'node')} in {cluster.folder}")
        cluster.start(bootstrap=nodes == 1)
        cluster.wait_ready()
        cluster.make_token()
        with web.serve_console(partial(_connect, cluster)) as link:
            _tell(cluster, link)
            _watch(cluster, came)
        output.say("stopping")


def _build_backup_block(directory: Path) -> dict[str, object]:
    storage = {"type": "local", "name": "disk", "path": str(directory)}
    return {"enabled": True, "continuous": {"every_s": 1}, "storage": storage}


def _connect(cluster: LocalCluster) -> Client:
    """A client of whichever node answers, with every right."""
    addresses = [f"https://{node.api}" for node in cluster.nodes.values()]
    tls = ClientTls(cluster.tls_dir / CA_CERTIFICATE)
    return first_reachable(addresses, token=read_secret(cluster.token_file), tls=tls)


def _check_free(cluster: LocalCluster) -> None:
    """Busy while the nodes of this folder run already."""
    for name in cluster.nodes:
        try:
            cluster.status(name)
        except Unreachable:
            continue
        raise Busy(
            f"{name} in {cluster.folder} runs already",
            hint="choose another --data-dir, or talk to it: "
            f". {in_command(cluster.folder / _ENVIRONMENT)}",
        )


def _watch(cluster: LocalCluster, came: SimpleQueue[int]) -> None:
    """Until a signal comes. A node that ends is told, not started again: it may have been killed to
    see what the others do."""
    told: set[str] = set()
    while signals.next_of(came, 0.5) is None:
        for node in cluster.nodes.values():
            if node.is_running or node.name in told or node.process is None:
                continue
            told.add(node.name)
            output.warn(f"{node.name} ended with code {node.process.returncode}")
            config = in_command(node.config_file)
            output.say(f"start it again with: heroctl server --config {config}")


def _tell(cluster: LocalCluster, link: str) -> None:
    for node in cluster.nodes.values():
        click.echo(f"{node.name}  api {node.api}  raft {node.raft}")
    click.echo(f"server.yaml, logs, keys and data are in {cluster.folder}")
    if (cluster.folder / _BACKUPS).is_dir():
        click.echo(f"snapshots and continuous backup go to {cluster.folder / _BACKUPS}")
    click.echo(f"to see what they have, open {link}")
    click.echo("to talk to them, in another terminal:")
    click.echo(f"  . {in_command(_environment(cluster))}")
    click.echo("  heroctl status")
    output.say("Ctrl-C stops them")


def _environment(cluster: LocalCluster) -> Path:
    """A file for shells: every node, for a restore the folder of the first, and this program where
    it is in an environment of its own."""
    nodes = list(cluster.nodes.values())
    values = {
        "HEROCTL_ADDR": ",".join(f"https://{node.api}" for node in nodes),
        "HEROCTL_CACERT": cluster.tls_dir / CA_CERTIFICATE,
        "HEROCTL_TOKEN_FILE": cluster.token_file,
        "HEROCTL_CONFIG": nodes[0].config_file,
    }
    lines = [f"export {name}={in_command(str(value))}\n" for name, value in values.items()]
    if sys.prefix != sys.base_prefix:
        lines.append(f'export PATH={in_command(Path(sys.prefix, "bin"))}:"$PATH"\n')
    path = cluster.folder / _ENVIRONMENT
    write_atomic(path, "".join(lines).encode())
    return path
