"""`heroctl metrics`: recent metric history, seven days of it."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, TypeVar

import click

from heroctl_core.base.clock import rfc3339, span_s
from heroctl_core.base.formatting import counted
from heroctl_core.client.http_client import with_query
from heroctl_core.errors import CommandRejected, UsageError

from .. import resource
from ..cluster import connection
from ..cluster.names import name_argument
from ..cluster.pages import pages
from ..documents import reading
from ..documents.checks import put_all
from ..resource import none
from ..terminal import output

_BARS: Final = "▁▂▃▄▅▆▇█"
_GRAPH_WIDTH: Final = 48
_LARGE: Final = 1e15

F = TypeVar("F", bound=Callable[..., Any])


@click.command("list", help="All series with their newest values.")
@click.option("--prefix", default="", help="Only series that begin with this.")
@connection.online
def _list(addr: str | None, prefix: str) -> None:
    columns = ["SERIES", "LABELS", "VALUE", "FIRST", "LAST"]

    def row(item: dict[str, Any]) -> list[object]:
        meta = item["meta"]
        return [item["series"], item["labels"], _plain(meta["value"]), meta["first"], meta["last"]]

    with connection.connect(addr) as client:
        found = pages(client, "metrics", prefix=prefix)
        output.emit_pages(found, columns, row, none=none("metrics", narrowed=bool(prefix)))


def _plain(value: float) -> str:
    """A number for people: three decimals, and none where there are none; three digits of what is
    below 1 or very large."""
    if value and not 1 <= abs(value) < _LARGE:
        return f"{value:.3g}"
    return f"{value:.3f}".rstrip("0").rstrip(".")


def _labels(function: F) -> F:
    """Adds -l, which narrows the series of one name."""
    return click.option(
        "-l", "--label", "labels", multiple=True, metavar="KEY=VALUE",
        help="Only series that have it.", callback=_label_query,
    )(function)  # fmt: skip


def _label_query(_: click.Context, __: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    """The labels as the API's query has them."""
    query = {}
    for label in given:
        key, equals, value = label.partition("=")
        if not equals or key.endswith("!"):
            raise UsageError(f"--label {label!r}; allowed: KEY=VALUE")
        value = value.removeprefix("=")  # of KEY==VALUE, as kubectl has it, too
        query[f"label.{key}"] = value
    return query


def _range(function: F) -> F:
    """Adds --since and --until, which are told in the API's query."""
    for name, text in (("until", "before"), ("since", "from")):
        function = click.option(
            f"--{name}", metavar="TIME", callback=_moment,
            help=f"Only samples {text} this time: RFC 3339, or as in 30m, 6h, 2d ago.",
        )(function)  # fmt: skip
    return function


def _moment(_: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    """A time as it was given, an age as the time that it means."""
    if text is None:
        return text
    if (span := span_s(text)) is not None:
        return rfc3339(int((time.time() - span) * 1000))
    try:
        datetime.fromisoformat(text)
    except ValueError as error:
        allowed = "an age, as in 30m, 6h, 2d, or a time, as in 2027-01-01T00:00:00Z"
        raise UsageError(f"--{parameter.name} {text!r}; allowed: {allowed}") from error
    return text


def _step(_: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    span = None if text is None else span_s(text)
    if text is not None and span is None:
        raise UsageError(f"--{parameter.name} {text!r}; allowed: a span, as in 60s, 5m, 1h, 1d")
    return span


@click.command("get", help="The samples of a series, oldest first.")
@name_argument("metrics", "series")
@_labels
@_range
@click.option("--step", metavar="SPAN", callback=_step, help="One value for each 5m, 1h, 1d.")
@click.option(
    "--aggregate",
    type=click.Choice(["mean", "min", "max", "last"]),
    help="Which value that is: mean unless told.",
)
@connection.online
def _get(
    addr: str | None,
    series: str,
    labels: dict[str, str],
    since: str | None,
    until: str | None,
    step: int | None,
    aggregate: str | None,
) -> None:
    if since and until and _seconds_of(since) > _seconds_of(until):
        raise UsageError(f"--since {since} is after --until {until}: no sample is there")
    query = {"since": since, "until": until, "step_s": step, "aggregate": aggregate}
    found = _read(addr, series, {**query, **labels}, known=bool(labels or since or until))
    rows = [
        [output.cell(item["labels"]), at, _plain(value)]
        for item in found["items"]
        for at, value in item["samples"]
    ]
    columns = ["LABELS", "TIME", "VALUE"]
    output.emit(found, text=lambda: output.table(columns, rows, none="no samples fit"))


def _read(addr: str | None, series: str, query: dict[str, Any], *, known: bool) -> dict[str, Any]:
    """The API's answer. None at all is an error unless the series is `known` to be narrowed."""
    with connection.connect(addr) as client:
        found: dict[str, Any] = connection.read(
            client, reading.place("metrics", series), query
        ).body
    if not found["items"] and not known:
        raise CommandRejected("not_found", f"metrics {series} does not exist")
    return found


@click.command("graph", help="A line for each series of one name: how it went since yesterday.")
@name_argument("metrics", "series")
@_labels
@click.option("--since", default="1d", metavar="SPAN", callback=_step, help="As in 30m, 6h, 7d.")
@connection.online
def _graph(addr: str | None, series: str, labels: dict[str, str], since: int) -> None:
    step_s = max(60, since // _GRAPH_WIDTH)
    first = int(time.time() - since) // step_s
    query = {"since": rfc3339(first * step_s * 1000), "step_s": step_s, **labels}
    items = _read(addr, series, {**query, "aggregate": "last"}, known=False)["items"]
    if "min" not in items[0]["meta"]:
        items = _with_ranges(addr, series, query, items)
    rows = []
    for item in items:
        values = {_seconds_of(at) // step_s - first: value for at, value in item["samples"]}
        told = (_plain(item["meta"][name]) for name in ("min", "max", "value"))
        rows.append([item["labels"], _line(values), *told])
    columns = ["LABELS", f"SINCE {query['since']}", "MIN", "MAX", "LAST"]
    output.emit({"items": items}, text=lambda: output.table(columns, rows))


def _with_ranges(
    addr: str | None, series: str, query: dict[str, Any], items: list[dict[str, Any]]
) -> list[dict[str, Any]]:
    """The items with their lowest and highest values, which a node of an older release tells only
    when it is asked for them; without series that came since."""
    for name, least_or_most in (("min", min), ("max", max)):
        found = {
            tuple(item["labels"].items()): item["samples"]
            for item in _read(addr, series, {**query, "aggregate": name}, known=False)["items"]
        }
        items = [item for item in items if tuple(item["labels"].items()) in found]
        for item in items:
            samples = found[tuple(item["labels"].items())]
            item["meta"][name] = least_or_most(value for _, value in samples)
    return items


@lru_cache(maxsize=4096)  # a thousand series have samples of the same times
def _seconds_of(moment: str) -> int:
    return int(datetime.fromisoformat(moment).timestamp())


def _line(values: dict[int, float]) -> str:
    """A character for each step, the higher the fuller, and a space where nothing was told."""
    low, high = min(values.values()), max(values.values())
    span = high / 2 - low / 2  # halved, because the difference of two floats can overflow
    top = len(_BARS) - 1
    levels = {i: round((v / 2 - low / 2) / span * top) if span else 0 for i, v in values.items()}
    steps = range(max(values) + 1)
    return "".join(_BARS[levels[i]] if i in values else " " for i in steps)


@click.command(
    "put", help="Add samples from a file; - is stdin.", epilog=resource.epilog("metrics")
)
@reading.source_option(metavar="FILE|-")
@connection.online
def _put(addr: str | None, sources: tuple[str, ...]) -> None:
    found = reading.read(sources, kind="metrics").documents
    with connection.connect(addr) as client:
        put_all(client, found, _tell)


def _tell(written: list[dict[str, Any]]) -> None:
    def text() -> None:
        for item in written:
            output.line(
                f"{item['name']}: {counted(item['samples'], 'sample')}, revision {item['revision']}"
            )

    output.emit(written, text=text)


@click.command("delete", help="Delete the series of one name, all of them or those with labels.")
@name_argument("metrics", "series")
@_labels
@click.option("--yes", is_flag=True, help="Do not ask.")
@connection.online
def _delete(addr: str | None, series: str, labels: dict[str, str], *, yes: bool) -> None:
    shown = " ".join([series, *(key.removeprefix("label.") + f"={labels[key]}" for key in labels)])
    output.confirm(f"delete metrics {shown}?", yes=yes)
    with connection.connect(addr) as client:
        path = with_query(reading.place("metrics", series), labels)
        answer = client.write("DELETE", path)
    result = {"kind": "metrics", "name": series, **answer.body}
    output.emit(result, text=lambda: output.line(f"metrics {shown}: deleted"))


command = click.Group(
    "metrics", help="Recent metric history.", commands=[_list, _get, _graph, _put, _delete]
)
