"""Ask the cluster to validate documents, and write documents one at a time.

Validation rules in the CLI would duplicate the server's and reject documents that a newer node
accepts. Also, only the cluster knows whether a name exists, whether two resources conflict, and
whether the caller has permission.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence, Set
from typing import TYPE_CHECKING, Any, Final

from heroctl_core import Client, limits, parse_problem
from heroctl_core.base.batching import split_into_batches
from heroctl_core.base.formatting import format_count
from heroctl_core.base.recorded_phrases import strip_location
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import CommandRejected, HeroctlError

from ..cluster.rows import ProgressCallback, RowKey, ignore_progress
from ..terminal import output
from . import reading
from .extension_rows import encode_body

if TYPE_CHECKING:
    from .plan import PlanStep

_MAX_ERRORS_SHOWN: Final = 20
_REQUEST_BYTES: Final = limits.API_BODY_BYTES - limits.KIB
# The fields through which each kind refers to other kinds. _PLACEHOLDER_BODIES has a minimal valid
# body for each kind that can be referred to.
_REFERENCE_FIELDS: Final = {
    "role": {"policies": "policy"},
    "token": {"policies": "policy", "roles": "role"},
    "ingress": {"job": "job"},
}
_PLACEHOLDER_BODIES: Final[dict[str, dict[str, Any]]] = {
    "policy": {"rules": []},
    "role": {"policies": []},
    "job": {"spec": {}},
}


def validate_steps(
    client: Client, steps: Sequence[PlanStep], on_progress: ProgressCallback = ignore_progress
) -> None:
    """Check that the cluster would accept all steps in this order.

    Otherwise raise the first rejected step's error, with a message that lists the rejected steps.
    """
    if not steps:
        return
    rejected = list(_find_rejected_steps(client, steps, on_progress))
    if rejected:
        lines = [
            f"{step.location}: {_strip_resource_prefix(step, error)}" for step, error in rejected
        ]
        omitted = len(lines) - _MAX_ERRORS_SHOWN
        more = [f"... and {omitted} more"] if omitted > 0 else []
        first = rejected[0][1]
        first.message = "\n".join([*lines[:_MAX_ERRORS_SHOWN], *more])
        raise first


def _strip_resource_prefix(step: PlanStep, error: HeroctlError) -> str:
    return strip_location(step.kind, strip_location(f"{step.kind} {step.name}", error.message))


def _find_rejected_steps(
    client: Client, steps: Sequence[PlanStep], on_progress: ProgressCallback
) -> Iterator[tuple[PlanStep, HeroctlError]]:
    """Yield each step that the cluster would reject, using several requests if needed."""
    planned_rows = {(step.kind, step.name) for step in steps if step.document}
    for batch in _split_steps_into_batches(steps):
        yield from _find_rejected_steps_in_batch(
            client, batch, planned_rows, is_whole_plan=len(batch) == len(steps)
        )
        on_progress(len(batch))


def _split_steps_into_batches(steps: Sequence[PlanStep]) -> Iterator[Sequence[PlanStep]]:
    """Split the steps into batches that each fit in one request.

    If there are several batches, each uses at most half of the size limit, which leaves room for
    placeholders of the resources that it refers to.
    """
    sizes = [len(json.dumps(_build_validation_operation(step))) + len(", ") for step in steps]
    max_bytes = _REQUEST_BYTES if sum(sizes) <= _REQUEST_BYTES else _REQUEST_BYTES // 2
    for batch in split_into_batches(range(len(steps)), sizes.__getitem__, max_bytes=max_bytes):
        yield [steps[number] for number in batch]


def _find_rejected_steps_in_batch(
    client: Client, steps: Sequence[PlanStep], planned_rows: Set[RowKey], *, is_whole_plan: bool
) -> Iterator[tuple[PlanStep, HeroctlError]]:
    """Yield the rejected steps of one batch, assuming that the `planned_rows` exist."""
    placeholders = (
        [] if is_whole_plan else list(_build_referenced_resource_placeholders(steps, planned_rows))
    )
    operations = [*placeholders, *map(_build_validation_operation, steps)]
    try:
        problems = TypedApi(client).check(operations)["items"]
    except CommandRejected as error:
        if error.reason != "too_large":
            raise
        if len(steps) == 1:
            yield steps[0], error
            return
        half = len(steps) // 2  # This node's request size limit is below the default.
        yield from _find_rejected_steps_in_batch(
            client, steps[:half], planned_rows, is_whole_plan=False
        )
        yield from _find_rejected_steps_in_batch(
            client, steps[half:], planned_rows, is_whole_plan=False
        )
        return
    for problem in problems:
        number = problem["operation"] - len(placeholders) - 1
        # A conflict is meaningful only if the node has seen the whole plan.
        if number >= 0 and (is_whole_plan or problem["reason"] != "conflict"):
            yield steps[number], parse_problem(problem)


def _build_validation_operation(step: PlanStep) -> dict[str, Any]:
    if step.document is None:
        return {"action": "delete", "kind": step.kind, "name": step.name}
    return {**encode_body(step.document), "action": "put"}


def _build_referenced_resource_placeholders(
    steps: Sequence[PlanStep], planned_rows: Set[RowKey]
) -> Iterator[dict[str, Any]]:
    """Yield placeholder operations for the `planned_rows` that these steps refer to."""
    referenced = {
        (kind, str(name))
        for step in steps
        if step.document
        for field, kind in _REFERENCE_FIELDS.get(step.kind, {}).items()
        for name in _ensure_list(step.document.body.get(field))
    }
    for kind, name in referenced & planned_rows:
        yield {"action": "put", "kind": kind, "name": name, **_PLACEHOLDER_BODIES[kind]}


def _ensure_list(value: object) -> list[Any]:
    return value if isinstance(value, list) else [value]


def write_document(
    client: Client, document: reading.ResourceDocument, *, expect: int | None
) -> dict[str, Any]:
    """Write a document and return its kind, name, revision and, for a new token, secret."""
    api = TypedApi(client)
    subject = {"kind": document.kind, "name": document.name}
    if document.kind == "metrics":
        return {**subject, **api.append_metrics(document.body, expect)}
    written = api.select_kind(document.kind).put(document.name, document.body, expect)
    for warning in written.pop("warnings", ()):
        output.warn(warning)
    return {**subject, **written}


def put_documents(
    client: Client,
    documents: Sequence[reading.ResourceDocument],
    on_written: Callable[[list[dict[str, Any]]], None],
    *,
    expect: int | None = None,
    write: Callable[..., dict[str, Any]] = write_document,
) -> None:
    """Validate all documents with the cluster, then write them one at a time.

    If a write fails, the error identifies the document. `on_written` is called with the results of
    the completed writes even after a failure, because a result may include a new token's secret,
    which is never shown again.
    """
    if len(documents) > 1:
        from .plan import PlanStep  # A single write starts faster without this import.

        validate_steps(client, [PlanStep("create", d.kind, d.name, document=d) for d in documents])
    written: list[dict[str, Any]] = []
    try:
        for document in documents:
            written.append(write(client, document, expect=expect))
    except HeroctlError as error:
        if len(documents) > 1:
            error.message = (
                f"{document}: {error.message} ({format_count(len(written), 'document')} written)"
            )
        elif error.reason == "invalid":
            error.message = f"{document.location}: {error.message}"
        raise
    finally:
        if written:
            on_written(written)
