"""Read many resources by name, using batched requests."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from heroctl_core import Client, parse_problem
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import CommandRejected, HeroctlError

RowKey = tuple[str, str]  # A resource's kind and name.
ProgressCallback = Callable[[int], None]  # Called with the number of newly completed resources.

_BATCH_SIZE: Final = 1000


def ignore_progress(_: int) -> None:
    """Ignore a progress update."""


class BatchReadResult:
    """The result of a batched read.

    Attributes:
        documents: The resources that were found.
        denied: The node's error for each resource that could not be read.
    """

    def __init__(self) -> None:
        self.documents: dict[RowKey, dict[str, Any]] = {}
        self.denied: dict[RowKey, HeroctlError] = {}

    def get(self, row: RowKey) -> dict[str, Any] | None:
        """Return a resource, or None if it does not exist. Raise its read error, if any."""
        if row in self.denied:
            raise self.denied[row]
        return self.documents.get(row)


def read_rows(
    client: Client, keys: Sequence[RowKey], on_progress: ProgressCallback = ignore_progress
) -> BatchReadResult:
    """Read the resources identified by `keys` at a committed revision."""
    rows = BatchReadResult()
    offset = 0
    batch_size = _BATCH_SIZE
    while offset < len(keys):
        batch = keys[offset : offset + batch_size]
        try:
            processed = _read_resource_batch(client, batch, rows)
        except CommandRejected as error:
            if error.reason == "too_large" and len(batch) > 1:
                batch_size = len(batch) // 2
                continue
            raise
        offset += processed
        on_progress(processed)
    return rows


def _read_resource_batch(client: Client, batch: Sequence[RowKey], rows: BatchReadResult) -> int:
    """Read a batch into `rows` and return how many of its keys were processed.

    The response has a size limit, so it may cover only the start of the batch.
    """
    operations = [{"action": "get", "kind": kind, "name": name} for kind, name in batch]
    response = TypedApi(client).read(operations)
    for item in response["items"]:
        rows.documents[item["kind"], item["name"]] = item
    for problem in response["refused"]:
        rows.denied[batch[problem["operation"] - 1]] = parse_problem(problem)
    return len(batch) if response["next"] is None else response["next"] - 1
