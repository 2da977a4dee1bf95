"""Metric history of seven days: append, query, list the series, delete them, expire."""

from __future__ import annotations

import math
import threading
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from .. import limits
from ..base.cancellation import while_awaited
from ..base.codec import unpack
from ..base.quoting import as_text, quote
from ..errors import CommandRejected
from ..raft.interface import Replicator
from ..state.commands import AppendMetrics, Command, DeleteMetrics, ExpireMetrics
from ..state.metrics import BLOCK_MS, block_start_ms, samples_of, series_key, series_of
from ..state.points import Sample, first_time_ms
from ..values.rows import MetricSeries as MetricSeries
from ..values.rows import Written
from .access_control.authorization import OPERATOR, Actor, check_actor, check_right
from .access_control.command_permissions import check_command
from .reads import Consistency, Fields, Reader, check_page, check_type, may_list, reading
from .resources.selectors import terms_of
from .values import invalid, text_map
from .writes import Writer, writing

if TYPE_CHECKING:
    from ..state.machine import View


class Metrics:
    """Appends, gets, lists, deletes and expires metric history. Any thread."""

    def __init__(self, writer: Writer, reader: Reader, shares: SeriesShares) -> None:
        self._writer = writer
        self._reader = reader
        self._shares = shares

    @writing
    def append(
        self,
        series: str,
        samples: Sequence[Sample],
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Adds samples of the last seven days to a series; a repeated time takes the new value."""
        return self.append_all([(series, labels, samples)], request_id=request_id, actor=actor)

    @writing
    def append_all(
        self,
        batch: Iterable[tuple[str, Mapping[str, str] | None, Sequence[Sample]]],
        *,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Adds samples to several series, each with its labels, in one write: all or none."""
        command = self.append_command(batch)
        with self._shares.counted(command, actor):
            return self._writer.write(command, actor, request_id)

    @staticmethod
    def append_command(
        batch: Iterable[tuple[str, Mapping[str, str] | None, Sequence[Sample]]],
    ) -> AppendMetrics:
        """The validated command of append_all, for submit: a service that counts must not wait."""
        found: list[list[Any]] = []
        try:
            given = [(series, labels, samples) for series, labels, samples in batch]
        except (TypeError, ValueError) as error:
            raise invalid("batch must be of series, each with labels and samples") from error
        for series, labels, samples in given:
            try:
                pairs = [[time_ms, value] for time_ms, value in samples]
            except (TypeError, ValueError) as error:
                raise invalid(
                    f"samples of {as_text(series)} must be pairs of time and value"
                ) from error
            found.append([series, text_map(f"labels of {as_text(series)}", labels), pairs])
        return AppendMetrics(found)

    @reading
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
        """The series of that name that have these labels, or fit them as a selector, by labels,
        with their samples from `start_ms` until before `end_ms`. With `step_ms` one sample for each
        step: the mean, min, max or last of those in it."""
        check_right(actor, "read", "metrics", as_text(series))
        check_type("series", series, str)
        check_type("start_ms", start_ms, int)
        check_type("end_ms", end_ms, int | None)
        check_steps(step_ms, aggregate)
        wanted = terms_of(labels)
        view, found, count = self._reader.view(consistency), [], 0
        for blocks in while_awaited(_series(view, f"{series}/")):
            own = blocks.labels
            if not all(term.fits(own) for term in wanted):
                continue
            samples = blocks.samples(start_ms, end_ms)
            if not samples:
                continue
            values = [value for _, value in samples]
            kept = tuple(samples if step_ms is None else in_steps(samples, step_ms, aggregate))
            (first_ms, _), (last_ms, last) = kept[0], kept[-1]
            found.append(
                MetricSeries(series, own, kept, first_ms, last_ms, last, min(values), max(values))
            )
            count += len(kept)
            if count > limits.METRIC_SAMPLES:
                raise CommandRejected(
                    "too_large",
                    f"{series} has more than {limits.METRIC_SAMPLES} samples there",
                    hint="ask for some labels, a shorter time, or one sample for each step",
                )
        return sorted(found, key=lambda each: sorted(each.labels.items()))

    @reading
    def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> list[MetricSeries]:
        """The series that the actor may see, by name and labels, without samples; `after` is the
        name of a series, of which and of all before it none is shown."""
        may_list(actor, "metrics")
        check_page(prefix, after, limit)
        view, found = self._reader.view(consistency), []
        for blocks in while_awaited(_series(view, prefix)):
            series = blocks.prefix.partition("/")[0]
            if (after is None or series > after) and actor.may_see("metrics", series):
                found.append(blocks.summary())
        found.sort(key=lambda each: (each.series, sorted(each.labels.items())))
        return found[:limit]

    @staticmethod
    def delete_command(series: str, *, labels: Mapping[str, str] | None = None) -> Command:
        """The validated command, for submit."""
        check_type("series", series, str)
        return DeleteMetrics(series, text_map(f"labels of {series}", labels))

    @writing
    def delete(
        self,
        series: str,
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Drops the series of that name that have these labels; without labels all of that name.
        CommandRejected not_found when there is none."""
        check_right(actor, "delete", "metrics", as_text(series))
        return self._writer.write(self.delete_command(series, labels=labels), actor, request_id)

    def expire(
        self,
        before_ms: int,
        *,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Drops the blocks that ended before a time; the leader calls this for the window."""
        return self._writer.write(ExpireMetrics(before_ms), actor, request_id)


def window_start_ms(now_ms: int) -> int:
    """What `expire` gets so that seven days are kept."""
    return max(0, now_ms - limits.METRIC_WINDOW_MS)


@dataclass(frozen=True, slots=True)
class _Blocks:
    """The rows of one series. There are thirty of each of a thousand series, so none is looked at
    that is not needed. `numbers` are those of the blocks of all series, by time."""

    view: View
    prefix: str
    numbers: Sequence[str]

    def rows(self, numbers: Iterable[str]) -> Iterator[tuple[str, Fields]]:
        """Key and fields of the blocks that are there, each decoded in its turn."""
        for number in numbers:
            key = self.prefix + number
            if (row := self.view.get("metrics", key)) is not None:
                yield key, unpack(row)

    @property
    def labels(self) -> dict[str, str]:
        """The labels, which all blocks have."""
        _, fields = next(self.rows(reversed(self.numbers)))
        labels: dict[str, str] = fields["labels"]
        return labels

    def samples(self, start_ms: int, end_ms: int | None) -> list[Sample]:
        """The samples from `start_ms` until before `end_ms`."""
        found: list[Sample] = []
        last = math.inf if end_ms is None else (end_ms - 1) // BLOCK_MS
        wanted = (n for n in self.numbers if start_ms // BLOCK_MS <= int(n) <= last)
        for key, fields in self.rows(wanted):
            found += samples_of(key, fields)
        begin = bisect_left(found, start_ms, key=_time_ms)
        end = len(found) if end_ms is None else bisect_left(found, end_ms, key=_time_ms)
        return found[begin:end]

    def summary(self) -> MetricSeries:
        """The series without its samples."""
        oldest, first = next(self.rows(self.numbers))
        newest, fields = next(self.rows(reversed(self.numbers)))
        return MetricSeries(
            series=fields["series"],
            labels=fields["labels"],
            samples=(),
            first_ms=first_time_ms(first["points"], start_ms=block_start_ms(oldest)),
            last_ms=fields["last_ms"],
            last=fields["last"] if "last" in fields else samples_of(newest, fields)[-1][1],
        )


def _series(view: View, prefix: str) -> Iterator[_Blocks]:
    """Each series whose key begins so."""
    parts = view.tables["metrics"].parts
    keys = [key for part in parts for key in part if key.startswith(prefix)]
    numbers = sorted({key.rpartition("/")[2] for key in keys})
    return (_Blocks(view, series, numbers) for series in {series_of(key) for key in keys})


def _mean(values: list[float]) -> float:
    total = sum(values)
    if math.isfinite(total):
        return total / len(values)
    return sum(value / len(values) for value in values)


def _last(values: list[float]) -> float:
    return values[-1]


AGGREGATES: Final[dict[str, Callable[[list[float]], float]]] = {
    "last": _last,
    "max": max,
    "mean": _mean,
    "min": min,
}


def check_steps(step_ms: object, aggregate: str) -> None:
    """Raises CommandRejected invalid for steps that cannot be made; None: no steps."""
    if step_ms is not None and (type(step_ms) is not int or step_ms < 1):
        raise invalid(f"step_ms is {quote(step_ms)}, not a number from 1")
    if aggregate not in list(AGGREGATES):
        raise invalid(f"aggregate is {quote(aggregate)}; allowed: {', '.join(AGGREGATES)}")


_time_ms: Final = itemgetter(0)


def in_steps(samples: Sequence[Sample], step_ms: int, aggregate: str) -> Iterator[Sample]:
    """One sample at the start of each step that has any; steps are counted from 1970 in UTC.
    `samples` come by time."""
    told, begin = AGGREGATES[aggregate], 0
    while begin < len(samples):
        step = samples[begin][0] // step_ms * step_ms
        end = bisect_left(samples, step + step_ms, begin, key=_time_ms)
        yield step, told([value for _, value in samples[begin:end]])
        begin = end


class SeriesShares:
    """Counts the series that an actor may write as theirs. Any thread."""

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._lock = threading.Lock()
        self._coming: list[tuple[str, int]] = []  # writes under way: who makes how many new series

    @contextmanager
    def counted(self, command: AppendMetrics, actor: Actor) -> Iterator[None]:
        """The write goes on inside. CommandRejected too_large when it makes new series and the
        actor would have more than are free then; never for who may write all series."""
        check_actor(actor)
        new = 0 if actor.may("write", "metrics", "*") else self._new(command)
        if not new:
            yield
            return
        check_command(actor, command)
        coming = (actor.name, new)
        with self._lock:
            self._check(actor, new)
            self._coming.append(coming)
        try:
            yield
        finally:
            self._coming.remove(coming)  # without the lock: the engine does it for a submitted one

    def _new(self, command: AppendMetrics) -> int:
        try:
            written = {
                series_key(series, dict(sorted(labels.items())))
                for series, labels, _ in command.samples
            }
        except (AttributeError, TypeError, ValueError):  # of no series: the write is refused
            return 0
        return len(written.difference(self._replicator.machine.series))

    def _check(self, actor: Actor, new: int) -> None:
        coming = list(self._coming)  # first: what is applied meanwhile counts twice, not never
        names = Counter(key.partition("/")[0] for key in self._replicator.machine.series)
        own = sum(count for name, count in names.items() if actor.may("write", "metrics", name))
        own += sum(count for name, count in coming if name == actor.name)
        free = limits.METRIC_SERIES - names.total() - sum(count for _, count in coming)
        if own + new > free - new:
            raise CommandRejected(
                "too_large",
                f"{actor.name} has {own} of {limits.METRIC_SERIES} metric series, and {free} are "
                f"free: {new} more would leave too few for others",
                hint="a label with ever new values makes ever new series: heroctl metrics list",
            )
