"""`heroctl key`: the keys that encrypt snapshots, and the change of the key that seals secrets.

A node warns of its backup key until somebody shows a copy (`heroctl key confirm`). No machine of
the cluster can see whether the key also lies in a vault, and a line in server.yaml would be written
once and stay true for ever. It proves that the copy can be read, not that it is still there.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core import limits
from heroctl_core.base.formatting import counted
from heroctl_core.client.http_client import path_of
from heroctl_core.crypto.keys import BackupKey, generate_key_file, load_key_file, parse_key
from heroctl_core.errors import NoKey, UsageError

from ..cluster import connection, local
from ..terminal import output

_POLL_S: Final = 0.5


@click.command("generate", help="Make a new key in FILE (mode 600); an existing file is kept.")
@click.argument("file", type=click.Path(path_type=Path))
@output.output_option
def _generate(file: Path) -> None:
    if str(file) == "-":
        raise UsageError("a key is not written to stdout", hint="give the name of a new file")
    generate_key_file(file)
    key_id = load_key_file(file).key_id
    output.say("keep a copy outside the cluster: without this key a snapshot is garbage")
    output.emit(
        {"file": str(file), "key_id": key_id}, text=lambda: click.echo(f"{file}: key {key_id}")
    )


def _read(file: str) -> BackupKey:
    """The key in a file; - is what somebody types who has it on paper, or stdin."""
    if file != "-":
        try:
            return load_key_file(file)
        except NoKey as error:
            if Path(file).exists():
                raise
            raise NoKey(error.message, hint="name the file that has it, or type it: -") from error
    if not sys.stdin.isatty():
        return parse_key(sys.stdin.buffer.read(limits.KEY_FILE_BYTES), "stdin")
    typed = output.answer(lambda: click.prompt("the key", hide_input=True, err=True))
    return parse_key(str(typed).encode(), "you typed")


@click.command(
    "id", help="The id of the key in FILE, as archives show it. With - it asks for the key."
)
@click.argument("file", type=click.Path(allow_dash=True))
@output.output_option
def _id(file: str) -> None:
    key_id = _read(file).key_id
    output.emit({"file": file, "key_id": key_id}, text=lambda: click.echo(key_id))


@click.command("confirm", help="Show that a copy of the backup key is outside the cluster.")
@click.argument("copy", type=click.Path(allow_dash=True), default="-")
@connection.online
def _confirm(addr: str | None, copy: str) -> None:
    """Only the id of the key is sent."""
    key = _read(copy)
    own = [path for path in local.resolve(None).key_files if path.exists()]
    if copy != "-" and any(path.samefile(copy) for path in own):
        raise UsageError(f"{copy} is the node's own key file", hint="give the copy, or type it")
    with connection.connect(addr) as client:
        client.write("POST", path_of("backup", "key-copies"), {"key_id": key.key_id})
    output.emit(
        {"key_id": key.key_id}, text=lambda: output.line(f"{key.key_id}: this is the backup key")
    )


@click.command("recipient", help="The public half of the key in FILE: it can only encrypt.")
@click.argument("file", type=click.Path(path_type=Path))
@output.output_option
def _recipient(file: Path) -> None:
    key = load_key_file(file)
    public = str(key.recipient)
    output.emit(
        {"file": str(file), "key_id": key.key_id, "recipient": public},
        text=lambda: click.echo(public),
    )


def _told(progress: dict[str, Any]) -> str:
    if progress["left"]:
        return f"{progress['left']} of {progress['secrets']} secrets have the old key"
    return "every secret has the new key; the old one goes as soon as no write can need it"


@click.command("rotate", help="Seal every secret by a new key; ends when the old key is gone.")
@connection.online
def _rotate(addr: str | None) -> None:
    with connection.connect(addr) as client:
        progress = client.write("POST", path_of("keyring", "rotate"), {}).body
        output.say("the leader does the work, also when this command is stopped")
        told = None
        while not progress["done"]:
            if progress["left"] != told:
                told = progress["left"]
                output.say(_told(progress))
            time.sleep(_POLL_S)
            progress = client.get(path_of("keyring")).body
    output.emit(
        progress,
        text=lambda: output.line(f"{counted(progress['secrets'], 'secret')} sealed by a new key"),
    )


command = click.Group(
    "key",
    help="Keys that encrypt snapshots, and the key that seals secrets.",
    commands=[_generate, _id, _confirm, _recipient, _rotate],
)
