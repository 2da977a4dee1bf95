"""`heroctl audit`: who did what, and whether the record of it is whole."""

from __future__ import annotations

import base64
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core import limits
from heroctl_core.base.formatting import counted
from heroctl_core.client.http_client import path_of
from heroctl_core.errors import UsageError

from ..backups import archives, stored_names
from ..cluster import connection, local
from ..documents import reading
from ..terminal import output

_AGAIN_S: Final = 1.0
_ROWS_NAMED: Final = 3  # of more only the number is told
_COLUMNS: Final = ("time", "revision", "actor", "source", "what", "result")


@click.command("tail", help="The newest records, oldest first.")
@click.option(
    "-n", "--records", "count", type=click.IntRange(1, limits.AUDIT_ROWS), default=20,
    show_default=True, help="How many.",
)  # fmt: skip
@click.option("--rights", is_flag=True, help="Only restores, snapshots and who may do what.")
@click.option("--contains", default="", metavar="TEXT", help="Only with it in ACTOR, WHAT, RESULT.")
@click.option("-f", "--follow", is_flag=True, help="Go on with new ones as they come.")
@connection.online
def _tail(addr: str | None, count: int, *, rights: bool, contains: str, follow: bool) -> None:
    narrowed = {"rights": rights} | ({"contains": contains} if contains else {})
    query: dict[str, object] = {"limit": count, **narrowed}
    with connection.connect(addr) as client:
        found = connection.read(client, path_of("audit"), query).body["items"]
        if not follow:
            rows = list(map(_cells, found))
            headings = [name.upper() for name in _COLUMNS]
            output.emit(found, text=lambda: output.table(headings, rows, none="no record yet"))
            return
        while True:
            for record in found:
                output.emit_one(record, text=_line)
                query = {"limit": limits.AUDIT_ROWS, **narrowed, "after": record["number"]}
            time.sleep(_AGAIN_S)
            found = connection.read(client, path_of("audit"), query).body["items"]


def _line(record: dict[str, Any]) -> str:
    return "  ".join(_cells(record))


def _cells(record: dict[str, Any]) -> list[str]:
    """A record for people, in the order of the columns. What was refused made no revision."""
    revision = record["revision"] if record["result"] == "applied" else None
    told = {**record, "revision": revision, "what": ", ".join(briefly(record["what"]))}
    return [output.cell(told[name]) for name in _COLUMNS]


def briefly(what: list[str]) -> list[str]:
    """What was done, as in `put job web`; of many rows how many, as in `put 200 jobs`."""
    if len(what) <= _ROWS_NAMED:
        return what
    counts = Counter(tuple(words.split(" ")[:2]) for words in what)
    return [
        f"{verb} {counted(number, kind, reading.PLURALS.get(kind))}"
        for (verb, kind), number in counts.items()
    ]


@click.command(
    "verify", help="Check that no record was changed. With FILE also since that archive."
)
@click.argument("file", required=False, type=stored_names.File(allow_dash=True))
@local.key_file_option
@local.unencrypted_option
@connection.online
def _verify(
    addr: str | None, file: str | None, key_files: tuple[Path, ...], *, unencrypted: bool
) -> None:
    from heroctl_core.catalogue.audit import verify

    head = _head_in(file, key_files, unencrypted=unencrypted) if file is not None else b""
    with connection.connect(addr) as client:
        answer = connection.read(client, path_of("audit", "chain")).body
    newest = verify(base64.b64decode(answer["chain"]), head)
    result = {"verified": True, "newest": newest, "archive": file}
    output.emit(result, text=lambda: output.line(f"audit log: ok up to record {newest}"))


def _head_in(file: str, key_files: tuple[Path, ...], *, unencrypted: bool) -> bytes:
    """What the archive says of the audit log; UsageError when it says nothing."""
    from heroctl_core.snapshot.archive import open_archive

    keys = local.resolve(None, key_files).keys()
    with (
        archives.as_file(file) as path,
        open_archive(path, keys, allow_unencrypted=unencrypted) as archive,
    ):
        head = archive.audit_head()
    if not head:
        raise UsageError(f"{file} is of a release that kept no audit log")
    return head


command = click.Group(
    "audit", help="Who did what, from where, with what result.", commands=[_tail, _verify]
)
