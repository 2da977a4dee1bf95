"""Find the exported types that programs only receive, and the call that returns each."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import heroctl_core

from .python_entries import DocEntry

# The signatures of these calls do not name their results, or name them only through an alias.
_UNNAMED_RESULTS: Final = {
    "cp.RESOURCES.get": "JobStatus Node IngressRoute Task Policy Role Token",
    "ControlPlane.submit": "Applied Rejected",
}
# Calls return these too, but programs also construct them.
_CONSTRUCTED: Final = ("Rule", "SnapshotHooks", "RestoreOptions", "RetentionPolicy")


def group_result_types(
    sections: Mapping[str, Sequence[DocEntry]], excluded: Collection[str]
) -> dict[str, list[str]]:
    """Return the types of each call's result and of its fields, by the call's title.

    Each type is listed once: under the first call that returns it, or else that contains it.
    The calls of a node come before those of the clients.
    """
    remaining = set(heroctl_core.__all__) - {*excluded, *_CONSTRUCTED, "__version__"}

    def take(annotation: str) -> list[str]:
        found = [
            name for name in dict.fromkeys(re.findall(r"\w+", annotation)) if name in remaining
        ]
        remaining.difference_update(found)
        return found

    calls = [entry for entries in sections.values() for entry in entries if "(" in entry.signature]
    calls.sort(
        key=lambda call: (
            not call.title.startswith(("cp.", "ControlPlane.")),
            "Async" in call.title,
        )
    )
    groups = {
        call.title: take(
            f"{call.signature.partition(') -> ')[2]} {_UNNAMED_RESULTS.get(call.title, '')}"
        )
        for call in calls
    }
    for group in groups.values():
        for name in group:  # The list grows, so that nested types are visited too.
            if name in sections:
                group.extend(take(" ".join(item.declaration for item in sections[name][0].items)))
    return {title: group for title, group in groups.items() if group}
