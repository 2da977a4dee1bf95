"""`heroctl snapshot diff`: compare two archives, or an archive and the live cluster."""

from __future__ import annotations

from base64 import b64decode
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.base.files.temporary_files import temporary_directory
from heroctl_core.errors import Unreachable
from heroctl_core.snapshot.archive import FileKeys, open_archive

from ..backups import archives, possible_loss, saves, states, stored_names
from ..cluster import connection
from ..documents.plan import format_field_change
from ..local import this_machine
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.snapshot.diff import DiffSide, ObjectChange

_LIVE: Final = "live"
_COUNT_ONLY_KIND: Final = "metrics"


@click.command(
    "diff",
    help="Show the differences between two states. A and B are each a snapshot, or `live` for the "
    "cluster's current state. --latest, --at or --before can replace A. Timestamps and statuses "
    "are ignored, and secrets are never shown. Exits with 0 even if there are differences.",
)
@click.argument("before", type=stored_names.ArchiveParamType(), metavar="A", required=False)
@click.argument("after", type=stored_names.ArchiveParamType(), metavar="B", required=False)
@states.add_state_options
@this_machine.data_dir_option
@this_machine.key_file_option
@this_machine.unencrypted_option
@progress.add_progress_option
@connection.add_connection_options
def diff_snapshots(
    addr: str | None,
    before: str | None,
    after: str | None,
    selection: states.StateOptions,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    *,
    unencrypted: bool,
) -> None:
    from heroctl_core.recovery.planning.content import open_diff_side  # This import is slow.
    from heroctl_core.snapshot.diff import diff as compare_states

    machine = this_machine.resolve_local_machine(data_dir, key_files)
    before, after = states.split_arguments(selection, before, after)
    if before is None:
        with suppress(Unreachable):  # A stopped cluster's backups can still be compared.
            machine = states.ignore_foreign_node(machine, addr)
    keys = machine.load_keys()
    with ExitStack() as stack:

        def open_state_to_compare(name: str | None) -> DiffSide:
            file_keys = None
            if name == _LIVE:
                directory = stack.enter_context(temporary_directory())
                name = str(Path(directory, _LIVE))
                summary = saves.save_snapshot(addr, name, data_dir, key_files, with_key=not keys)
                if warning := summary["warning"]:
                    output.warn(warning)
                if file_key := summary.get("file_key"):
                    file_keys = FileKeys.from_file_key(b64decode(file_key))
            if name is None:
                chosen = stack.enter_context(
                    states.provide_selected_archive(None, selection, machine, addr, data_dir)
                )
            else:
                connect = partial(connection.connect, addr, data_dir=data_dir)
                path = stack.enter_context(archives.provide_archive_file(name, connect, machine))
                chosen = states.SelectedArchive(name, path, file_keys)
            opened = open_archive(
                chosen.path, keys, allow_unencrypted=unencrypted, file_keys=chosen.file_keys
            )
            return open_diff_side(stack.enter_context(opened), keys)

        changes = list(compare_states(open_state_to_compare(before), open_state_to_compare(after)))
    listed_changes = sorted(
        (change for change in changes if change.kind != _COUNT_ONLY_KIND),
        key=lambda c: (c.kind, c.name),
    )
    counts = _count_changes_by_kind(changes)
    result = {
        "before": before or str(selection),
        "after": after,
        "counts": counts,
        "changes": [change.to_json() for change in listed_changes],
    }
    possible_loss.print_result(result, text=lambda: _print_differences(listed_changes, counts))


def _count_changes_by_kind(changes: list[ObjectChange]) -> dict[str, dict[str, int]]:
    counts = Counter((change.kind, change.action) for change in changes)
    return {
        kind: {action: counts[kind, action] for action in ("added", "removed", "changed")}
        for kind in sorted({kind for kind, _ in counts})
    }


def _print_differences(changes: list[ObjectChange], counts: dict[str, dict[str, int]]) -> None:
    for change in changes:
        output.print_line(f"{change.action:<7} {change.kind} {change.name}")
        if change.problem is not None:
            output.print_line(f"        {change.problem}")
        for field in change.fields.items():
            output.print_line(f"        {format_field_change(*field)}")
    for kind, numbers in counts.items():
        phrases = (f"{number} {action}" for action, number in numbers.items() if number)
        output.print_line(f"{kind}: {', '.join(phrases)}")
    if not counts:
        output.print_line("no differences")
