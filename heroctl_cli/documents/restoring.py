"""Plan and check the restore of objects from a backup, among them the rows of extensions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Final

from heroctl_core import Client, limits
from heroctl_core.base.batching import split_into_batches
from heroctl_core.base.formatting import shell_quote
from heroctl_core.errors import HeroctlError, Invalid, NotApplied

from . import applying
from .extension_rows import estimate_row_bytes, is_row_kind
from .plan import PlanStep
from .reading import ResourceDocument

# Rows are compared in batches, so that the cluster's copy of a table is never in memory at once.
_BATCH_ROWS: Final = 1000
_BATCH_BYTES: Final = 2 * limits.MIB
# A plan keeps the old and new fields of this many bytes of rows. Those of all rows would be two
# more copies of the table.
_DETAILED_BYTES: Final = 8 * limits.MIB


def plan_restore(
    client: Client,
    documents: Sequence[ResourceDocument],
    selectors: Sequence[str],
    *,
    only_deleted: bool,
) -> list[PlanStep]:
    """Compare the documents with the cluster, and return the steps in order, with rows last."""
    plan = applying.plan_missing_resource_creation if only_deleted else applying.plan_steps
    object_steps = plan(client, [each for each in documents if not is_row_kind(each.kind)])
    rows = (each for each in documents if is_row_kind(each.kind))
    with _suggest_restore_without_rows(object_steps, selectors):
        return [*object_steps, *_limit_details(_plan_rows(partial(plan, client), rows))]


def _plan_rows(
    plan: Callable[[list[ResourceDocument]], list[PlanStep]], rows: Iterable[ResourceDocument]
) -> Iterator[PlanStep]:
    for batch in split_into_batches(
        rows, estimate_row_bytes, max_items=_BATCH_ROWS, max_bytes=_BATCH_BYTES
    ):
        try:
            yield from plan(batch)
        except Invalid as error:  # The keys were once stored, so this is the previous release.
            raise NotApplied(
                f"the node is too old to restore the rows of {batch[0].kind}",
                hint="upgrade every member",
            ) from error


def _limit_details(steps: Iterable[PlanStep]) -> Iterator[PlanStep]:
    detailed_bytes = 0
    for step in steps:
        if step.fields:
            detailed_bytes += estimate_row_bytes(step.document)
        if step.fields and detailed_bytes > _DETAILED_BYTES:
            yield replace(step, fields={}, reason="snapshot diff shows its fields")
        else:
            yield step


def validate_restore(client: Client, steps: Sequence[PlanStep], selectors: Sequence[str]) -> None:
    """Raise the error with which the cluster would refuse any of the steps. Nothing is written."""
    object_steps = [step for step in steps if not is_row_kind(step.kind)]
    applying.validate_plan(client, object_steps)
    with _suggest_restore_without_rows(object_steps, selectors):
        applying.validate_plan(client, [step for step in steps if is_row_kind(step.kind)])


@contextmanager
def _suggest_restore_without_rows(
    object_steps: Sequence[PlanStep], selectors: Sequence[str]
) -> Iterator[None]:
    """If the rows cannot be restored, add to the error how to restore the other objects.

    `selectors` are the user's names and patterns. The advice must never select more than they do.
    """
    try:
        yield
    except HeroctlError as error:
        if writes := applying.select_write_steps(object_steps):
            wanted = selectors or dict.fromkeys(f"{step.kind}/*" for step in writes)
            words = " ".join(shell_quote(word) for word in wanted if not is_row_kind(word))
            advice = f"to restore the other objects now, repeat the command with only: {words}"
            error.hint = f"{error.hint}; {advice}" if error.hint else advice
        raise
