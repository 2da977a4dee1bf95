"""Select the objects of a stored state by name or by pattern."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

from ...errors import UsageError
from ...snapshot.diff import KIND_TABLES, DiffSide, build_document
from ...state import saved_copy
from ...state.extensions import PREFIX, TASKS, is_application_table, is_extension
from ...state.permissions import TOKEN_PREFIX
from ...values.permissions import compile_glob

_OWN_SETTINGS_PREFIX: Final = "heroctl/"
# The user data that no pattern selects, by its table and key prefix.
_UNSELECTABLE: Final = {
    ("acl", TOKEN_PREFIX): "tokens",
    (TASKS, ""): "tasks",
    ("metrics", ""): "metrics",
    (KIND_TABLES["setting"][0], _OWN_SETTINGS_PREFIX): f"settings under {_OWN_SETTINGS_PREFIX}",
}


@dataclass(frozen=True, slots=True)
class ObjectSelector:
    """A kind, and a name or a pattern in the syntax of access rules. None selects every name."""

    kind: str
    name: str | None = None

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse KIND/NAME or ext-NAME/KEY. Raises UsageError."""
        kind, _, name = text.partition("/")
        hint = f"use KIND/NAME; the kinds are {', '.join(KIND_TABLES)} and {PREFIX}NAME"
        if is_extension(kind) and not is_application_table(kind):
            raise UsageError(f"{kind} is a table of HeroCtl itself, not an extension", hint=hint)
        if not (kind in KIND_TABLES or is_extension(kind)) or not name:
            raise UsageError(f"{text} is not a valid object name", hint=hint)
        return cls(kind, name)

    def select(self, names: Collection[str]) -> list[str]:
        """Return the selected names, sorted. Names may contain wildcards, so an exact one wins.

        The settings under `heroctl/` control what runs now, so only their exact names select them.
        """
        if self.name is not None and self.name in names:
            return [self.name]
        if self.kind == "setting":
            names = [name for name in names if not name.startswith(_OWN_SETTINGS_PREFIX)]
        return sorted(names if self.name is None else filter(compile_glob(self.name), names))


def select_every_kind(side: DiffSide) -> tuple[list[ObjectSelector], list[str]]:
    """Return a selector for each kind, and descriptions of the user data that they leave out."""
    tables = sorted(filter(is_application_table, side.kinds))
    copies = [table for table in tables if _is_saved_copy(side, table)]
    omitted = [
        description
        for (table, prefix), description in _UNSELECTABLE.items()
        if table in side.kinds and any(key.startswith(prefix) for key, _ in side.rows(table))
    ]
    omitted += [f"the data of snapshot hooks {table.removeprefix(PREFIX)}" for table in copies]
    kinds = [kind for kind in (*KIND_TABLES, *tables) if kind not in copies]
    return [*map(ObjectSelector, kinds)], omitted


def select_documents(
    side: DiffSide,
    selectors: Sequence[ObjectSelector],
    versions: Mapping[str, int],
    find_unwanted: Callable[[str, list[str]], Collection[str]],
) -> dict[ObjectSelector, list[dict[str, Any]]]:
    """Return the documents of each selector that matches anything.

    `find_unwanted` takes a kind and the matching names, and returns those to leave undecoded.

    The document of an extension's row has its bytes as `row`, and its table's entry in `versions`.

    Raises:
        UsageError: A selector names the data of snapshot hooks.
    """
    kinds = dict.fromkeys(selector.kind for selector in selectors)
    for kind in filter(is_application_table, kinds):
        if _is_saved_copy(side, kind):
            raise UsageError(
                f"{kind} is the data of snapshot hooks, whose rows cannot be restored one by one",
                hint="restore the whole state; see: heroctl snapshot restore --help",
            )
    selected: dict[ObjectSelector, list[dict[str, Any]]] = {}

    def build(kind: str, name: str, row: bytes) -> dict[str, Any]:
        if kind in KIND_TABLES:
            return build_document(side, kind, name, row)
        return {"kind": kind, "name": name, "row": row, "version": versions[kind]}

    for kind in kinds:
        rows = dict(_list_rows(side, kind))
        matches = {each: each.select(rows) for each in selectors if each.kind == kind}
        unwanted = find_unwanted(kind, sorted(set().union(*matches.values())))
        for selector in filter(matches.get, matches):
            names = (name for name in matches[selector] if name not in unwanted)
            selected[selector] = [build(kind, name, rows[name]) for name in names]
    return {selector: selected[selector] for selector in selectors if selector in selected}


def _is_saved_copy(side: DiffSide, table: str) -> bool:
    """Check whether a table holds the data of snapshot hooks. Others may use the same keys."""
    is_saving = False
    has_other_keys = False
    for key, row in _list_rows(side, table):
        if key == saved_copy.HEAD and saved_copy.decode_head(row) is not None:
            return True
        is_saving |= key == saved_copy.OUTDATED
        has_other_keys |= key == saved_copy.HEAD or not saved_copy.is_copy_key(key)
    return is_saving and not has_other_keys  # The first save has no head until it is complete.


def _list_rows(side: DiffSide, kind: str) -> Iterator[tuple[str, bytes]]:
    table, prefix = KIND_TABLES.get(kind, (kind, ""))
    for key, row in side.rows(table) if table in side.kinds else ():
        if key.startswith(prefix):
            yield key.removeprefix(prefix), row
