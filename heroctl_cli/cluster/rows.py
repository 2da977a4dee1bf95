"""Read many resources by name, using batched requests."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from heroctl_core import Client, parse_problem
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import CommandRejected, HeroctlError

if TYPE_CHECKING:
    from heroctl_core.responses.resources import ReadJson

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
    for batch, response in _read_batches(client, keys):
        for item in response["items"]:
            rows.documents[item["kind"], item["name"]] = item
        for problem in response["refused"]:
            rows.denied[batch[problem["operation"] - 1]] = parse_problem(problem)
        on_progress(len(batch))
    return rows


def find_readable_names(client: Client, kind: str, names: Sequence[str]) -> set[str]:
    """Return the names that exist and that the caller may read, without keeping their values."""
    batches = _read_batches(client, [(kind, name) for name in names])
    return {item["name"] for _, response in batches for item in response["items"]}


def _read_batches(
    client: Client, keys: Sequence[RowKey]
) -> Iterator[tuple[Sequence[RowKey], ReadJson[dict[str, Any]]]]:
    """Yield each response, after the keys that it covers."""
    offset = 0
    batch_size = _BATCH_SIZE
    while offset < len(keys):
        batch = keys[offset : offset + batch_size]
        operations = [{"action": "get", "kind": kind, "name": name} for kind, name in batch]
        try:
            response = TypedApi(client).read(operations)
        except CommandRejected as error:
            if error.reason == "too_large" and len(batch) > 1:
                batch_size = len(batch) // 2
                continue
            raise
        if response["next"] is not None:  # The response has reached its size limit.
            batch = batch[: response["next"] - 1]
        offset += len(batch)
        yield batch, response
