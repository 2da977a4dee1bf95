"""`heroctl extension`: read the rows that services keep in their extensions."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from heroctl_core.base.formatting import format_size, shell_quote
from heroctl_core.base.row_display import list_readings
from heroctl_core.base.text import from_base64
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import CommandRejected, UsageError

from ..cluster import connection
from ..documents.extension_rows import KIND_PREFIX, is_row_kind
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.resources import ExtensionRowJson

_MAX_VALUE_LENGTH: Final = 200  # In a table. A row may have a thousand times as many bytes.
_LIST_HINT: Final = "to see the names, run: heroctl extension list"


@click.command(
    "list",
    help="List the extensions, or the rows of one, sorted by key. A table shortens long values. "
    "Rows are read in pages of up to 1,000, each at its own revision.",
)
@click.argument("table", metavar="[ext-NAME]", required=False)
@click.option("--prefix", default="", help="List only the rows whose keys have this prefix.")
@connection.add_read_options
def _list_extensions_or_rows(addr: str | None, table: str | None, prefix: str) -> None:
    if table is None:
        if prefix:
            raise UsageError("--prefix selects rows, so it needs ext-NAME", hint=_LIST_HINT)
        _print_extensions(addr)
        return
    name, key = _split_row_name(table)
    if key:
        command = (
            f"heroctl extension list {shell_quote(KIND_PREFIX + name)} --prefix {shell_quote(key)}"
        )
        raise UsageError(f"{table} names a row, not an extension", hint=f"run: {command}")
    with connection.connect(addr) as client:
        output.print_pages(
            _fetch_row_pages(connection.allow_stale_reads(client), name, prefix),
            ("KEY", "SIZE", "VALUE"),
            _format_row_cells,
            empty_message="no matching rows" if prefix else f"{table} has no rows",
        )


@click.command(
    "get",
    help="Print one row. `row` has its bytes in base64. It also has a `value` if they are "
    "msgpack, and a `text` if they are printable UTF-8.",
)
@click.argument("row_name", metavar="ext-NAME/KEY")
@connection.add_read_options
def _get_row(addr: str | None, row_name: str) -> None:
    name, key = _split_row_name(row_name)
    kind = KIND_PREFIX + name
    hint = f"to see the keys, run: heroctl extension list {shell_quote(kind)}"
    if not key:
        raise UsageError(f"{row_name} has no key: use {kind}/KEY", hint=hint)
    with connection.connect(addr) as client:
        rows = connection.allow_stale_reads(client).list_extension_rows(name, {"key": key})["items"]
    if not rows:
        raise CommandRejected("not_found", f"{kind} {key} does not exist", hint=hint)
    output.print_result(_add_readings(rows[0]))


def _split_row_name(text: str) -> tuple[str, str]:
    """Return the NAME and KEY of ext-NAME/KEY. The key may be empty, or contain slashes."""
    kind, _, key = text.partition("/")
    if not is_row_kind(kind) or kind == KIND_PREFIX:
        raise UsageError(f"{text} does not begin with ext-NAME", hint=_LIST_HINT)
    return kind.removeprefix(KIND_PREFIX), key


def _print_extensions(addr: str | None) -> None:
    with connection.connect(addr) as client:
        extensions = connection.allow_stale_reads(client).list_extensions()["items"]
    output.print_pages(
        [extensions],
        ("NAME", "ROWS", "VERSION", "MEMBERS"),
        lambda item: (
            KIND_PREFIX + item["name"],
            item["rows"],
            item["version"] or None,
            item["members"],
        ),
        empty_message="no extensions found",
    )


def _fetch_row_pages(api: TypedApi, name: str, prefix: str) -> Iterator[list[dict[str, Any]]]:
    """Yield each page as it arrives, because a table may be as large as the whole state."""
    query: dict[str, object] = {"prefix": prefix or None}
    while True:
        page = api.list_extension_rows(name, query)
        yield [*map(_add_readings, page["items"])]
        if page["next"] is None:
            return
        query["after"] = page["next"]


def _add_readings(row: ExtensionRowJson) -> dict[str, Any]:
    readings = list_readings(from_base64(row["row"]))
    return {"kind": row["kind"], "name": row["name"], **readings, "row": row["row"]}


def _format_row_cells(row: Mapping[str, Any]) -> tuple[str, str, str]:
    readings = [json.dumps(row["value"], ensure_ascii=False)] if "value" in row else []
    if "text" in row:
        readings.append(f"the text {row['text']}" if readings else row["text"])
    value = ", or ".join(readings) if readings else "(binary)"
    if len(value) > _MAX_VALUE_LENGTH:
        value = value[:_MAX_VALUE_LENGTH] + "..."
    return row["name"], format_size(len(from_base64(row["row"]))), value


command = click.Group(
    "extension", help="Read the rows of extensions.", commands=[_list_extensions_or_rows, _get_row]
)
