"""The commands that resource kinds share: list, get, put, edit, delete and watch.

Not every kind has every command. `metrics` has no `watch` or `edit`, because programs write samples
continuously and they are not corrected manually. Only jobs, secrets and settings have `history` and
`revert`, because many people change them often. For the other kinds, the applied directory serves
as the history, and a revoked permission should not be trivial to grant again.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from contextlib import suppress
from functools import reduce
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import click

from heroctl_core import Client, ServerSentEvent
from heroctl_core.base.formatting import format_count, shell_quote
from heroctl_core.base.kinds import KINDS, TRANSACTIONAL_KINDS
from heroctl_core.base.recorded_phrases import PREFIX_OPTION
from heroctl_core.base.variables import encode_value
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import (
    CommandRejected,
    Compacted,
    EpochChanged,
    HeroctlError,
    NodeFault,
    NotApplied,
    RightsChanged,
    TooLarge,
    Unreachable,
    UsageError,
    WatchEnded,
)

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..cluster.pages import fetch_pages
from ..documents import reading
from ..documents.single import (
    PutCommand,
    add_inline_value_options,
    build_inline_document,
    describe_dropped_jobs,
    write_secret_value,
)
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.resources import ChangeJson, DocumentJson

# Maps a column heading to a dotted field path, or to a function that computes the cell.
Columns = Mapping[str, str | Callable[[Any], object]]
# Returns the columns of `list` that need more of the cluster's state than the listed resource.
LiveColumns = Callable[[Client], Columns]
RECONNECT_TIMEOUT_S: Final = 60.0  # A watch fails if no node responds for this long.
_RECONNECT_DELAY_S: Final = 0.5

expect_option = click.option(
    "--expect",
    type=click.IntRange(min=0),
    help="Write only if this is the current revision; 0 means that it must not exist yet.",
)


def build_resource_group(
    kind: str, summary: str, columns: Columns, live_columns: LiveColumns = lambda _: {}
) -> click.Group:
    """Build the command group for resources of `kind`.

    The group has list, get, put, edit, delete and watch, plus history and revert if the kind is
    versioned. Its tables show the name, `columns` and the revision. In `list`, `live_columns`
    replace the columns with the same headings.
    """
    columns = {**columns, "REVISION": "meta.revision"}
    builders = (
        _build_get_command,
        _build_put_command,
        _build_edit_command,
        _build_delete_command,
        build_watch_command,
    )
    commands = [_build_list_command(kind, columns, live_columns)]
    commands += [build(kind) for build in builders]
    if KINDS[kind].is_versioned:
        commands += [_build_history_command(kind, columns), _build_revert_command(kind)]
    if kind == "setting":
        from .setting_export import export_values

        commands.append(export_values)
    return click.Group(name=kind, help=summary, commands=commands)


def build_standard_group(kind: str) -> click.Group:
    """Build the command group of a kind that has no module of its own."""
    declared = KINDS[kind]
    columns: Columns = {field.upper(): field for field in declared.fields}
    if kind == "setting":
        columns = {"VALUE": _get_setting_cell}
    return build_resource_group(kind, declared.command_help, columns)


def _get_setting_cell(setting: Mapping[str, object]) -> object:
    """Spell a boolean as `put` reads it. The usual "no" would be stored as text, which is true."""
    value = setting.get("value")
    return str(value).lower() if isinstance(value, bool) else value


def _build_list_command(kind: str, columns: Columns, live_columns: LiveColumns) -> click.Command:
    @click.command("list", help=f"List {reading.PLURALS[kind]}, sorted by name.")
    @click.option("--prefix", default="", help="List only names with this prefix.")
    @connection.add_read_options
    def run_list(addr: str | None, prefix: str, selector: str = "", **options: str) -> None:
        filters = {key: value for key, value in options.items() if value}
        with connection.connect(addr) as client:
            documents = connection.allow_stale_reads(client).select_kind(kind)
            item_pages = fetch_pages(
                documents, prefix=prefix, query={**_build_selector_query(selector), **filters}
            )
            empty_message = describe_empty_list(
                kind, is_filtered=bool(prefix or selector or filters)
            )
            all_columns = {"NAME": "name", **columns, **live_columns(client)}
            _print_resource_pages(item_pages, all_columns, empty_message)

    if kind in reading.LABELED_KINDS:
        help_text = "Filter by labels, for example 'team=shop,tier!=db,env in (a, b),!old'."
        run_list.params.append(
            click.Option(["--selector"], default="", metavar="KEY=VALUE,...", help=help_text)
        )
    if kind == "job":
        run_list.params += [
            click.Option(
                ["--changed-since"], metavar="TIME", help="List only jobs changed since TIME."
            ),
            click.Option(
                ["--lacks-copies"],
                flag_value="1",
                help="List only jobs with fewer `running` in their status than `replicas` in their "
                "spec.",
            ),
        ]
    return run_list


def _print_resource_pages(
    pages: Iterable[list[dict[str, Any]]], columns: Columns, empty_message: str = ""
) -> None:
    def get_cell_value(item: Any, column: str | Callable[[Any], object]) -> object:
        return column(item) if callable(column) else reduce(dict.get, column.split("."), item)

    def build_resource_table_row(item: Any) -> list[object]:
        output.warn_if_incomplete(item)
        return [get_cell_value(item, column) for column in columns.values()]

    output.print_pages(pages, list(columns), build_resource_table_row, empty_message=empty_message)


def describe_empty_list(kind: str, *, is_filtered: bool) -> str:
    if is_filtered:
        return f"no matching {reading.PLURALS[kind]}"
    group_path = click.get_current_context().command_path.removesuffix(" list")
    return f"no {reading.PLURALS[kind]} yet; to create some, run: {group_path} put -f FILE"


def _build_selector_query(selector: str) -> dict[str, str]:
    if not selector:
        return {}
    # Imported here so that other commands start faster.
    from heroctl_core.services.resources.selectors import parse_selector

    parse_selector(selector)
    return {"selector": selector}


def _build_get_command(kind: str) -> click.Command:
    @click.command("get", help=f"Print one {kind} as a document that `put` accepts.")
    @add_name_argument(kind)
    @connection.add_read_options
    def run_get(
        addr: str | None, name: str, version: int | None = None, *, only_value: bool = False
    ) -> None:
        needs_option = True if only_value or kind == "secret" else None
        with connection.connect(addr) as client:
            api = connection.allow_stale_reads(client, needs_option=needs_option)
            document = api.select_kind(kind).get(name, version)
        output.warn_if_incomplete(document)
        if only_value:
            value = encode_value(document)
            if sys.stdout.isatty():  # Escape control characters, which a terminal would interpret.
                output.print_line(value.decode(errors="backslashreplace"))
            else:
                click.echo(value, nl=False)
        else:
            output.print_result(document)

    if kind in ("secret", "setting"):
        help_text = "Print only the raw value, for use in a pipe or file."
        run_get.params.append(click.Option(["--value", "only_value"], is_flag=True, help=help_text))
    if KINDS[kind].is_versioned:
        run_get.params.append(
            build_version_option("Print version N instead of the current version.")
        )
    return run_get


def _build_put_command(kind: str) -> click.Command:
    help_text = f"Create or update {reading.PLURALS[kind]} from a file. Use - for stdin."

    @click.command("put", cls=PutCommand, help=help_text, kind=kind)
    @reading.add_source_option(metavar="FILE|-")
    @expect_option
    @connection.add_connection_options
    def run_put(
        addr: str | None, sources: tuple[str, ...], expect: int | None, **options: str | None
    ) -> None:
        from ..documents.checks import put_documents, write_document

        inline_document = build_inline_document(kind, sources, options)
        documents = (
            [inline_document]
            if inline_document
            else reading.load_documents(sources, kind=kind).documents
        )
        check_expect_has_one_document(expect, documents)
        write = write_secret_value if inline_document and kind == "secret" else write_document
        with connection.connect(addr) as client:
            warnings = [] if inline_document else describe_dropped_jobs(client, documents)
            warnings += _describe_left_data(kind, client, documents)
            if len(documents) > 1 and kind in TRANSACTIONAL_KINDS:
                from ..documents.applying import put_in_transactions  # This import is slow.

                put_in_transactions(client, documents, print_written_resources)
            else:
                put_documents(
                    client, documents, print_written_resources, expect=expect, write=write
                )
        for warning in warnings:
            output.warn(warning)

    if kind in ("secret", "setting"):
        add_inline_value_options(run_put, kind)
    return run_put


def _describe_left_data(
    kind: str,
    client: Client,
    documents: Iterable[reading.ResourceDocument] = (),
    deleted_jobs: Iterable[str] = (),
) -> list[str]:
    """Warn about the volumes of jobs, without importing their classes for the other kinds."""
    if kind != "job":
        return []
    from ..documents.volume_warnings import describe_left_data

    return describe_left_data(client, documents, deleted_jobs)


def check_expect_has_one_document(expect: int | None, documents: Sized) -> None:
    """Raise UsageError if --expect is given for several documents, or for none."""
    if expect is not None and len(documents) != 1:
        raise UsageError(f"--expect requires exactly one document, but got {len(documents)}")


def print_written_resources(write_results: list[dict[str, Any]]) -> None:
    """Print the revision of each written resource, and each new secret of a token."""

    def print_revisions_and_tokens() -> None:
        for item in write_results:
            output.print_line(f"{item['kind']} {item['name']}: revision {item['revision']}")
            if "token" in item:
                output.print_line(f"token: {item['token']}")
                output.print_notice("save the token now: it will not be shown again")

    has_token = any("token" in item for item in write_results)
    output.print_result(write_results, text=print_revisions_and_tokens, has_token=has_token)


def _build_delete_command(kind: str) -> click.Command:
    has_prefix = kind in ("secret", "setting")
    summary = f"Delete one {kind}, or all under a prefix." if has_prefix else f"Delete one {kind}."

    @click.command("delete", help=summary)
    @add_name_argument(kind, required=not has_prefix)
    @click.option(
        "--expect", type=click.IntRange(min=1), help="Delete only if this is the current revision."
    )
    @click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
    @connection.add_connection_options
    def run_delete(
        addr: str | None,
        name: str | None,
        expect: int | None,
        prefixes: tuple[str, ...] = (),
        *,
        yes: bool,
    ) -> None:
        if prefixes:
            if name is not None or expect is not None:
                raise UsageError("--prefix cannot be combined with NAME or --expect")
            _delete_prefix(addr, kind, _select_prefix(prefixes), yes=yes)
            return
        if name is None:
            raise UsageError("NAME is missing", hint=f"to delete several {kind}s, pass --prefix")
        if kind == "token":
            _warn_if_last_token(addr, name)
        output.confirm(f"delete {kind} {name}?", yes=yes)
        with connection.connect(addr) as client:
            warnings = _describe_left_data(kind, client, deleted_jobs=[name])
            response = TypedApi(client).select_kind(kind).delete(name, expect)
        for warning in warnings:
            output.warn(warning)
        result = {"kind": kind, "name": name, **response}
        output.print_result(result, text=lambda: output.print_line(f"{kind} {name}: deleted"))

    if has_prefix:
        help_text = "Delete every name with this prefix, all or none. Shows the count and asks."
        option = click.Option(["--prefix", "prefixes"], multiple=True, help=help_text)
        run_delete.params.append(option)
    return run_delete


def _select_prefix(prefixes: tuple[str, ...]) -> str:
    """Return the one value of --prefix. Click would silently keep the last of several."""
    if len(prefixes) > 1:
        raise UsageError("--prefix is repeated", hint="run one command for each prefix")
    if prefixes[0] == "--yes":  # This is what remains of `--prefix $UNSET --yes`.
        raise UsageError("--prefix has no value", hint="check that its variable is set")
    return prefixes[0]


def _delete_prefix(addr: str | None, kind: str, prefix: str, *, yes: bool) -> None:
    """Delete the rows under a prefix. After a question, these are only the rows that it counted."""
    query = {"prefix": prefix}
    with connection.connect(addr) as client:
        service = client.secrets if kind == "secret" else client.settings
        try:
            if not yes:
                preview = service._preview_deletion(prefix)
                query["digest"] = preview["digest"]
                rows = format_count(preview["count"], kind)
                output.confirm(f"delete {rows} under {prefix}?", yes=not preview["count"])
            deleted = service._delete_prefix(query)
        except TooLarge as error:
            # The suggested command would otherwise delete from the default cluster.
            option = connection.format_cluster_option(addr)
            if option and error.hint:
                error.hint = error.hint.replace(PREFIX_OPTION, f" {option}{PREFIX_OPTION}", 1)
            raise
    result = {"kind": kind, "prefix": prefix, "revision": deleted.revision, "count": deleted.count}
    text = f"deleted {format_count(deleted.count, kind)} under {prefix}"
    output.print_result(result, text=lambda: output.print_line(text))


def _warn_if_last_token(addr: str | None, name: str) -> None:
    """Warn if `name` is the only token that the caller can see."""
    with connection.connect(addr) as client, suppress(CommandRejected):
        page = TypedApi(client).tokens.list({"limit": 2})
        if [token["name"] for token in page["items"]] == [name]:
            output.warn(
                f"{name} is the only token: without it no client can connect over TCP until you "
                "create another on a node's machine: heroctl acl bootstrap"
            )


def _build_edit_command(kind: str) -> click.Command:

    @click.command("edit", help=f"Edit one {kind} in your editor. Uses $VISUAL, $EDITOR or vi.")
    @add_name_argument(kind)
    @connection.add_connection_options
    def run_edit(addr: str | None, name: str) -> None:
        # Imported here so that other commands start faster.
        from ..documents.checks import write_document
        from ..documents.editor import EditorDraft
        from ..documents.plan import plan_step

        with connection.connect(addr) as client:
            current = TypedApi(client).select_kind(kind).get(name)
            revision = current["meta"]["revision"]
            with EditorDraft(current) as draft:
                document = draft.run_editor()
                is_same = plan_step(document, current).action == "unchanged"
                if not is_same:
                    for warning in _describe_left_data(kind, client, [document]):
                        output.warn(warning)
                    revision = write_document(client, document, expect=revision)["revision"]
        outcome = "unchanged" if is_same else f"revision {revision}"
        output.print_result(
            {"kind": kind, "name": name, "revision": revision},
            text=lambda: output.print_line(f"{kind} {name}: {outcome}"),
        )

    return run_edit


def build_version_option(help_text: str, *, name: str = "--version") -> click.Option:
    return click.Option([name, "version"], type=click.IntRange(min=1), metavar="N", help=help_text)


def _build_history_command(kind: str, columns: Columns) -> click.Command:
    """Build the `history` command, which shows the columns of `list` except the name."""

    @click.command("history", help=f"List the recent versions of a {kind}, newest first.")
    @add_name_argument(kind)
    @connection.add_read_options
    def run_history(addr: str | None, name: str) -> None:
        with connection.connect(addr) as client:
            items = (
                connection.allow_stale_reads(client).select_kind(kind).get_history(name)["items"]
            )
        version_columns = {
            "VERSION": "meta.version",
            "WRITTEN": "meta.modified_at",
            "BY": "meta.by",
        }
        _print_resource_pages(
            [items], {**version_columns, **columns, "CHANGED": _get_changed_fields}
        )

    return run_history


def _get_changed_fields(item: DocumentJson[str]) -> list[str]:
    """Return the fields that a version changed. The oldest kept version has none."""
    return list(item["meta"].get("changes", ()))


def _build_revert_command(kind: str) -> click.Command:
    """Build the `revert` command, which writes an earlier version as a new one."""

    @click.command(
        "revert", help=f"Revert a {kind} to an earlier version. This creates a new version."
    )
    @add_name_argument(kind)
    @click.option(
        "--expect", type=click.IntRange(min=1), help="Revert only if this is the current revision."
    )
    @connection.add_connection_options
    def run_revert(addr: str | None, name: str, expect: int | None, version: int | None) -> None:
        with connection.connect(addr) as client:
            response = TypedApi(client).select_kind(kind).revert(name, version, expect)
        result = {"kind": kind, "name": name, **response}
        output.print_result(
            result,
            text=lambda: output.print_line(f"{kind} {name}: revision {response['revision']}"),
        )

    run_revert.params.append(
        build_version_option("Version to revert to (default: the previous version).", name="--to")
    )
    return run_revert


def build_watch_command(kind: str) -> click.Command:
    """Build the `watch` command for resources of `kind`."""

    @click.command("watch", help=f"Stream changes to {reading.PLURALS[kind]} as they happen.")
    @add_name_argument(kind, "prefix", default="")
    @click.option("--since", metavar="CURSOR", help="Resume from this cursor (default: start now).")
    @connection.add_connection_options
    def run_watch(addr: str | None, prefix: str, since: str | None) -> None:
        events = _stream_watch_events(addr, f"{reading.get_watch_name(kind)}/{prefix}", since)
        changes = (event.body for event in events if event.name != "bookmark")
        for change in _skip_repeated_changes(changes):
            output.print_stream_item(change, text=_format_watch_event)

    return run_watch


def _skip_repeated_changes(changes: Iterable[ChangeJson]) -> Iterator[ChangeJson]:
    """Yield each change once, although a stream that resumes in a transaction repeats its start."""
    for _, changes_of_revision in groupby(changes, itemgetter("revision")):
        delivered = set()
        for change in changes_of_revision:
            identity = (change["action"], change["kind"], change["name"])
            if identity not in delivered:
                delivered.add(identity)
                yield change


def _stream_watch_events(
    addr: str | None, prefix: str, cursor: str | None
) -> Iterator[ServerSentEvent]:
    """Yield the events of a watch, reconnecting to any available node.

    Raise an error if events were lost (Compacted, EpochChanged), or if no node responds within
    `RECONNECT_TIMEOUT_S`.

    Only an interrupted transaction can be delivered twice. A deletion includes the last spec and
    labels. Nothing is delivered after the token has expired or was deleted.
    """
    has_started = False
    disconnected_at_s = None  # The monotonic time at which the stream broke.
    while True:
        try:
            with connection.connect(addr) as client:
                query = {"prefix": prefix, "since": cursor}
                for number, event in enumerate(client.stream_events("/v1/watch", query)):
                    has_started = True
                    cursor = event.cursor
                    if number:  # The first event only reports where the watch starts.
                        disconnected_at_s = None
                    yield event
        except RightsChanged:
            continue  # Reconnect, so that the watch uses the new permissions.
        # A node that has restarted raises NotApplied until it has its state again.
        except (Unreachable, WatchEnded, NodeFault, NotApplied) as error:
            if not has_started or cursor is None or isinstance(error, Compacted | EpochChanged):
                raise
            if disconnected_at_s is None:
                disconnected_at_s = time.monotonic()
                output.warn(f"{error.message}; resuming from {cursor}")
            _wait_before_reconnect(error, disconnected_at_s, cursor)


def _wait_before_reconnect(error: HeroctlError, disconnected_at_s: float, cursor: str) -> None:
    """Pause before reconnecting, or raise `error` if the reconnect timeout has expired."""
    if time.monotonic() - disconnected_at_s >= RECONNECT_TIMEOUT_S:
        error.hint = f"resume with --since {shell_quote(cursor)}"
        raise error
    time.sleep(_RECONNECT_DELAY_S)


def _format_watch_event(change: ChangeJson) -> str:
    return f"{change['action']} {change['kind']} {change['name']}: revision {change['revision']}"
