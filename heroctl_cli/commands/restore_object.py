"""`heroctl snapshot restore-object`: some objects of an archive back, as an ordinary write."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.formatting import as_last_argument, counted
from heroctl_core.errors import CommandRejected, HeroctlError, UsageError
from heroctl_core.snapshot.archive import open_archive

from ..backups import archives, states, stored_names
from ..cluster import connection, local
from ..documents.reading import KINDS, Document
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.recovery.objects import ObjectSelector


@click.command(
    "restore-object",
    help="Bring objects of FILE back, as in job/web or 'job/shop-*'. The rest stays. "
    f"{archives.FILE}",
)
@click.argument("file", type=stored_names.File(allow_dash=True), required=False)
@click.argument("object_", metavar="KIND/NAME", required=False)
@click.argument("more", metavar="[KIND/NAME]...", nargs=-1)
@states.options
@click.option(
    "--deleted",
    is_flag=True,
    help="Restore only objects that no longer exist; without KIND/NAME, those of every kind.",
)
@click.option("--yes", is_flag=True, help="Do not ask before restoring a pattern or --deleted.")
@click.option("--dry-run", is_flag=True, help="Show what would change, write nothing.")
@local.key_file_option
@local.unencrypted_option
@progress.option
@connection.online
def restore_object(
    addr: str | None,
    file: str | None,
    object_: str | None,
    more: tuple[str, ...],
    moment: states.Moment,
    key_files: tuple[Path, ...],
    *,
    deleted: bool,
    yes: bool,
    dry_run: bool,
    unencrypted: bool,
) -> None:
    # not for the other commands of the group: a restore is in a hurry
    from heroctl_core.recovery.objects import ObjectSelector

    from ..documents import applying

    file, objects = _named(moment, (file, object_, *more), deleted=deleted)
    selectors = [ObjectSelector.parse(each) for each in objects]
    documents = _found(addr, file, moment, selectors, key_files, unencrypted=unencrypted)
    is_bulk = deleted or {f"{each.kind}/{each.name}" for each in documents} != set(objects)
    with connection.connect(addr) as client:
        plan = applying.plan_missing if deleted else applying.plan_steps
        steps = plan(client, documents)
        writes = applying.to_do(steps)
        for step in writes if is_bulk else steps:
            output.say(str(step))
        if is_bulk and writes:
            applying.check(client, steps)
            output.confirm(f"restore {counted(len(writes), 'object')}?", yes=yes or dry_run)
        done = applying.Done()
        try:
            if not dry_run:
                applying.execute(client, steps, done)
        except HeroctlError:
            if done.rows:
                output.warn(f"{len(done.rows)} of {len(writes)} objects were restored")
            raise
    revisions = [done.rows.get((step.kind, step.name)) for step in steps]
    told = [
        {**step.to_json(), "revision": revision, "dry_run": dry_run}
        for step, revision in zip(steps, revisions, strict=True)
    ]

    def text() -> None:
        if not steps:
            output.line("nothing to restore: none of these objects has been deleted")
        for step, revision in zip(steps, revisions, strict=True):
            word = f"restored, revision {revision}" if revision else "nothing was changed"
            output.line(f"{step.kind} {step.name}: {word}")

    output.emit(told if is_bulk or len(told) > 1 else told[0], text=text)


def _named(
    moment: states.Moment, words: Iterable[str | None], *, deleted: bool
) -> tuple[str | None, Sequence[str]]:
    """The FILE, None where a moment stands in its place, and the objects."""
    given = [word for word in words if word is not None]
    if not given and not deleted:
        raise UsageError("an argument is missing", hint="--help shows which")
    if moment.latest or moment.at is not None or moment.before is not None:
        # A FILE is followed by an object, so a single word is an object even if it is mistyped.
        has_file = len(given) > 1 and given[0].partition("/")[0] not in KINDS
    else:
        has_file = len(given) > (0 if deleted else 1)
    file = given.pop(0) if has_file else None
    states.refuse_both(file, moment)
    return file, list(dict.fromkeys(given))


def _found(
    addr: str | None,
    file: str | None,
    moment: states.Moment,
    selectors: Sequence[ObjectSelector],
    key_files: tuple[Path, ...],
    *,
    unencrypted: bool,
) -> list[Document]:
    """Return the selected objects of the archive, or all of them if there are no selectors.

    Raises CommandRejected not_found for a selector that matches nothing.
    """
    from heroctl_core.recovery.content import side_of  # loads half of the library
    from heroctl_core.recovery.objects import EVERY_OBJECT, select_documents

    here = local.resolve(None, key_files)
    keys = here.keys()
    with (
        states.as_file(file, moment, here, addr) as chosen,
        open_archive(
            chosen.path, keys, allow_unencrypted=unencrypted, file_keys=chosen.file_keys
        ) as archive,
    ):
        selected = select_documents(side_of(archive, keys), selectors or EVERY_OBJECT)
    source = file or chosen.name
    for selector in selectors:
        if not selected[selector]:
            raise CommandRejected(
                "not_found",
                f"{source} has no {selector.kind} {selector.name}",
                hint="what it has and the cluster has not: "
                f"heroctl snapshot diff live {as_last_argument(file)}"
                if file
                else "heroctl snapshot diff shows what it has, with the same options and live",
            )
    bodies = {(body["kind"], body["name"]): body for each in selected.values() for body in each}
    return [Document(source, kind, name, body) for (kind, name), body in bodies.items()]
