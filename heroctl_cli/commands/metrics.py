"""`heroctl metrics`: query and write the last seven days of metric history."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from heroctl_core.base.clock import parse_duration_s, parse_rfc3339, rfc3339
from heroctl_core.base.formatting import format_count
from heroctl_core.errors import CommandRejected, UsageError

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..cluster.pages import fetch_pages
from ..documents import reading
from ..documents.checks import put_documents
from ..documents.examples import CommandWithExample
from ..terminal import output
from .resource import describe_empty_list

if TYPE_CHECKING:
    from heroctl_core.responses.common import PageJson
    from heroctl_core.responses.resources import SeriesJson

_BARS: Final = "▁▂▃▄▅▆▇█"
_GRAPH_WIDTH: Final = 48
_SCIENTIFIC_NOTATION_MIN: Final = 1e15

F = TypeVar("F", bound=Callable[..., Any])


@click.command("list", help="List all series with their latest values.")
@click.option("--prefix", default="", help="List only series with this prefix.")
@connection.add_read_options
def _list_metric_series(addr: str | None, prefix: str) -> None:
    columns = ["SERIES", "LABELS", "VALUE", "FIRST", "LAST"]

    def build_series_table_row(item: SeriesJson) -> list[object]:
        meta = item["meta"]
        return [
            item["series"],
            item["labels"],
            _format_number(meta["value"]),
            meta["first"],
            meta["last"],
        ]

    with connection.connect(addr) as client:
        series_pages = fetch_pages(connection.allow_stale_reads(client).metrics, prefix=prefix)
        output.print_pages(
            series_pages,
            columns,
            build_series_table_row,
            empty_message=describe_empty_list("metrics", is_filtered=bool(prefix)),
        )


def _format_number(value: float) -> str:
    """Format a number with up to three decimals.

    Values below 1 and very large values get three significant digits instead.
    """
    if value and not 1 <= abs(value) < _SCIENTIFIC_NOTATION_MIN:
        return f"{value:.3g}"
    return f"{value:.3f}".rstrip("0").rstrip(".")


def _add_label_option(function: F) -> F:
    return click.option(
        "-l", "--label", "labels", multiple=True, metavar="KEY=VALUE",
        help="Select only series with this label.", callback=_build_label_query,
    )(function)  # fmt: skip


def _build_label_query(
    _: click.Context, __: click.Parameter, labels: tuple[str, ...]
) -> dict[str, str]:
    query: dict[str, str] = {}
    for label in labels:
        key, equals, value = label.partition("=")
        if not equals or key.endswith("!"):
            raise UsageError(f"invalid label {label!r}; allowed: KEY=VALUE")
        value = value.removeprefix("=")  # Accept KEY==VALUE too, as kubectl does.
        if query.setdefault(f"label.{key}", value) != value:
            raise UsageError(
                f"label {key!r} is given with two values", hint="run the command once for each"
            )
    return query


def _add_time_range_options(function: F) -> F:
    for name, text in (("until", "before"), ("since", "from")):
        function = click.option(
            f"--{name}", metavar="TIME", callback=_parse_time_option,
            help=f"Show only samples {text} this time (RFC 3339, or an age: 30m, 1h30m, 2d).",
        )(function)  # fmt: skip
    return function


def _parse_time_option(
    _: click.Context, parameter: click.Parameter, text: str | None
) -> str | None:
    """Validate a time option, converting an age such as `6h` to a timestamp."""
    if text is None:
        return text
    if (span := parse_duration_s(text)) is not None:
        return rfc3339(int((time.time() - span) * 1000))
    try:
        parse_rfc3339(text)
    except ValueError as error:
        allowed = "an age such as 30m, 6h or 2d, or a time with a zone, as in 2027-01-01T00:00:00Z"
        raise UsageError(f"invalid --{parameter.name} {text!r}; allowed: {allowed}") from error
    return text


def _parse_duration_option(
    _: click.Context, parameter: click.Parameter, text: str | None
) -> int | None:
    span = None if text is None else parse_duration_s(text)
    if text is not None and span is None:
        raise UsageError(
            f"invalid --{parameter.name} {text!r}; allowed: a duration such as 60s, 5m, 1h or 1d"
        )
    return span


@click.command("get", help="Show the samples of a series, oldest first.")
@add_name_argument("metrics", "series")
@_add_label_option
@_add_time_range_options
@click.option(
    "--step",
    metavar="SPAN",
    callback=_parse_duration_option,
    help="Show one value per interval, such as 5m, 1h or 1d. Intervals are aligned to UTC, and "
    "empty ones are omitted.",
)
@click.option(
    "--aggregate",
    type=click.Choice(["mean", "min", "max", "last"]),
    help="How to combine the samples in each interval (default: mean).",
)
@connection.add_read_options
def _show_metric_samples(
    addr: str | None,
    series: str,
    labels: dict[str, str],
    since: str | None,
    until: str | None,
    step: int | None,
    aggregate: str | None,
) -> None:
    if since and until and _parse_unix_seconds(since) > _parse_unix_seconds(until):
        raise UsageError(f"--since {since} is after --until {until}: the time range is empty")
    query = {"since": since, "until": until, "step_s": step, "aggregate": aggregate}
    response = _fetch_metric_samples(
        addr, series, {**query, **labels}, allow_empty=bool(labels or since or until)
    )
    rows = [
        [output.format_cell(item["labels"]), at, _format_number(value)]
        for item in response["items"]
        for at, value in item["samples"]
    ]
    columns = ["LABELS", "TIME", "VALUE"]
    output.print_result(
        response,
        text=lambda: output.print_table(columns, rows, empty_message="no matching samples"),
    )


def _fetch_metric_samples(
    addr: str | None, series: str, query: dict[str, Any], *, allow_empty: bool
) -> PageJson[SeriesJson]:
    """Fetch a metric's samples. An empty result is an error unless `allow_empty` is set."""
    with connection.connect(addr) as client:
        response = connection.allow_stale_reads(client).get_metrics(series, query)
    if not response["items"] and not allow_empty:
        raise CommandRejected("not_found", f"metrics {series} does not exist")
    return response


@click.command("graph", help="Draw a sparkline for each series of a metric.")
@add_name_argument("metrics", "series")
@_add_label_option
@click.option(
    "--since",
    default="1d",
    metavar="SPAN",
    callback=_parse_duration_option,
    help="Time range to draw, such as 30m, 6h or 7d (default: 1d).",
)
@connection.add_read_options
def _graph_metric_series(addr: str | None, series: str, labels: dict[str, str], since: int) -> None:
    step_s = max(60, since // _GRAPH_WIDTH)
    first = int(time.time() - since) // step_s
    query = {"since": rfc3339(first * step_s * 1000), "step_s": step_s, **labels}
    items = _fetch_metric_samples(addr, series, {**query, "aggregate": "last"}, allow_empty=False)[
        "items"
    ]
    rows = []
    for item in items:
        values = {_parse_unix_seconds(at) // step_s - first: value for at, value in item["samples"]}
        meta = item["meta"]
        statistics = (
            _format_number(value or 0) for value in (meta["min"], meta["max"], meta["value"])
        )
        rows.append([item["labels"], _draw_sparkline(values), *statistics])
    columns = ["LABELS", f"SINCE {query['since']}", "MIN", "MAX", "LAST"]
    output.print_result({"items": items}, text=lambda: output.print_table(columns, rows))


@lru_cache(maxsize=4096)  # Many series share the same timestamps.
def _parse_unix_seconds(timestamp: str) -> int:
    return parse_rfc3339(timestamp) // 1000


def _draw_sparkline(values: dict[int, float]) -> str:
    """Draw a sparkline with one character per step, and a space for a step without data."""
    low = min(values.values())
    high = max(values.values())
    # The values are halved because the difference of two floats can overflow.
    span = high / 2 - low / 2
    top = len(_BARS) - 1
    levels = {i: round((v / 2 - low / 2) / span * top) if span else 0 for i, v in values.items()}
    steps = range(max(values) + 1)
    return "".join(_BARS[levels[i]] if i in values else " " for i in steps)


@click.command(
    "put",
    help="Add samples from a file. Use - for stdin.",
    cls=CommandWithExample,
    kind="metrics",
)
@reading.add_source_option(metavar="FILE|-")
@connection.add_connection_options
def _put_metric_samples(addr: str | None, sources: tuple[str, ...]) -> None:
    documents = reading.load_documents(sources, kind="metrics").documents
    with connection.connect(addr) as client:
        put_documents(client, documents, _print_written_samples)


def _print_written_samples(write_results: list[dict[str, Any]]) -> None:
    def print_sample_counts() -> None:
        for item in write_results:
            output.print_line(
                f"{item['name']}: {format_count(item['samples'], 'sample')}, "
                f"revision {item['revision']}"
            )

    output.print_result(write_results, text=print_sample_counts)


@click.command("delete", help="Delete all series of a metric, or those with the given labels.")
@add_name_argument("metrics", "series")
@_add_label_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def _delete_metric_series(
    addr: str | None, series: str, labels: dict[str, str], *, yes: bool
) -> None:
    pairs = {key.removeprefix("label."): value for key, value in labels.items()}
    description = " ".join([series, *(f"{key}={value}" for key, value in pairs.items())])
    output.confirm(f"delete metrics {description}?", yes=yes)
    with connection.connect(addr) as client:
        written = client.metrics.delete(series, labels=pairs)
    result = {"kind": "metrics", "name": series, **written.to_json()}
    output.print_result(result, text=lambda: output.print_line(f"metrics {description}: deleted"))


command = click.Group(
    "metrics",
    help="Query and write recent metric history.",
    commands=[
        _list_metric_series,
        _show_metric_samples,
        _graph_metric_series,
        _put_metric_samples,
        _delete_metric_series,
    ],
)
