"""Rows without a document: `secret put NAME --from-file FILE` and `setting put NAME VALUE`."""

from __future__ import annotations

import json
import os
import re
import sys
from base64 import b64encode
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core import limits
from heroctl_core.base import json_text
from heroctl_core.base.files import faults
from heroctl_core.base.formatting import in_command
from heroctl_core.base.secret_files import check_is_path
from heroctl_core.base.text import Unreadable
from heroctl_core.client.http_client import Client
from heroctl_core.errors import CommandRejected, UsageError

from ..cluster import connection
from ..terminal import output
from .reading import Document, collection

_NEGATIVE: Final = re.compile(r"-[0-9][0-9.eE+-]*")
_CONSTANTS: Final = {"true": "true", "false": "false", "null": "null", "none": "null"}
_QUOTED_CHARACTERS: Final = 200
_JSON_WRAPPING: Final = re.compile(
    r"(?:[\s\ufeff]|(?:#|//|---|```)[^\n]*\n|/\*(?s:.*?)\*/|['`](?=[\[{]))*"
)


class Put(click.Command):
    """The command `put`. A negative number is a value, though it begins as an option does."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Takes apart what was typed."""
        ctx.ignore_unknown_options = any(map(_NEGATIVE.fullmatch, args))
        return super().parse_args(ctx, args)


def add_options(put: click.Command, kind: str) -> None:
    """Gives `put` of secrets and settings this way beside -f."""
    (source,) = (param for param in put.params if param.name == "sources")
    source.required = False
    put.params.insert(0, click.Argument(["name"], required=False))
    if kind == "setting":
        put.params.insert(1, click.Argument(["value"], required=False))
        put.help = (
            "Write a setting by NAME and VALUE, or several from a file. VALUE is JSON or else a "
            "text, which needs -- before it if it begins with a dash. As VALUE or file, - is stdin."
        )
        return
    help_text = "Store this file as it is, byte for byte, under NAME; - is stdin."
    put.params.append(
        click.Option(["--from-file"], type=click.Path(allow_dash=True), help=help_text)
    )


def single(kind: str, sources: Sequence[str], given: Mapping[str, str | None]) -> Document | None:
    """The row that these words say; None when all is in documents. UsageError for half of each."""
    is_secret = kind == "secret"
    if sources and set(given.values()) <= {None}:
        for source in sources if is_secret else ():
            _check_secret_source(source)
        return None
    name, value = given["name"], given["from_file" if is_secret else "value"]
    way = "--from-file FILE" if is_secret else "VALUE"
    if name is None or value is None or sources:
        raise UsageError(
            f"NAME and {way.split()[0]} belong together; a document of -f has its own name",
            hint=f"heroctl {kind} put NAME {way}, or: heroctl {kind} put -f FILE",
        )
    return _secret(name, value) if is_secret else _setting(name, value)


def _check_secret_source(source: str) -> None:
    if source != "-":
        check_is_path(source)


def _setting(name: str, text: str) -> Document:
    if text == "-":
        text = _read_stdin()
    return Document("VALUE", "setting", name, {"kind": "setting", "value": _value(text)})


def _read_stdin() -> str:
    """Read a setting's value from stdin, without the line ending that `echo` or an editor adds."""
    from heroctl_core.config.documents import text_from

    if sys.stdin.isatty():
        output.say("type the value; Ctrl-D on a line of its own ends it")
    text = text_from(sys.stdin.buffer, name="stdin")
    if not text:
        raise UsageError(
            "VALUE is -, and stdin is empty",
            hint="""to store a dash, write '"-"'; to store an empty text, write ''""",
        )
    return text.removesuffix("\n").removesuffix("\r")


def _value(text: str) -> Any:
    """What stands there in JSON, else the text; UsageError for what was meant otherwise."""
    as_text = f"a text: {in_command(json.dumps(text, ensure_ascii=False))}"
    if len(text) > _QUOTED_CHARACTERS:
        as_text = "a text: write it as a JSON string"
    try:
        value = json_text.load(text)
    except Unreadable as error:
        if _is_wrapped_json(text):
            message = "VALUE is JSON with a comment, quotes or other text around it: remove that"
            raise UsageError(message, hint=f"or store it as {as_text}") from error
        if text.startswith("@") and (text == "@-" or os.path.lexists(text[1:])):
            hint = f"to read a file: heroctl setting put NAME - < FILE; or store it as {as_text}"
            raise UsageError("VALUE is @FILE, which would not be read", hint=hint) from error
        if meant := _CONSTANTS.get(text.lower()):
            output.warn(f"{text} is stored as text; in JSON it is {meant}")
        if text.lstrip()[:1] not in ("{", "[", '"'):
            return text
        hint = f"between single quotes a shell changes nothing; {as_text}"
        raise UsageError(f"VALUE begins as JSON and is none: {error}", hint=hint) from error
    if type(value) in (int, float) and repr(value) != text.strip():  # a release 3.10 is not 3.1
        raise UsageError(f"VALUE {text} would become {value}", hint=f"write {value}, or {as_text}")
    return value


def _is_wrapped_json(text: str) -> bool:
    """Detect JSON after comment lines, a byte order mark, a Markdown fence or a stray quote."""
    inner = text[_JSON_WRAPPING.match(text).end() :]  # type: ignore[union-attr]
    if inner.strip() == text.strip():
        return False
    try:
        json_text.load(inner.rstrip("'`\r\n "))
    except Unreadable:
        return inner.startswith(("{", "[")) and json_text.is_meant(inner)
    return True


def _secret(name: str, file: str) -> Document:
    _check_secret_source(file)
    value = _content(file)
    if value.count(b"\n") == 1 and value.endswith(b"\n"):
        output.say("the newline at the end of the file is part of the value")
    return Document(
        file, "secret", name, {"kind": "secret", "value_base64": b64encode(value).decode()}
    )


def _content(file: str) -> bytes:
    if file == "-":
        value = sys.stdin.buffer.read(limits.ROW_BYTES + 1)
    else:
        with faults(file), Path(file).open("rb") as opened:
            value = opened.read(limits.ROW_BYTES + 1)
    if not value:
        raise UsageError(f"{file} is empty", hint="a full disk leaves such files")
    if len(value) > limits.ROW_BYTES:
        raise UsageError(f"{file} has more than {limits.ROW_BYTES} bytes")
    return value


def keep_metadata(client: Client, secret: Document) -> None:
    """Puts the metadata that the secret has into the document, so that a new value does not drop
    them. Who may not see them writes none."""
    query = {"prefix": secret.name, "limit": 1}
    try:
        found = connection.read(client, collection("secret"), query).body["items"]
    except CommandRejected as error:
        if error.reason != "denied":
            raise
        return
    if found and found[0]["name"] == secret.name:
        secret.body["metadata"] = found[0]["metadata"]
