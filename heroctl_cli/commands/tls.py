"""`heroctl tls`: create the CA and the certificates with which nodes authenticate."""

from __future__ import annotations

import os
from pathlib import Path

import click

from heroctl_core.base.text import check_name
from heroctl_core.config.model import Cluster, Config
from heroctl_core.crypto.derived_ca import export_ca_certificate
from heroctl_core.crypto.keys import expand_keys
from heroctl_core.crypto.pki import (
    CA_CERTIFICATE,
    CA_KEY,
    IssuedCertificate,
    create_ca,
    issue_certificate,
)
from heroctl_core.errors import UsageError
from heroctl_core.node.keys.cache import read_key_cache

from ..setup.key_node import find_node_config
from ..setup.keys import Kit, read_kit
from ..terminal import output

_DIRECTORY = click.Path(path_type=Path, file_okay=False)
_CA_NEEDS = "the CA is derived from the cluster key and the cluster name"


@click.command(
    "ca",
    help="Print the CA certificate of a cluster with tls.auto. It is derived from the cluster key, "
    "and clients need it to verify the nodes. No node has to be running.",
)
@click.option(
    "--key-file",
    metavar="KIT",
    type=click.Path(allow_dash=True),
    help="Recovery kit or separate secrets.key_file, or - for stdin (default: the key in "
    "server.yaml, or HEROCTL_KEY_FILE).",
)
@click.option(
    "--cluster", metavar="NAME", help="Cluster name (default: that of the kit or the local node)."
)
@output.add_output_option
def _print_derived_ca(key_file: str | None, cluster: str | None) -> None:
    config = find_node_config()
    # HEROCTL_KEY_FILE may name a key for archives, so the node's own key takes precedence.
    configured = (config.secrets.key_file, *config.backup.encryption_key_file) if config else ()
    path = next(filter(None, (key_file, *configured, os.environ.get("HEROCTL_KEY_FILE"))), None)
    if path is None:
        raise UsageError(_CA_NEEDS, hint="pass --key-file and --cluster, or run this on a node")
    kit = read_kit(str(path))
    key = kit.key
    state = None
    if config is not None and key_file is None and any(configured):
        cluster = cluster or config.cluster.name
        state = read_key_cache(config.node.data_dir)
    cluster = cluster or _choose_cluster(kit, config)
    try:
        check_name(cluster)
    except ValueError as error:
        raise UsageError(str(error)) from error
    certificate = export_ca_certificate(key, cluster).decode()
    for earlier in expand_keys([key])[1:]:
        if state is not None and earlier.key_id == (state.api or state.presented):
            output.print_notice("the key change is not finished, so the earlier CA is included")
            certificate += export_ca_certificate(earlier, cluster).decode()
    output.print_result(
        {"cluster": cluster, "key_id": key.key_id, "certificate": certificate},
        text=lambda: click.echo(certificate, nl=False),
    )


def _choose_cluster(kit: Kit, config: Config | None) -> str:
    """Return the cluster of a given kit. A guess could give a CA that verifies no node."""
    names = {kit.cluster} if kit.cluster else set()
    if config is not None:
        # The installer leaves a server.yaml with the default name even where no node runs.
        has_key = any(map(os.path.lexists, config.backup.encryption_key_file))
        if has_key or config.secrets.key_file or config.cluster.name != Cluster().name:
            names.add(config.cluster.name)
    if len(names) != 1:
        choices = " or ".join(f"--cluster {name}" for name in sorted(names) or ["NAME"])
        raise UsageError(_CA_NEEDS, hint=f"pass {choices}")
    return names.pop()


@click.command(
    "init",
    help="Create a certificate authority (CA) for a cluster. Existing files are never overwritten.",
)
@click.option(
    "--cluster", required=True, metavar="NAME", help="Cluster name (cluster.name in server.yaml)."
)
@click.option(
    "--out",
    type=_DIRECTORY,
    default=".",
    help=f"Directory for {CA_CERTIFICATE} and {CA_KEY}.",
)
@output.add_output_option
def _create_ca(cluster: str, out: Path) -> None:
    issued = create_ca(out, cluster)
    output.print_notice(
        f"keep {issued.key_file} off the nodes: anyone who has it can add a node to the cluster"
    )
    _print_issued_certificate_paths({"cluster": cluster}, issued)


@click.command(
    "issue", help="Issue a certificate for a node. Existing files are never overwritten."
)
@click.option(
    "--node", required=True, metavar="NAME", help="Node name (node.name in its server.yaml)."
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST|IP",
    help="Host name or IP address that clients use to reach the node. Can be repeated.",
)
@click.option("--ca", type=_DIRECTORY, default=".", show_default=True, help="Directory of the CA.")
@click.option(
    "--out",
    type=_DIRECTORY,
    help="Directory for NODE.crt and NODE.key (default: the CA directory).",
)
@output.add_output_option
def _issue_certificate(node: str, addresses: tuple[str, ...], ca: Path, out: Path | None) -> None:
    issued = issue_certificate(ca, node, addresses=addresses, out=out)
    output.print_notice(
        f"copy {issued.cert_file}, {issued.key_file} and {ca / CA_CERTIFICATE} to {node}, and make "
        "them readable by the user that runs the server"
    )
    if issued.warning:
        output.warn(issued.warning)
    _print_issued_certificate_paths({"node": node}, issued)


def _print_issued_certificate_paths(
    subject: dict[str, str], certificate: IssuedCertificate
) -> None:
    if certificate.has_existing_key:
        output.warn(
            f"{certificate.key_file} already existed, so the certificate is for that key; "
            "for a new key, move both files away and repeat the command"
        )
    expires_at = f"{certificate.not_after:%Y-%m-%dT%H:%M:%SZ}"
    paths = {"cert_file": str(certificate.cert_file), "key_file": str(certificate.key_file)}
    output.print_result(
        {**subject, **paths, "not_after": expires_at},
        text=lambda: click.echo(
            f"{certificate.cert_file} and {certificate.key_file}, valid until {expires_at}"
        ),
    )


command = click.Group(
    "tls",
    help="Print or create a certificate authority, and issue certificates.",
    commands=[_print_derived_ca, _create_ca, _issue_certificate],
)
