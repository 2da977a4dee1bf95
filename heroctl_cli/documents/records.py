"""The record of a set: the rows that `apply --prune SET` wrote, with their revisions.

The cluster stores the record as the secret SET.applied. A record that is too large continues in
SET.applied.2 and so on. Each part holds as many rows as one transaction can write, and a write
updates only the parts that list its rows. A row never moves to another part.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, Final

from heroctl_core import Client, limits
from heroctl_core.errors import UsageError

from ..cluster.connection import allow_stale_reads
from ..cluster.rows import RowKey, read_rows
from .plan import PlanStep
from .reading import ResourceDocument

_PART_NAME: Final = re.compile(r"(.+)\.applied(?:\.[0-9]+)?")
_SINGLE_PART_MAX_BYTES: Final = (
    limits.ROW_BYTES - 4 * limits.KIB
)  # Leave room for the secret's other fields.
_ROWS_PER_PART: Final = limits.TRANSACTION_OPERATIONS - 1
_REVISION_MAX: Final = 10**12
# Marks a row that was written together with the record and shares its revision.
_SAME_REVISION_AS_RECORD: Final = 0


@dataclass(frozen=True, slots=True)
class SetRecordPart:
    """One part of the list of resources that `apply --prune SET` manages.

    Each part is stored as a secret. A revision of 0 means that the secret does not exist yet.
    """

    revision: int = 0
    rows: Mapping[RowKey, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SetRecord:
    """The stored list of resources that `apply --prune SET` wrote, with their revisions.

    A long list is split into several parts. `count` is the number of parts that the first part
    declares.
    """

    name: str
    parts: Sequence[SetRecordPart]
    count: int = 1

    @property
    def rows(self) -> dict[RowKey, int]:
        """All rows of the set, each with the revision at which it was written."""
        return {row: revision for part in self.parts for row, revision in part.rows.items()}


def read_managed_resource_list(
    client: Client, name: str, rows: Set[RowKey] = frozenset()
) -> SetRecord:
    """Read the list of resources that `apply --prune` manages under the set `name`.

    The list is stored in parts. The result has enough parts to hold the resources in `rows` as
    well.

    Raises:
        UsageError: `name` is a label selector.
    """
    if "=" in name:
        raise UsageError(
            f"--prune takes the name of a set, not the selector {name}",
            hint="choose a name for these resources and use it on every apply: --prune shop",
        )
    key = "secret", _format_record_part_secret_name(name, 0)
    first = read_rows(client, [key]).get(key)
    count = int(first["metadata"].get("parts", 1)) if first else 1
    record = SetRecord(name, [_parse_record_part_from_secret(first, key[1])], count)
    while (needed := max(count, _count_required_record_parts(record, rows))) > len(record.parts):
        keys = [
            ("secret", _format_record_part_secret_name(name, n))
            for n in range(len(record.parts), needed)
        ]
        secrets = read_rows(client, keys)
        new_parts = [_parse_record_part_from_secret(secrets.get(key), key[1]) for key in keys]
        record = SetRecord(name, [*record.parts, *new_parts], count)
    return record


def _count_required_record_parts(record: SetRecord, rows: Set[RowKey]) -> int:
    all_rows = record.rows.keys() | rows
    if record.count == 1:
        longest = _serialize_resource_revisions(dict.fromkeys(all_rows, _REVISION_MAX))
        if len(longest.encode()) <= _SINGLE_PART_MAX_BYTES:
            return 1
    return -(-len(all_rows) // _ROWS_PER_PART)


def read_resources_managed_by_other_sets(client: Client, name: str) -> set[tuple[RowKey, int]]:
    """Return the resources and revisions that `apply --prune` manages under other set names."""
    names = (secret["name"] for secret in allow_stale_reads(client).secrets.list_all()["items"])
    record_names = [n for n in names if (match := _PART_NAME.fullmatch(n)) and match[1] != name]
    secrets = read_rows(client, [("secret", n) for n in record_names])
    rows: set[tuple[RowKey, int]] = set()
    for (_, secret), document in secrets.documents.items():
        try:
            rows.update(_parse_record_part_from_secret(document, secret).rows.items())
        except UsageError:  # This secret is not a set's record.
            continue
    return rows


def _parse_record_part_from_secret(secret: Mapping[str, Any] | None, name: str) -> SetRecordPart:
    if secret is None:
        return SetRecordPart()
    try:
        stored = json.loads(secret["value"])
        revision = secret["meta"]["revision"]
        rows = {
            (kind, key): int(stored[kind][key]) or revision
            for kind in stored
            for key in stored[kind]
        }
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise UsageError(
            f"the secret {name} was not created by apply --prune",
            hint="choose another name for the set",
        ) from error
    return SetRecordPart(revision, rows)


class SetRecordUpdater:
    """A tracker that updates the list of resources that `apply --prune SET` manages.

    It builds the writes that keep the stored list correct while a plan is applied.
    """

    def __init__(self, record: SetRecord, plan: Sequence[PlanStep]) -> None:
        self._name = record.name
        self._parts = list(record.parts)
        self._count = record.count
        self._revisions = record.rows
        self._part_by_row = {row: n for n, part in enumerate(record.parts) for row in part.rows}
        self._rows: list[list[RowKey]] = [[] for _ in record.parts]  # The plan's rows, by part.
        row_counts = Counter(self._part_by_row.values())
        free_part = 0
        for row in (_get_row_key(step) for step in plan if step.kind != "metrics"):
            if row not in self._part_by_row:
                while free_part < len(self._parts) - 1 and row_counts[free_part] >= _ROWS_PER_PART:
                    free_part += 1
                self._part_by_row[row] = free_part
                row_counts[free_part] += 1
            self._rows[self._part_by_row[row]].append(row)
        self._deletes = {_get_row_key(step) for step in plan if step.action == "delete"}
        self._stale_parts: set[int] = set()  # Parts that do not yet list a row that was written.

    def build_validation_steps(self, steps: Sequence[PlanStep]) -> list[PlanStep]:
        """Return trial writes for the parts of the managed-resource list that `steps` change.

        The caller has the cluster validate these writes before anything is applied.
        """
        rows = set(map(_get_row_key, steps))
        numbers = range(len(self._parts))
        return [
            self._build_record_part_write_step(n, {})
            for n in numbers
            if self._compute_revisions_in_record_part(n, rows) != self._parts[n].rows
        ]

    def build_record_updates_for_steps(self, steps: Sequence[PlanStep]) -> list[PlanStep]:
        """Return the writes to the managed-resource list that must commit along with `steps`."""
        rows = set(map(_get_row_key, steps))
        numbers = self._stale_parts | {
            self._part_by_row[row] for row in rows if row in self._part_by_row
        }
        if numbers and self._count != len(self._parts):
            numbers.add(0)
        return [
            self._build_record_part_write_step(n, self._compute_revisions_in_record_part(n, rows))
            for n in sorted(numbers)
        ]

    def build_remaining_record_updates(self) -> Iterator[PlanStep]:
        """Yield a write for each part of the managed-resource list that is still out of date."""
        for number, part in enumerate(self._parts):
            if (rows := self._compute_revisions_in_record_part(number, set())) != part.rows:
                yield self._build_record_part_write_step(number, rows)

    def mark_written(self, steps: Sequence[PlanStep], revision: int) -> None:
        """Note that `steps` were committed at `revision`.

        The steps may write resources, parts of the managed-resource list, or both.
        """
        part_numbers = {
            _format_record_part_secret_name(self._name, number): number
            for number in range(len(self._parts))
        }
        for row in map(_get_row_key, steps):
            if row in self._part_by_row:
                self._stale_parts.add(self._part_by_row[row])
                self._revisions[row] = revision
                if row in self._deletes:
                    del self._revisions[row]
        for step in steps:
            if step.kind == "secret" and (number := part_numbers.get(step.name)) is not None:
                self._parts[number] = SetRecordPart(
                    revision, self._compute_revisions_in_record_part(number, set())
                )
                self._stale_parts.discard(number)
                if number == 0:
                    self._count = len(self._parts)

    def _compute_revisions_in_record_part(
        self, number: int, batch_rows: Set[RowKey]
    ) -> dict[RowKey, int]:
        """Return the resources and revisions that part `number` of the list should contain.

        `batch_rows` are the resources that are written in the same transaction as the part.
        """
        return {
            row: _SAME_REVISION_AS_RECORD if row in batch_rows else self._revisions[row]
            for row in self._rows[number]
            if (row not in self._deletes if row in batch_rows else row in self._revisions)
        }

    def _build_record_part_write_step(self, number: int, rows: Mapping[RowKey, int]) -> PlanStep:
        name = _format_record_part_secret_name(self._name, number)
        metadata = {"heroctl": "what apply --prune wrote"}
        if number == 0 and len(self._parts) > 1:
            metadata["parts"] = str(len(self._parts))
        body = {
            "kind": "secret",
            "name": name,
            "value": _serialize_resource_revisions(rows),
            "metadata": metadata,
        }
        document = ResourceDocument(f"set {self._name}", "secret", name, body)
        return PlanStep("change", "secret", name, self._parts[number].revision, document)


def _get_row_key(step: PlanStep) -> RowKey:
    return step.kind, step.name


def _format_record_part_secret_name(name: str, number: int) -> str:
    return f"{name}.applied.{number + 1}" if number else f"{name}.applied"


def _serialize_resource_revisions(rows: Mapping[RowKey, int]) -> str:
    by_kind: dict[str, dict[str, int]] = {}
    for (kind, name), revision in sorted(rows.items()):
        by_kind.setdefault(kind, {})[name] = revision
    return json.dumps(by_kind, ensure_ascii=False)
