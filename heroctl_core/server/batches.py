"""The route that carries several independent writes. http/batches.py executes them."""

from __future__ import annotations

from typing import Annotated, Any, Final

from .. import limits
from ..errors import CommandRejected
from ..responses.common import ProblemJson
from .declaration import operation
from .route import Retry
from .schemas import Json, Schema, choice, closed, get_fields, to_json_schema
from .wire import WriteBatch

_WRITE: Final = closed(
    {"method": choice("PUT", "DELETE"), "path": str, "key?": str, "expect?": int, "body?": Any},
    title="BatchedWrite",
)
_RESULT: Final = Schema(
    {"revision?": int, **get_fields(to_json_schema(ProblemJson), optional=True)},
    title="BatchedResult",
)


@operation(
    "POST /v1/batch",
    permission="any token",
    retry=Retry.SAFE,
    body="batch",
    returns={"items": [_RESULT]},
    is_nonblocking=True,
)
def write_batch(*, writes: list[Annotated[Json, _WRITE]]) -> WriteBatch:
    """Apply independent writes, and return the revision or the problem document of each.

    A batch is safe to repeat if each write has a `key`, which is its idempotency key.
    """
    if len(writes) > limits.BATCH_WRITES:
        message = f"the batch has {len(writes)} writes, the limit is {limits.BATCH_WRITES}"
        raise CommandRejected("too_large", message)
    return WriteBatch(writes)
