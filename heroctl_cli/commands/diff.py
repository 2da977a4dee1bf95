"""`heroctl snapshot diff`: what differs between two archives, or an archive and the cluster."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.snapshot.archive import open_archive

from ..backups import archives, saves, states, stored_names
from ..cluster import connection, local
from ..documents.plan import changed
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.snapshot.diff import Change, Side

_LIVE: Final = "live"
_COUNTED: Final = "metrics"


@click.command(
    "diff",
    help="What B has that A has not, and the other way round. Each is a file, or `live` for the "
    "cluster as it is. --latest, --at and --before stand in the place of A.",
)
@click.argument("before", type=stored_names.File(), metavar="A", required=False)
@click.argument("after", type=stored_names.File(), metavar="B", required=False)
@states.options
@local.data_dir_option
@local.key_file_option
@local.unencrypted_option
@progress.option
@connection.online
def diff(
    addr: str | None,
    before: str | None,
    after: str | None,
    moment: states.Moment,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    *,
    unencrypted: bool,
) -> None:
    from heroctl_core.recovery.content import side_of  # loads half of the library
    from heroctl_core.snapshot.diff import diff as differing

    here = local.resolve(data_dir, key_files)
    keys = here.keys()
    before, after = states.shifted(moment, before, after)
    with ExitStack() as stack:

        def side(name: str | None) -> Side:
            if name == _LIVE:
                folder = stack.enter_context(TemporaryDirectory(prefix="heroctl-"))
                name = str(Path(folder, _LIVE))
                saves.save(addr, name, data_dir, key_files)
            if name is None:
                chosen = stack.enter_context(states.as_file(None, moment, here, addr, data_dir))
            else:
                chosen = states.Chosen(name, stack.enter_context(archives.as_file(name)))
            opened = open_archive(
                chosen.path, keys, allow_unencrypted=unencrypted, file_keys=chosen.file_keys
            )
            return side_of(stack.enter_context(opened), keys)

        changes = list(differing(side(before), side(after)))
    shown = sorted(
        (change for change in changes if change.kind != _COUNTED), key=lambda c: (c.kind, c.name)
    )
    counts = _by_kind(changes)
    found = {
        "before": before or str(moment),
        "after": after,
        "counts": counts,
        "changes": [change.to_json() for change in shown],
    }
    output.emit(found, text=lambda: _tell(shown, counts))


def _by_kind(changes: list[Change]) -> dict[str, dict[str, int]]:
    """Kind → how many were added, removed and changed; only kinds that differ."""
    counts = Counter((change.kind, change.action) for change in changes)
    return {
        kind: {action: counts[kind, action] for action in ("added", "removed", "changed")}
        for kind in sorted({kind for kind, _ in counts})
    }


def _tell(changes: list[Change], counts: dict[str, dict[str, int]]) -> None:
    for change in changes:
        output.line(f"{change.action:<7} {change.kind} {change.name}")
        if change.problem is not None:
            output.line(f"        {change.problem}")
        for field in change.fields.items():
            output.line(f"        {changed(*field)}")
    for kind, numbers in counts.items():
        told = (f"{number} {action}" for action, number in numbers.items() if number)
        output.line(f"{kind}: {', '.join(told)}")
    if not counts:
        output.line("no differences")
