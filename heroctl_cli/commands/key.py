"""`heroctl key`: manage backup keys and rotate the key that encrypts secrets.

A node warns about its backup key until an operator presents a copy (`heroctl key confirm`). The
cluster cannot see whether the key is also in a vault, and a flag in server.yaml would be set once
and never checked again. A confirmation proves that the copy was readable at that time, not that it
still exists.
"""

from __future__ import annotations

from pathlib import Path

import click

from heroctl_core.base.files import write_atomic
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.crypto.keys import combine_keys, expand_keys, generate_key_file, load_key_file
from heroctl_core.errors import UsageError

from ..cluster import connection
from ..setup.keys import (
    format_kit,
    load_keys_for_kit,
    load_node_config,
    read_backup_key,
    read_external_copy,
)
from ..terminal import output
from .key_change import finish_key_change, install_kit, write_new_kit
from .key_rotate import rotate_secrets_key


@click.command(
    "generate",
    help="Generate a backup key in FILE. The file gets mode 600, and an existing file is never "
    "overwritten.",
)
@click.argument("file", type=click.Path(path_type=Path))
@output.add_output_option
def _generate_backup_key(file: Path) -> None:
    if str(file) == "-":
        raise UsageError("a key cannot be written to stdout", hint="give the name of a new file")
    generate_key_file(file)
    key_id = load_key_file(file).key_id
    output.print_notice(
        "keep a copy outside the cluster: snapshots cannot be restored without this key"
    )
    output.print_result(
        {"file": str(file), "key_id": key_id}, text=lambda: click.echo(f"{file}: key {key_id}")
    )


@click.command(
    "id",
    help="Print the id of the key in FILE, as shown in snapshots. Use - to type the key or read it "
    "from stdin.",
)
@click.argument("file", type=click.Path(allow_dash=True))
@output.add_output_option
def _print_key_id(file: str) -> None:
    key_id = read_backup_key(file).key_id
    output.print_result({"file": file, "key_id": key_id}, text=lambda: click.echo(key_id))


@click.command(
    "confirm",
    help="Confirm that you have an external copy of the backup key. COPY is the file that holds "
    "it; omit it to type the key. Only the key's id is sent.",
)
@click.argument("copy", type=click.Path(allow_dash=True), default="-")
@connection.add_connection_options
def _confirm_external_key_copy(addr: str | None, copy: str) -> None:
    """Record that an external copy of the backup key exists, sending only the key's id."""
    key = read_external_copy(copy)
    with connection.connect(addr) as client:
        TypedApi(client).confirm_backup_key(key.key_id)
    output.print_result(
        {"key_id": key.key_id},
        text=lambda: output.print_line(f"{key.key_id}: confirmed as a copy of the backup key"),
    )


@click.command(
    "recipient",
    help="Print the public key for the key in FILE. It can encrypt backups, but not decrypt them.",
)
@click.argument("file", type=click.Path(path_type=Path))
@output.add_output_option
def _print_public_key(file: Path) -> None:
    key = load_key_file(file)
    public = str(key.recipient)
    output.print_result(
        {"file": str(file), "key_id": key.key_id, "recipient": public},
        text=lambda: click.echo(public),
    )


@click.command(
    "kit",
    help="Write this node's recovery kit to FILE. It has all backup keys and the commands that "
    "recover the cluster. The file gets mode 600, and an existing file is never overwritten.",
)
@click.argument("file", type=click.Path(path_type=Path))
@output.add_output_option
def _write_recovery_kit(file: Path) -> None:
    if str(file) == "-":
        raise UsageError("a key cannot be written to stdout", hint="give the name of a new file")
    config = load_node_config()
    keys = load_keys_for_kit(config)
    key, path = combine_keys(keys[0], keys), config.secrets.key_file
    write_atomic(file, format_kit(key, config), overwrite=False)
    if path is not None and not (path.exists() and load_key_file(path) in expand_keys(keys)):
        output.warn(f"the kit does not contain the key in {path}: keep a copy of that file too")
    output.print_result(
        {"file": str(file), "key_id": key.key_id},
        text=lambda: output.print_line(f"{file}: recovery kit with key {key.key_id}"),
    )


command = click.Group(
    "key",
    help="Manage and change the cluster's key, and rotate the key that encrypts secrets.",
    commands=[
        _generate_backup_key,
        _print_key_id,
        _confirm_external_key_copy,
        _print_public_key,
        _write_recovery_kit,
        write_new_kit,
        install_kit,
        finish_key_change,
        rotate_secrets_key,
    ],
)
