"""Seven days of metric history: append, query, list, delete and expire time series."""

from __future__ import annotations

import math
import threading
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain, groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from .. import limits
from ..base.codec import unpack
from ..base.quoting import as_text, quote
from ..base.service import Service
from ..base.threads.cancellation import iter_cancellable
from ..errors import CommandRejected
from ..raft.interface import Replicator
from ..state.commands import AppendMetrics, Command, DeleteMetrics, ExpireMetrics
from ..state.metrics import (
    BLOCK_MS,
    block_start_ms,
    decode_block_columns,
    decode_block_samples,
    series_key,
    series_key_of_block,
)
from ..state.points import Sample, decode_first_sample_time_ms
from ..values.rows import MetricSeries, Written
from .access_control.authorization import OPERATOR, Actor, check_actor_type, check_permission
from .access_control.command_permissions import check_command_permissions
from .reads import (
    Consistency,
    StateReader,
    check_list_permission,
    check_type,
    document_read,
    validate_page_arguments,
)
from .resources.selectors import parse_selector
from .values import invalid_input, validate_text_map
from .writes import SERIES_HINT, CommandWriter, document_write

if TYPE_CHECKING:
    from ..state.key_order import KeyOrder
    from ..state.view import View


class Metrics(Service):
    """The metric history: append, query, list, delete and expire time series. Thread-safe."""

    def __init__(self, writer: CommandWriter, reader: StateReader, shares: SeriesShares) -> None:
        self._writer = writer
        self._reader = reader
        self._shares = shares
        # The keys of the metrics table, and the series that they make up, by key prefix in order.
        self._index: tuple[KeyOrder | None, dict[str, _SeriesBlocks]] = (None, {})

    @document_write
    def append(
        self,
        series: str,
        samples: Sequence[Sample],
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Append samples to a series. A sample replaces an earlier one with the same time.

        Args:
            series: The name of the series.
            samples: Pairs of a time in Unix milliseconds, within the last seven days, and a value.
            labels: The labels of the series.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        return self.append_all([(series, labels, samples)], request_id=request_id, actor=actor)

    @document_write
    def append_all(
        self,
        batch: Iterable[tuple[str, Mapping[str, str] | None, Sequence[Sample]]],
        *,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Append samples to several series in one atomic write.

        Args:
            batch: Tuples of series name, labels and samples.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        command = self.append_command(batch)
        with self._shares.reserve_share(command, actor):
            return self._writer.write(command, actor, request_id)

    @staticmethod
    def append_command(
        batch: Iterable[tuple[str, Mapping[str, str] | None, Sequence[Sample]]],
    ) -> AppendMetrics:
        """Build the command that `append_all` writes, so that `submit` can send it without waiting.

        Args:
            batch: Tuples of series name, labels and samples.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        entries: list[list[Any]] = []
        try:
            items = [(series, labels, samples) for series, labels, samples in batch]
        except (TypeError, ValueError) as error:
            raise invalid_input("batch must consist of (series, labels, samples) tuples") from error
        for series, labels, samples in items:
            try:
                pairs = [[time_ms, value] for time_ms, value in samples]
            except (TypeError, ValueError) as error:
                raise invalid_input(
                    f"samples of {as_text(series)} must be pairs of time and value"
                ) from error
            entries.append(
                [series, validate_text_map(f"labels of {as_text(series)}", labels), pairs]
            )
        return AppendMetrics(entries)

    @document_read
    def get(
        self,
        series: str,
        *,
        labels: Mapping[str, str] | str | None = None,
        start_ms: int = 0,
        end_ms: int | None = None,
        step_ms: int | None = None,
        aggregate: str = "mean",
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> list[MetricSeries]:
        """Query the samples of the series with a given name.

        Args:
            series: The name of the series.
            labels: Labels that must all match, or a selector such as `team in (shop, web), tier !=
                db`.
            start_ms: The start of the range in Unix milliseconds, inclusive.
            end_ms: The end of the range, exclusive, or None for no end.
            step_ms: Downsample to one sample per step of this length.
            aggregate: How the samples of a step are combined: "mean", "min", "max" or "last".
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Returns:
            The matching series that have samples in the range, sorted by labels.

        Raises:
            TooLarge: The result would have too many samples.
        """
        check_permission(actor, "read", "metrics", as_text(series))
        check_type("series", series, str)
        check_type("start_ms", start_ms, int)
        check_type("end_ms", end_ms, int | None)
        validate_downsampling(step_ms, aggregate)
        terms = parse_selector(labels)
        view = self._reader.view(consistency)
        results = []
        count = 0
        matching = self._find_series(view, f"{series}/")
        for term in terms:
            matching = [blocks for blocks in matching if term.matches(blocks.labels)]
        for blocks in iter_cancellable(matching):
            times, values = blocks.read_columns(view, start_ms, end_ms)
            if not times:
                continue
            points = tuple(
                zip(times, values, strict=True)
                if step_ms is None
                else downsample(times, values, step_ms, aggregate)
            )
            (first_ms, _) = points[0]
            (last_ms, last) = points[-1]
            own_labels = dict(blocks.labels)
            results.append(
                MetricSeries(
                    series, own_labels, points, first_ms, last_ms, last, min(values), max(values)
                )
            )
            count += len(points)
            if count > limits.METRIC_SAMPLES:
                raise CommandRejected(
                    "too_large",
                    f"{series} has more than {limits.METRIC_SAMPLES} samples in that range",
                    hint="filter by labels, shorten the time range, or set a step",
                )
        return sorted(results, key=lambda result: sorted(result.labels.items()))

    @document_read
    def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> list[MetricSeries]:
        """Return the visible series without their samples, sorted by name and labels.

        Args:
            prefix: Return only names that start with this prefix.
            limit: The maximum number of results, or None for all.
            after: Return only names that sort after this one.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.
        """
        check_list_permission(actor, "metrics")
        validate_page_arguments(prefix, after, limit)
        view = self._reader.view(consistency)
        summaries = []
        for blocks in iter_cancellable(self._find_series(view, prefix)):
            series = blocks.keys[0].partition("/")[0]
            if (after is None or series > after) and actor.may_see("metrics", series):
                summaries.append(blocks.summarize(view))
        summaries.sort(key=lambda item: (item.series, sorted(item.labels.items())))
        return summaries[:limit]

    @staticmethod
    def delete_command(series: str, *, labels: Mapping[str, str] | None = None) -> Command:
        """Build the command that deletes series, for use with `submit`.

        Args:
            series: The name of the series.
            labels: Delete only the series with these labels. By default, delete all with that name.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_type("series", series, str)
        return DeleteMetrics(series, validate_text_map(f"labels of {series}", labels))

    @document_write
    def delete(
        self,
        series: str,
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Delete the series with a given name and labels.

        Args:
            series: The name of the series.
            labels: Delete only the series with these labels. By default, delete all with that name.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.

        Raises:
            NotFound: No series matches.
        """
        check_permission(actor, "delete", "metrics", as_text(series))
        return self._writer.write(self.delete_command(series, labels=labels), actor, request_id)

    def _find_series(self, view: View, prefix: str) -> Sequence[_SeriesBlocks]:
        """Return the series whose key starts with `prefix`.

        The index is rebuilt only when a block comes or goes. A key contains the hash of its series'
        labels, so labels that were decoded once stay valid.
        """
        order = view.tables["metrics"]._get_order()
        indexed_order, index = self._index
        if order is not indexed_order:
            known, index = index, {}
            all_keys = chain.from_iterable(order.iter_slices(range(len(order))))
            for series, group in groupby(all_keys, series_key_of_block):
                keys = tuple(group)
                old = known.get(series)
                labels = old.labels if old else _decode_block(view, keys[-1])["labels"]
                index[series] = _SeriesBlocks(labels, keys)
            self._index = order, index
        return [blocks for series, blocks in index.items() if series.startswith(prefix)]

    def _expire(self, before_ms: int) -> None:
        """Delete the blocks that ended before `before_ms`, to enforce the retention window."""
        self._writer.write(ExpireMetrics(before_ms), OPERATOR)


def compute_window_start_ms(now_ms: int) -> int:
    """Return the start of the seven-day retention window that ends at `now_ms`."""
    return max(0, now_ms - limits.METRIC_WINDOW_MS)


class _SeriesBlocks(NamedTuple):
    """The labels of one series, and the keys of its blocks in time order."""

    labels: dict[str, str]
    keys: tuple[str, ...]

    def read_columns(
        self, view: View, start_ms: int, end_ms: int | None
    ) -> tuple[list[int], list[float]]:
        """Return the times and values from `start_ms` up to, but not including, `end_ms`."""
        times: list[int] = []
        values: list[float] = []
        for key in self.keys:
            block_ms = block_start_ms(key)
            if start_ms < block_ms + BLOCK_MS and (end_ms is None or block_ms < end_ms):
                block_times, block_values = decode_block_columns(key, _decode_block(view, key))
                times += block_times
                values += block_values
        begin = bisect_left(times, start_ms)
        end = len(times) if end_ms is None else bisect_left(times, end_ms)
        return times[begin:end], values[begin:end]

    def summarize(self, view: View) -> MetricSeries:
        """Return a summary of the series, without its samples."""
        oldest, newest = self.keys[0], self.keys[-1]
        first = _decode_block(view, oldest)
        fields = _decode_block(view, newest)
        return MetricSeries(
            series=fields["series"],
            labels=fields["labels"],
            samples=(),
            first_ms=decode_first_sample_time_ms(first["points"], start_ms=block_start_ms(oldest)),
            last_ms=fields["last_ms"],
            last=fields["last"]
            if "last" in fields
            else decode_block_samples(newest, fields)[-1][1],
        )


def _decode_block(view: View, key: str) -> Any:
    return unpack(view.get("metrics", key) or b"")


def _compute_mean(values: list[float]) -> float:
    total = sum(values)
    if math.isfinite(total):
        return total / len(values)
    return sum(value / len(values) for value in values)


AGGREGATES: Final[dict[str, Callable[[list[float]], float]]] = {
    "last": itemgetter(-1),
    "max": max,
    "mean": _compute_mean,
    "min": min,
}


def validate_downsampling(step_ms: object, aggregate: str) -> None:
    """Raise CommandRejected if the step or the aggregate is invalid. None means no step."""
    if step_ms is not None and (type(step_ms) is not int or step_ms < 1):
        raise invalid_input(f"step_ms is {quote(step_ms)}, not a positive integer")
    if aggregate not in list(AGGREGATES):
        raise invalid_input(f"aggregate is {quote(aggregate)}; allowed: {', '.join(AGGREGATES)}")


def downsample(
    times: list[int], values: list[float], step_ms: int, aggregate: str
) -> Iterator[Sample]:
    """Yield one aggregated sample at the start of each step that contains samples.

    Steps are aligned to the Unix epoch. `times` must be sorted.
    """
    combine = AGGREGATES[aggregate]
    begin = 0
    while begin < len(times):
        step = times[begin] // step_ms * step_ms
        end = bisect_left(times, step + step_ms, begin)
        yield step, combine(values[begin:end])
        begin = end


class SeriesShares:
    """Per-actor quotas within the cluster's limit on metric series. Thread-safe.

    A series counts toward the quota of every actor that may write it.
    """

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._lock = threading.Lock()
        # Writes in flight: actor and number of new series.
        self._pending: list[tuple[str, int]] = []

    @contextmanager
    def reserve_share(self, command: AppendMetrics, actor: Actor) -> Iterator[None]:
        """Reserve quota for the command's new metric series during the `with` block.

        An actor that may write all series has no quota.

        Raises:
            TooLarge: The actor would have more series than remain free for other actors.
        """
        check_actor_type(actor)
        new_count = 0 if actor.may("write", "metrics", "*") else self._count_new_series(command)
        if not new_count:
            yield
            return
        check_command_permissions(actor, command)
        reservation = (actor.name, new_count)
        with self._lock:
            self._check_series_quota(actor, new_count)
            self._pending.append(reservation)
        try:
            yield
        finally:
            # For a submitted command, the engine's thread runs this, so it must not take the lock.
            self._pending.remove(reservation)

    def _count_new_series(self, command: AppendMetrics) -> int:
        try:
            written = {
                series_key(series, dict(sorted(labels.items())))
                for series, labels, _ in command.samples
            }
        # The command is malformed and will be rejected.
        except (AttributeError, TypeError, ValueError):
            return 0
        return len(written.difference(self._replicator.machine.metric_series_keys))

    def _check_series_quota(self, actor: Actor, new_count: int) -> None:
        # Copy this first: a write that is applied meanwhile is then counted twice rather than
        # missed.
        pending = list(self._pending)
        names = Counter(
            key.partition("/")[0] for key in self._replicator.machine.metric_series_keys
        )
        own = sum(count for name, count in names.items() if actor.may("write", "metrics", name))
        own += sum(count for name, count in pending if name == actor.name)
        free = limits.METRIC_SERIES - names.total() - sum(count for _, count in pending)
        if own + new_count > free - new_count:
            raise CommandRejected(
                "too_large",
                f"{actor.name} has {own} of {limits.METRIC_SERIES} metric series, and {free} are "
                f"free: {new_count} more would leave too few for others",
                hint=SERIES_HINT,
            )
