"""The client's services for metric history, held locks and scheduled tasks."""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Mapping, Sequence
from time import monotonic
from typing import Any

from ...base.quoting import quote
from ...errors import CommandRejected, Conflict, LockHeld, NotApplied, NotFound
from ...locks.holds import check_hold, confirm_hold, convert_ttl_to_ms, is_held_as_requested
from ...services.reads import validate_page_arguments
from ...services.values import (
    check_name,
    check_new_name,
    check_type,
    invalid_input,
    validate_expected_revision,
    validate_text_map,
)
from ...state.points import Sample
from ...tasks.waiting import POLL_INTERVAL_S, RunWaiter
from ...values.rows import HeldLock, MetricSeries, Written
from ...values.tasks import Task, TaskRun
from ..documents import format_time_ms, parse_run_document, parse_series, parse_value, to_plain_json
from ..wire import build_path
from .backend import sleep
from .resources import (
    Consistency,
    RemoteCollection,
    RemoteResource,
    RemoteService,
    build_label_query,
)

Batch = Iterable[tuple[str, Mapping[str, str] | None, Sequence[Sample]]]


class Locks(RemoteCollection[HeldLock]):
    """The locks that are currently held: get, list, hold, release and break them."""

    _noun = "lock"
    _place = "locks"
    _value = HeldLock

    async def hold(
        self, name: str, *, holder: str, ttl_s: float = 15.0, note: str = ""
    ) -> HeldLock:
        """Acquire or renew a lock that belongs to `holder` instead of this process.

        On return, the lock is held for `ttl_s`, counted from the start of the call. Call this again
        before then: nothing renews the lock in the background, and `close()` does not release it.
        The call never waits for another holder. If it fails without a rejection, repeat it, and
        meanwhile assume the shorter of the old and the new TTL.

        Args:
            name: The name of the lock.
            holder: The name of the holder. Processes that pass the same name are one holder.
            ttl_s: How long the lock lasts, from 5 to 120 seconds. Each call may change it.
            note: One line of free text, up to 4 KiB. Each call may change it.

        Returns:
            The lock, without its waiters. Its `revision` is the fencing token, which changes only
            if the lock was free in between.

        Raises:
            LockHeld: The lock has another holder, is broken, or is reserved for a waiter.
            CommandRejected: The call was refused, as Denied, Invalid or TooLarge.
            NotApplied: The cluster has no quorum, was just restored, or has an outdated member.
            OutcomeUnknown: The lock may have been acquired or changed.
            Unreachable: No node responded.
        """
        check_new_name("lock", name)
        check_hold(name, holder, note)
        ttl_ms = convert_ttl_to_ms(name, ttl_s)
        until_s = monotonic() + self._client._timeout_s
        lock = await self._renew_hold(name, holder)
        if lock is not None and is_held_as_requested(lock, ttl_ms, note):
            return lock
        path = build_path("lock-holds", name)
        body = {"holder": holder, "ttl_s": ttl_s, "note": note}
        try:
            await self._limit_to(until_s)._send_write("PUT", path, body=body)
        except Conflict as error:
            raise LockHeld(error.message, hint=error.hint) from None
        return confirm_hold(name, await self._limit_to(until_s)._renew_hold(name, holder), ttl_ms)

    async def release(self, name: str, *, holder: str) -> bool:
        """Release a lock that was acquired with `hold`.

        Args:
            name: The name of the lock.
            holder: The name of the holder.

        Returns:
            False if `holder` does not have the lock.

        Raises:
            CommandRejected: The call was refused, as Denied or Invalid.
            NotApplied: The cluster has no leader or no quorum.
            OutcomeUnknown: The release may still take effect. Repeat it before the next `hold`.
            Unreachable: No node responded.
        """
        check_hold(check_name("lock", name), holder)
        path = build_path("lock-holds", name)
        until_s = monotonic() + self._client._timeout_s
        try:
            lock = parse_value(HeldLock, await self._fetch_body(path, holder=holder))
            await self._limit_to(until_s)._send_write(
                "DELETE", path, query={"holder": holder}, expect=lock.revision
            )
        except (Conflict, NotFound):
            return False
        return True

    async def _renew_hold(self, name: str, holder: str) -> HeldLock | None:
        path = build_path("lock-hold-renewals", name)
        try:
            return parse_value(HeldLock, await self._post(path, holder=holder))
        except NotFound:
            return None

    def _limit_to(self, until_s: float) -> Locks:
        """Return this service with a timeout that ends at the monotonic time `until_s`."""
        if (remaining_s := until_s - monotonic()) <= 0:
            raise NotApplied(f"the call did not finish within {self._client._timeout_s:g} s")
        return self._client.within(remaining_s).locks

    async def drop(
        self,
        name: str,
        *,
        now: bool = False,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Break a lock.

        The holder finds out at its next renewal, and the lock becomes free after its TTL.

        Args:
            name: The name of the lock.
            now: Free the lock immediately, although the holder may still believe that it has it.
                Use this only if the holder is certainly gone.
            expect: The fencing token that the lock must have, or None for any holder.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        validate_expected_revision(expect)
        path = self._build_path(name)
        query = {"now": True} if now else {}
        return await self._send_write(
            "DELETE", path, query=query, expect=expect, request_id=request_id
        )


class Tasks(RemoteResource[Task]):
    """The scheduled tasks: get, list, trigger, pause and delete them."""

    _noun = "task"
    _place = "tasks"
    _value = Task

    async def run(
        self, name: str, *, expect: int | None = None, request_id: bytes | str | None = None
    ) -> TaskRun:
        """Request a manual run of a task.

        The run starts as soon as a process holds the task and no other run is in progress, even if
        the task is paused.

        Args:
            name: The name of the task.
            expect: The revision that the task must have, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The requested run, or the manual run that was already waiting.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The request had no effect. It is safe to retry.
            OutcomeUnknown: The request may have been applied.
            Unreachable: No node responded.
        """
        validate_expected_revision(expect)
        path = build_path("task-run", check_name("task", name))
        response = await self._request("POST", path, body={}, expect=expect, request_id=request_id)
        return parse_run_document(response.body)

    async def run_and_wait(self, name: str, *, timeout_s: float = 60.0) -> TaskRun:
        """Run a task now, in the process that holds it, and wait for the result.

        The wait includes retries. A task that was declared a moment ago gets five seconds to
        appear in the cluster.

        Args:
            name: The name of the task.
            timeout_s: How long to wait for the result.

        Returns:
            The last attempt. A failure does not raise, so check its `state` and `error`.

        Raises:
            NotFound: The task does not exist.
            Denied: The caller may not read and write the task.
            OutcomeUnknown: The run has not finished within `timeout_s`. It is not cancelled.
        """
        waiter = RunWaiter(timeout_s, monotonic())
        requested = None
        while requested is None:
            try:
                requested = await self.run(name)
            except CommandRejected as error:
                if not waiter.may_still_register(error, monotonic()):
                    raise
                await sleep(POLL_INTERVAL_S)
        while not (result := waiter.find_result(await self.get(name), requested, monotonic())):
            await sleep(POLL_INTERVAL_S)
        return result

    async def pause(self, name: str, *, expect: int | None = None) -> None:
        """Stop starting scheduled runs of a task until `resume`. A run in progress continues.

        Args:
            name: The name of the task.
            expect: The revision that the task must have, or None for any.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The request had no effect. It is safe to retry.
            OutcomeUnknown: The request may have been applied.
            Unreachable: No node responded.
        """
        await self._set_paused(name, expect, is_paused=True)

    async def resume(self, name: str, *, expect: int | None = None) -> None:
        """Resume a paused task. Runs that were due during the pause are skipped.

        Args:
            name: The name of the task.
            expect: The revision that the task must have, or None for any.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The request had no effect. It is safe to retry.
            OutcomeUnknown: The request may have been applied.
            Unreachable: No node responded.
        """
        await self._set_paused(name, expect, is_paused=False)

    async def _set_paused(self, name: str, expect: int | None, *, is_paused: bool) -> None:
        validate_expected_revision(expect)
        path = build_path("task-pause", check_name("task", name))
        await self._request("PUT", path, body={"paused": is_paused}, expect=expect)


class Metrics(RemoteService):
    """Seven days of metric history: append, query, list and delete time series."""

    async def append(
        self,
        series: str,
        samples: Sequence[Sample],
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Append samples to a series. A sample replaces an earlier one with the same time.

        Args:
            series: The name of the series.
            samples: Pairs of a time in Unix milliseconds, within the last seven days, and a value.
            labels: The labels of the series.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        return await self.append_all([(series, labels, samples)], request_id=request_id)

    async def append_all(self, batch: Batch, *, request_id: bytes | str | None = None) -> Written:
        """Append samples to several series in one atomic write.

        Args:
            batch: Tuples of series name, labels and samples.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        try:
            documents = [
                {
                    "series": series,
                    "labels": labels,
                    "samples": [[format_time_ms(time_ms), value] for time_ms, value in samples],
                }
                for series, labels, samples in batch
            ]
        except (TypeError, ValueError) as error:
            raise invalid_input(
                "batch must consist of series, labels, and pairs of time and value"
            ) from error
        body = to_plain_json("metrics", documents)
        return await self._send_write("POST", "/v1/metrics", body=body, request_id=request_id)

    async def get(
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
        """Query the samples of the series with a given name.

        Args:
            series: The name of the series.
            labels: Labels that must all match, or a selector such as `team in (shop, web), tier !=
                db`.
            start_ms: The start of the range in Unix milliseconds, inclusive.
            end_ms: The end of the range, exclusive, or None for no end.
            step_ms: Downsample to one sample per step of this length, which must be whole seconds.
            aggregate: How the samples of a step are combined: "mean", "min", "max" or "last".
            consistency: "linearizable", or "stale" to read the node's local state.

        Returns:
            The matching series that have samples in the range, sorted by labels.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        check_type("series", series, str)
        if step_ms is not None and (type(step_ms) is not int or step_ms % 1000 or step_ms < 1):
            raise invalid_input(f"step_ms is {quote(step_ms)}, not a number of whole seconds")
        query = {
            "since": format_time_ms(start_ms) if start_ms else None,
            "until": None if end_ms is None else format_time_ms(end_ms),
            "step_s": step_ms and step_ms // 1000,
            "aggregate": aggregate,
            "consistency": consistency,
        }
        return await self._fetch_series(
            build_path("metrics", series), **query, **build_label_query(labels)
        )

    async def list(
        self,
        prefix: str = "",
        *,
        limit: int | None = None,
        after: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> builtins.list[MetricSeries]:
        """Return the series that the caller may see, without samples, sorted by name and labels.

        Args:
            prefix: Return only names that start with this prefix.
            limit: The maximum number of results, or None for all.
            after: Return only names that sort after this one.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
        """
        validate_page_arguments(prefix, after, limit)
        series = await self._fetch_series("/v1/metrics", prefix=prefix, consistency=consistency)
        return [item for item in series if after is None or item.series > after][:limit]

    async def delete(
        self,
        series: str,
        *,
        labels: Mapping[str, str] | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Delete the series with a given name and labels. Fail with `not_found` if none matches.

        Args:
            series: The name of the series.
            labels: Delete only the series with these labels. By default, delete all with that name.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        check_type("series", series, str)
        query = build_label_query(validate_text_map(f"labels of {series}", labels))
        path = build_path("metrics", series)
        return await self._send_write("DELETE", path, query=query, request_id=request_id)

    async def _fetch_series(self, path: str, **query: Any) -> builtins.list[MetricSeries]:
        page = await self._fetch_body(path, **query)
        return [parse_series(document) for document in page["items"]]
