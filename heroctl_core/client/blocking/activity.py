# Made by scripts/make_blocking.py of aio/activity.py
"""What goes on in a cluster: metric history, locks that are held, scheduled tasks."""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ...base.quoting import quote
from ...catalogue.values import check_name, check_type, invalid, text_map
from ...state.points import Sample
from ...values.rows import HeldLock, MetricSeries, Written
from ...values.tasks import Task, TaskRun
from ..documents import plain, run_in, series_in, time_text
from ..wire import path_of
from .resources import Consistency, Listed, Request, Resource, labelled

Batch = Iterable[tuple[str, Mapping[str, str] | None, Sequence[Sample]]]


class Locks(Listed[HeldLock]):
    """Gets and lists the locks that are held, and takes them away."""

    noun, place, value = "lock", "locks", HeldLock

    def drop(
        self, name: str, *, now: bool = False, request_id: bytes | str | None = None
    ) -> Written:
        """Takes a lock from its holder, who hears of it with the next renewal; it is free after its
        ttl. With `now` it is free at once, while the holder may still believe in it: for one that
        is certainly gone."""
        query = {"now": True} if now else {}
        sent = self._request("DELETE", self._path(name), query=query, request_id=request_id)
        return Written((sent).body["revision"])


class Tasks(Resource[Task]):
    """Gets and lists tasks, runs them by hand, pauses and forgets them."""

    noun, place, value = "task", "tasks", Task

    def run(self, name: str, *, request_id: bytes | str | None = None) -> TaskRun:
        """The run by hand that was asked for, or that waits already. It begins as soon as some
        process has the task and no other run is under way, also while the task is paused."""
        path = path_of("task-run", check_name("task", name))
        told = self._request("POST", path, body={}, request_id=request_id)
        return run_in(told.body)

    def pause(self, name: str) -> None:
        """From now on no run begins by schedule, until `resume`. One that is under way goes on."""
        self._set_paused(name, is_paused=True)

    def resume(self, name: str) -> None:
        """The next due time has its run again. Those of meanwhile are not made up for."""
        self._set_paused(name, is_paused=False)

    def _set_paused(self, name: str, *, is_paused: bool) -> None:
        path = path_of("task-pause", check_name("task", name))
        self._request("PUT", path, body={"paused": is_paused})


class Metrics:
    """Appends, gets, lists and deletes metric history of seven days."""

    def __init__(self, request: Request) -> None:
        self._request = request

    def append(
        self,
        series: str,
        samples: Sequence[Sample],
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Adds samples of the last seven days to a series; a repeated time takes the new value."""
        return self.append_all([(series, labels, samples)], request_id=request_id)

    def append_all(self, batch: Batch, *, request_id: bytes | str | None = None) -> Written:
        """Adds samples to several series, each with its labels, in one write: all or none."""
        try:
            documents = [
                {
                    "series": series,
                    "labels": labels,
                    "samples": [[time_text(time_ms), value] for time_ms, value in samples],
                }
                for series, labels, samples in batch
            ]
        except (TypeError, ValueError) as error:
            raise invalid("a batch is of series, labels, and pairs of time and value") from error
        body = plain("metrics", documents)
        told = self._request("POST", "/v1/metrics", body=body, request_id=request_id)
        return Written(told.body["revision"])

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
    ) -> builtins.list[MetricSeries]:
        """The series of that name that have these labels, or fit them as a selector, by labels,
        with their samples from `start_ms` until before `end_ms`. With `step_ms`, whole seconds, one
        sample for each step: the mean, min, max or last of those in it."""
        check_type("series", series, str)
        if step_ms is not None and (type(step_ms) is not int or step_ms % 1000 or step_ms < 1):
            raise invalid(f"step_ms is {quote(step_ms)}, not a number of whole seconds")
        query = {
            "since": time_text(start_ms) if start_ms else None,
            "until": None if end_ms is None else time_text(end_ms),
            "step_s": step_ms and step_ms // 1000,
            "aggregate": aggregate,
            "consistency": consistency,
        }
        return self._series(path_of("metrics", series), **query, **labelled(labels))

    def list(
        self, prefix: str = "", *, consistency: Consistency = "linearizable"
    ) -> builtins.list[MetricSeries]:
        """The series that the caller may see, by name and labels, without samples."""
        return self._series("/v1/metrics", prefix=prefix, consistency=consistency)

    def delete(
        self,
        series: str,
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Drops the series of that name that have these labels; without labels all of that name.
        CommandRejected not_found when there is none."""
        check_type("series", series, str)
        query = labelled(text_map(f"labels of {series}", labels))
        path = path_of("metrics", series)
        told = self._request("DELETE", path, query=query, request_id=request_id)
        return Written(told.body["revision"])

    def _series(self, path: str, **query: Any) -> builtins.list[MetricSeries]:
        page = (self._request("GET", path, query=query)).body
        return [series_in(each) for each in page["items"]]
