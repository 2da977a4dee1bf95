"""Group writes into requests to POST /v1/batch, and split the responses. This does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from json.encoder import encode_basestring_ascii
from typing import Any, Final, Generic, Protocol, TypeVar

from .. import limits
from ..errors import HeroctlError, NotApplied
from .retry import RetryState
from .wire import (
    Answer,
    ClientRequest,
    ConnectFailed,
    ForeignResponse,
    ResponseLost,
    new_request_id,
    parse_problem,
)

_ITEM_OVERHEAD_BYTES: Final = 128  # The field names, the method, the key and the revision.
_JSON_HEADER: Final = "Content-Type: application/json\r\n"
_UNSUPPORTED_STATUSES: Final = (404, 405, 413)

AttemptFailure = ConnectFailed | ResponseLost | HeroctlError
# The result of one attempt at one write. None means that it had no effect and must be sent alone.
AttemptResult = Answer | AttemptFailure | None


class BatchMember(Protocol):
    """A write and its retry state."""

    call: ClientRequest
    tries: RetryState


W = TypeVar("W", bound=BatchMember)


class Batch(Generic[W]):
    """Writes that fit into one request and have similar deadlines.

    A batch is sent with the timeouts of its first write, so the deadlines of the others must be
    within `tolerance_s` of that one's.
    """

    def __init__(self, first: W, tolerance_s: float, max_writes: int) -> None:
        self.writes = [first]
        self._tolerance_s = tolerance_s
        self._max_writes = max_writes
        self._until_s = first.tries.until_s
        self._size_bytes = _ITEM_OVERHEAD_BYTES + _estimate_size_bytes(first.call)
        self.is_full = False

    def try_add(self, write: W) -> bool:
        if self.is_full or abs(write.tries.until_s - self._until_s) > self._tolerance_s:
            return False
        self._size_bytes += _estimate_size_bytes(write.call)
        if self._size_bytes > limits.BATCH_BYTES:
            self.is_full = True
            return False
        self.writes.append(write)
        self.is_full = len(self.writes) == self._max_writes
        return True


def _estimate_size_bytes(call: ClientRequest) -> int:
    """Return an upper bound on a write's size in a batch. Escaping can double the path."""
    return _ITEM_OVERHEAD_BYTES + 2 * len(call.target) + len(call.body or b"")


def build_batch_call(calls: Sequence[ClientRequest]) -> ClientRequest:
    """Build the request that carries `calls`, all of which must be batchable."""
    body = b'{"writes":[%b]}' % b",".join(map(_encode_write, calls))
    return ClientRequest("POST", "/v1/batch", _JSON_HEADER, body, new_request_id())


def _encode_write(call: ClientRequest) -> bytes:
    assert call.request_id is not None
    path = encode_basestring_ascii(call.target)
    key = call.request_id.hex()
    expect = "" if call.expect is None else f',"expect":{call.expect}'
    head = f'{{"method":"{call.method}","path":{path},"key":"{key}"{expect}'.encode()
    return head + b"}" if call.body is None else b'%b,"body":%b}' % (head, call.body)


def split_response(response: Answer, count: int) -> list[AttemptResult]:
    """Return the result of each of the `count` writes of a batch.

    Raises:
        ResponseLost: The response does not have one valid result for each write.
    """
    try:
        results = [_parse_item(item, response) for item in response.body["items"]]
    except (KeyError, TypeError, ValueError) as error:
        raise ResponseLost("the response to a batch of writes is malformed") from error
    if len(results) != count:
        raise ResponseLost(f"the response to {count} writes has {len(results)} results")
    return results


def _parse_item(item: Any, response: Answer) -> AttemptResult:
    if "revision" in item:
        return Answer(item, response.revision, response.generation, response.leader, None)
    error = parse_problem(item)
    error.http_status = int(item["status"])
    if isinstance(error, NotApplied) and error.http_status == 429:
        error.retry_after_s = 1  # A single request gets this in its Retry-After header.
    return error


def split_failure(failure: AttemptFailure, count: int) -> list[AttemptResult]:
    """Return the result of each of the `count` writes of a batch that failed as a whole.

    After a refusal, each write is sent alone, because the cause may be another write, the size of
    the batch, or a proxy that does not know the route.
    """
    if isinstance(failure, HeroctlError):
        if isinstance(failure, NotApplied) or failure.http_status >= 500:
            return [copy(failure) for _ in range(count)]  # Each caller may raise and change it.
        return [None] * count
    is_refusal = isinstance(failure, ForeignResponse) and not failure.may_have_reached_node
    return [None if is_refusal else failure] * count


def indicates_no_batch_support(failure: AttemptFailure) -> bool:
    """Return whether a failure suggests that the node, or a proxy before it, refuses batches."""
    if isinstance(failure, HeroctlError):
        return failure.http_status in _UNSUPPORTED_STATUSES
    return isinstance(failure, ForeignResponse)
