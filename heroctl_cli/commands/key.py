"""`heroctl key`: manage backup keys and rotate the key that encrypts secrets.

A node warns about its backup key until an operator presents a copy (`heroctl key confirm`). The
cluster cannot see whether the key is also in a vault, and a flag in server.yaml would be set once
and never checked again. A confirmation proves that the copy was readable at that time, not that it
still exists.
"""

from __future__ import annotations

import sys
from pathlib import Path

import click

from heroctl_core import build_path, limits
from heroctl_core.crypto.keys import BackupKey, generate_key_file, load_key_file, parse_key
from heroctl_core.errors import NoKey, UsageError

from ..cluster import connection, local
from ..terminal import output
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


def _read_backup_key(file: str) -> BackupKey:
    """Read a backup key from `file`, or from stdin or a prompt if `file` is `-`."""
    if file != "-":
        try:
            return load_key_file(file)
        except NoKey as error:
            if Path(file).exists():
                raise
            raise NoKey(
                error.message, hint="give the path of the key file, or - to type the key"
            ) from error
    if not sys.stdin.isatty():
        return parse_key(sys.stdin.buffer.read(limits.KEY_FILE_BYTES), "stdin")
    entered = output.run_prompt(lambda: click.prompt("backup key", hide_input=True, err=True))
    return parse_key(str(entered).encode(), "you typed")


@click.command(
    "id",
    help="Print the id of the key in FILE, as shown in archives. Use - to type the key or read it "
    "from stdin.",
)
@click.argument("file", type=click.Path(allow_dash=True))
@output.add_output_option
def _print_key_id(file: str) -> None:
    key_id = _read_backup_key(file).key_id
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
    key = _read_backup_key(copy)
    node_key_files = [path for path in local.resolve_local_machine(None).key_files if path.exists()]
    if copy != "-" and any(path.samefile(copy) for path in node_key_files):
        raise UsageError(
            f"{copy} is the node's own key file",
            hint="give the path of the external copy, or type the key",
        )
    with connection.connect(addr) as client:
        client.request("POST", build_path("backup", "key-copies"), body={"key_id": key.key_id})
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


command = click.Group(
    "key",
    help="Manage backup keys and rotate the key that encrypts secrets.",
    commands=[
        _generate_backup_key,
        _print_key_id,
        _confirm_external_key_copy,
        _print_public_key,
        rotate_secrets_key,
    ],
)
