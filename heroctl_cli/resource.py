"""The commands that every kind of resource has: list, get, put, edit, delete, watch.

Not every kind has every verb. `metrics` has no `watch` and no `edit`: programs write samples all
the time, and nobody corrects one by hand. Only jobs and secrets have `history` and `revert`: they
change often, by many hands. For the others the folder that is applied is the history, and to take a
right back must not be one word away from giving it again.
"""

from __future__ import annotations

import sys
import time
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import reduce
from typing import Any, Final

import click

from heroctl_core.base.clock import rfc3339
from heroctl_core.base.formatting import in_command
from heroctl_core.client.http_client import Event, path_of
from heroctl_core.errors import (
    CommandRejected,
    Compacted,
    EpochChanged,
    HeroctlError,
    NodeFault,
    RightsChanged,
    Unreachable,
    UsageError,
    WatchEnded,
)

from .cluster import connection
from .cluster.names import name_argument
from .cluster.pages import pages
from .documents import reading
from .documents.checks import put_all, write_one
from .documents.plan import step_for
from .documents.single import Put, add_options, keep_metadata, single
from .terminal import output

# Heading → what it shows of a resource: the path of a field, or what a function gives.
Columns = Mapping[str, str | Callable[[dict[str, Any]], object]]
PATIENCE_S: Final = 60.0  # the watch ends when no node answers for so long
_PAUSE_S: Final = 0.5
_TIMES: Final = {"AN_HOUR_AGO": -3600, "IN_A_YEAR": 365 * 86_400}
_DOCUMENTS: Final = {
    "node": """\
name: node-1
address: 10.20.0.11
labels: {hall: a}
resources: {cpu: 16, memory_mb: 65536}""",
    "policy": """\
name: shop-deployers
rules:
  - {resource: job, name: "shop-*", actions: [read, write]}
  - {resource: job, name: shop-db, actions: [write], effect: deny}""",
    "role": """\
name: deployers
policies: [shop-deployers]""",
    "token": """\
name: ci
policies: [shop-deployers]
expires: IN_A_YEAR""",
    "job": """\
name: shop-web
labels: {team: shop}
spec: {image: "shop/web:2.14", replicas: 2}""",
    "secret": """\
name: db-password
value: "correct horse battery staple"
metadata: {owner: shop}""",
    "setting": """\
name: shop/limits
value: {orders_per_minute: 120, express: true}""",
    "ingress": """\
name: shop
host: shop.example.org
path: /
job: shop-web
port: 8080""",
    "metrics": """\
series: cpu
labels: {node: node-1}
start: AN_HOUR_AGO
step_s: 60
values: [1.0, 2.5]""",
}


def group(kind: str, summary: str, columns: Columns) -> click.Group:
    """A group with list, get, put, edit, delete and watch for the resources of `kind`. Tables have
    the name, these columns and the revision."""
    columns = {**columns, "REVISION": "meta.revision"}
    make = (_get, _put, _edit, _delete, watch)
    commands = [_list(kind, columns), *(each(kind) for each in make)]
    if kind in reading.VERSIONED:
        commands += [_history(kind, columns), _revert(kind)]
    return click.Group(name=kind, help=summary, commands=commands)


def _list(kind: str, columns: Columns) -> click.Command:
    @click.command("list", help=f"All {reading.PLURALS[kind]}, sorted.")
    @click.option("--prefix", default="", help="Only names that begin with this.")
    @connection.online
    def run(addr: str | None, prefix: str, selector: str = "", **given: str) -> None:
        narrowed = {key: value for key, value in given.items() if value}
        with connection.connect(addr) as client:
            found = pages(client, kind, prefix=prefix, query={**_query(selector), **narrowed})
            empty = none(kind, narrowed=bool(prefix or selector or narrowed))
            _tell_pages(found, {"NAME": "name", **columns}, empty)

    if kind in reading.LABELLED:
        help_text = "Only what has such labels: 'team=shop,tier!=db,env in (a, b),!old'."
        run.params.append(
            click.Option(["--selector"], default="", metavar="KEY=VALUE,...", help=help_text)
        )
    if kind == "job":
        run.params += [
            click.Option(["--changed-since"], metavar="TIME", help="Only what was written since."),
            click.Option(
                ["--lacks-copies"],
                flag_value="1",
                help="Only whose status has fewer `running` than `replicas` of the spec.",
            ),
        ]
    return run


def _tell_pages(pages: Iterable[list[dict[str, Any]]], columns: Columns, empty: str = "") -> None:
    def value(item: Any, column: str | Callable[[dict[str, Any]], object]) -> object:
        return column(item) if callable(column) else reduce(dict.get, column.split("."), item)

    def row(item: Any) -> list[object]:
        output.warn_of_problem(item)
        return [value(item, column) for column in columns.values()]

    output.emit_pages(pages, list(columns), row, none=empty)


def none(kind: str, *, narrowed: bool) -> str:
    """What a list without rows says."""
    if narrowed:
        return f"no {reading.PLURALS[kind]} fit"
    group = click.get_current_context().command_path.removesuffix(" list")
    return f"no {reading.PLURALS[kind]} yet: {group} put -f FILE makes some"


def _query(selector: str) -> dict[str, str]:
    """A selector as the API's query has it; UsageError for what is none. Equal labels each for
    themselves: nodes of older releases know no other way."""
    if not selector:
        return {}
    # each command would wait for it
    from heroctl_core.catalogue.resources.selectors import terms_of

    terms = terms_of(selector)
    if all(term.values and len(term.values) == 1 and not term.is_negated for term in terms):
        return {f"label.{term.key}": value for term in terms for value in term.values or ()}
    return {"selector": selector}


def _get(kind: str) -> click.Command:
    @click.command("get", help=f"One {kind}, as a document that `put` takes again.")
    @name_argument(kind)
    @connection.online
    def run(
        addr: str | None, name: str, version: int | None = None, *, only_value: bool = False
    ) -> None:
        with connection.connect(addr) as client:
            place = reading.place(kind, name)
            found = connection.read(client, place, {"version": version}).body
        output.warn_of_problem(found)
        if only_value:
            value = found.get("value", "").encode() or b64decode(found.get("value_base64", ""))
            if sys.stdout.isatty():  # which would obey what somebody else wrote
                output.line(value.decode(errors="backslashreplace"))
            else:
                click.echo(value, nl=False)
        else:
            output.emit(found)

    if kind == "secret":
        help_text = "Only the value, byte for byte: for a pipe or a file."
        run.params.append(click.Option(["--value", "only_value"], is_flag=True, help=help_text))
    if kind in reading.VERSIONED:
        run.params.append(version_option("As it was in that version."))
    return run


def _put(kind: str) -> click.Command:
    words = f"Write {reading.PLURALS[kind]} from a file; - is stdin."

    @click.command("put", cls=Put, help=words, epilog=epilog(kind))
    @reading.source_option(metavar="FILE|-")
    @click.option("--expect", type=click.IntRange(min=0), help="The revision seen; 0: new.")
    @connection.online
    def run(
        addr: str | None, sources: tuple[str, ...], expect: int | None, **given: str | None
    ) -> None:
        alone = single(kind, sources, given)
        found = [alone] if alone else reading.read(sources, kind=kind).documents
        if expect is not None and len(found) != 1:
            raise UsageError(f"--expect goes with one document, these are {len(found)}")
        with connection.connect(addr) as client:
            if alone and kind == "secret":
                keep_metadata(client, alone)
            put_all(client, found, _tell, expect=expect)

    if kind in ("secret", "setting"):
        add_options(run, kind)
    return run


def _tell(written: list[dict[str, Any]]) -> None:
    def text() -> None:
        for item in written:
            output.line(f"{item['kind']} {item['name']}: revision {item['revision']}")
            if "token" in item:
                output.line(f"token: {item['token']}")
                output.say("the token is shown this once only: keep it now")

    output.emit(written, text=text)


def _delete(kind: str) -> click.Command:
    @click.command("delete", help=f"Delete one {kind}.")
    @name_argument(kind)
    @click.option("--expect", type=click.IntRange(min=1), help="The revision seen.")
    @click.option("--yes", is_flag=True, help="Do not ask.")
    @connection.online
    def run(addr: str | None, name: str, expect: int | None, *, yes: bool) -> None:
        if kind == "token":
            _warn_of_last_token(addr, name)
        output.confirm(f"delete {kind} {name}?", yes=yes)
        with connection.connect(addr) as client:
            answer = client.write("DELETE", reading.place(kind, name), expect=expect)
        result = {"kind": kind, "name": name, **answer.body}
        output.emit(result, text=lambda: output.line(f"{kind} {name}: deleted"))

    return run


def _warn_of_last_token(addr: str | None, name: str) -> None:
    """Warns when there is no other token, as far as the caller may know."""
    with connection.connect(addr) as client, suppress(CommandRejected):
        page = client.get(reading.collection("token"), {"limit": 2}).body
        if [token["name"] for token in page["items"]] == [name]:
            output.warn(
                f"{name} is the only token: without it nobody comes in over TCP until somebody on "
                "a node's machine makes another: heroctl acl bootstrap"
            )


def _edit(kind: str) -> click.Command:

    @click.command("edit", help=f"Change one {kind} in your editor: $VISUAL, $EDITOR or vi.")
    @name_argument(kind)
    @connection.online
    def run(addr: str | None, name: str) -> None:
        from .documents.editor import Text  # loads what other commands do not need

        with connection.connect(addr) as client:
            found = client.get(reading.place(kind, name)).body
            revision = found["meta"]["revision"]
            with Text(found) as text:
                document = text.edited()
                is_same = step_for(document, found).action == "unchanged"
                if not is_same:
                    revision = write_one(client, document, expect=revision)["revision"]
        word = "unchanged" if is_same else f"revision {revision}"
        output.emit(
            {"kind": kind, "name": name, "revision": revision},
            text=lambda: output.line(f"{kind} {name}: {word}"),
        )

    return run


def version_option(help_text: str, *, name: str = "--version") -> click.Option:
    """The option that names a version by its number."""
    return click.Option([name, "version"], type=click.IntRange(min=1), metavar="N", help=help_text)


def _history(kind: str, columns: Columns) -> click.Command:
    """The command that lists versions, with the columns of `list` except the name."""

    @click.command("history", help=f"The last versions of a {kind}, the present one first.")
    @name_argument(kind)
    @connection.online
    def run(addr: str | None, name: str) -> None:
        with connection.connect(addr) as client:
            items = connection.read(client, path_of(f"{kind}-history", name)).body["items"]
        known = {"VERSION": "meta.version", "WRITTEN": "meta.modified_at", "BY": "meta.by"}
        _tell_pages([items], {**known, **columns, "CHANGED": _changed})

    return run


def _changed(item: dict[str, Any]) -> list[str]:
    """The fields that a version changed; an older node does not know them."""
    return list(item["meta"].get("changes", ()))


def _revert(kind: str) -> click.Command:
    """The command that writes a former version again."""

    @click.command("revert", help=f"Write a former version of a {kind} again, as a new one.")
    @name_argument(kind)
    @click.option("--expect", type=click.IntRange(min=1), help="The revision seen.")
    @connection.online
    def run(addr: str | None, name: str, expect: int | None, version: int | None) -> None:
        with connection.connect(addr) as client:
            path, body = path_of(f"{kind}-revert", name), {"version": version}
            answer = client.write("POST", path, body, expect=expect).body
        result = {"kind": kind, "name": name, **answer}
        output.emit(
            result, text=lambda: output.line(f"{kind} {name}: revision {answer['revision']}")
        )

    run.params.append(version_option("That version; without it, the one before.", name="--to"))
    return run


def watch(kind: str) -> click.Command:
    """The command `watch` of a kind."""

    @click.command("watch", help=f"Show changes of {reading.PLURALS[kind]} as they come.")
    @name_argument(kind, "prefix", default="")
    @click.option("--since", metavar="CURSOR", help="Go on from there; without it, from now.")
    @connection.online
    def run(addr: str | None, prefix: str, since: str | None) -> None:
        for event in _events(addr, f"{reading.watched(kind)}/{prefix}", since):
            if event.name != "bookmark":
                output.emit_one(event.body, text=_change)

    return run


def _events(addr: str | None, prefix: str, cursor: str | None) -> Iterator[Event]:
    """Every event, none twice, from whichever node answers. Raises what ends the watch: changes
    that are lost (Compacted, EpochChanged), or nobody there for a while."""
    begun, broken_s = False, None  # since when nobody tells anything
    while True:
        try:
            with connection.connect(addr) as client:
                query = {"prefix": prefix, "since": cursor}
                for number, event in enumerate(client.events("/v1/watch", query)):
                    begun, cursor = True, event.cursor
                    if number:  # the first one only says where the watch begins
                        broken_s = None
                    yield event
        except RightsChanged:
            continue  # the next one shows what may be seen now
        except (Unreachable, WatchEnded, NodeFault) as error:
            if not begun or cursor is None or isinstance(error, Compacted | EpochChanged):
                raise
            if broken_s is None:
                broken_s = time.monotonic()
                output.warn(f"{error.message}; going on from {cursor}")
            _wait(error, broken_s, cursor)


def _wait(error: HeroctlError, broken_s: float, cursor: str) -> None:
    """A pause before the next try; the error itself when there were enough."""
    if time.monotonic() - broken_s >= PATIENCE_S:
        error.hint = f"go on with --since {in_command(cursor)}"
        raise error
    time.sleep(_PAUSE_S)


def _change(change: dict[str, Any]) -> str:
    return f"{change['action']} {change['kind']} {change['name']}: revision {change['revision']}"


def epilog(kind: str) -> str:
    """The example as the end of a command's help, its lines as they are."""
    text = _DOCUMENTS[kind]
    for word, away_s in _TIMES.items():
        text = text.replace(word, rfc3339(int(time.time() + away_s) * 1000))
    indented = text.replace("\n", "\n  ")
    return f"\b\nA document:\n  {indented}"
