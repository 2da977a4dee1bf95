"""Divide the due notices into messages that a channel accepts.

One message that a service always refuses, because of its length or its content, must not keep the
other alerts from arriving. A refused message is therefore halved, down to single notices, and a
notice that has failed is sent after those that have not.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import field
from itertools import groupby
from typing import Final

from ..base.deferred import dataclass
from ..errors import ChannelError, HeroctlError
from .message import Notice, omit_details

REFUSALS_MAX: Final = 20  # This limits the requests to a channel that refuses everything.

Batch = tuple[Notice, ...]


@dataclass(slots=True)
class SendResult:
    """The result of one attempt to send all due notices.

    Attributes:
        delivered: The notices that the channel accepted.
        shortened: Those of `delivered` that it accepted only without their details.
        failed: The notices that it did not accept. Those that were not tried are in neither list.
        error: The last error that left a notice undelivered.
        partial_problem: The recipients that an accepted message did not reach.
    """

    delivered: list[Notice] = field(default_factory=list)
    shortened: list[Notice] = field(default_factory=list)
    failed: list[Notice] = field(default_factory=list)
    error: HeroctlError | None = None
    partial_problem: str | None = None


def group_by_failures(notices: Iterable[Notice], failures: Counter[tuple[str, str]]) -> list[Batch]:
    """Group the notices that have failed equally often, starting with the fewest failures."""

    def count_failures(notice: Notice) -> int:
        return failures[notice.alert.key]

    ordered = sorted(notices, key=count_failures)
    return [tuple(group) for _, group in groupby(ordered, count_failures)]


def send_batches(
    batches: Iterable[Batch],
    send: Callable[[Batch], str | None],
    is_too_long: Callable[[Batch], bool],
) -> SendResult:
    """Send the batches in order, until the channel fails, asks for a pause or refuses too many."""
    result = SendResult()
    pending = deque(batches)
    refusals = 0
    while pending:
        batch = pending.popleft()
        if len(batch) > 1 and is_too_long(batch):
            pending.extendleft(reversed(_halve(batch)))
            continue
        error = _try_send(batch, send, result)
        if allows_other_message(error):
            refusals += 1
            if len(batch) == 1:
                error = _try_send_without_details(batch[0], send, result)
            elif refusals < REFUSALS_MAX:
                pending.extendleft(reversed(_halve(batch)))
                continue
        if error is None:
            result.delivered += batch
            continue
        result.failed += batch
        result.error = error
        if refusals >= REFUSALS_MAX or not allows_other_message(error):
            break
    return result


def _halve(batch: Batch) -> tuple[Batch, Batch]:
    middle = len(batch) // 2
    return batch[:middle], batch[middle:]


def allows_other_message(error: HeroctlError | None) -> bool:
    """Return whether `error` concerns only one message, so that another may follow immediately."""
    return isinstance(error, ChannelError) and error._is_refusal and not error.retry_after_s


def _try_send(
    batch: Batch, send: Callable[[Batch], str | None], result: SendResult
) -> HeroctlError | None:
    try:
        result.partial_problem = send(batch) or result.partial_problem
    except HeroctlError as error:
        return error
    return None


def _try_send_without_details(
    notice: Notice, send: Callable[[Batch], str | None], result: SendResult
) -> HeroctlError | None:
    error = _try_send((omit_details(notice),), send, result)
    if error is None:
        result.shortened.append(notice)
    return error
