"""`heroctl snapshot restore-object`: some objects of an archive back, as an ordinary write."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

import click

from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.words import as_last_argument

from ..backups import archives, states, stored_names
from ..cluster import connection, local
from ..documents.reading import KINDS, Document
from ..terminal import output, progress


@click.command(
    "restore-object",
    help=f"Bring objects of FILE back, as in job/web. The rest stays. {archives.FILE}",
)
@click.argument("file", type=stored_names.File(allow_dash=True), required=False)
@click.argument("object_", metavar="KIND/NAME", required=False)
@click.argument("more", metavar="[KIND/NAME]...", nargs=-1)
@states.options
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
    dry_run: bool,
    unencrypted: bool,
) -> None:
    # not for the other commands of the group: a restore is in a hurry
    from ..documents import applying

    file, objects = _named(moment, (file, object_, *more))
    documents = _found(addr, file, moment, objects, key_files, unencrypted=unencrypted)
    with connection.connect(addr) as client:
        steps = applying.plan_steps(client, documents)
        for step in steps:
            output.say(str(step))
        done = applying.Done()
        if not dry_run:
            applying.execute(client, steps, done)
    revisions = [done.rows.get((step.kind, step.name)) for step in steps]
    told = [
        {**step.to_json(), "revision": revision, "dry_run": dry_run}
        for step, revision in zip(steps, revisions, strict=True)
    ]

    def text() -> None:
        for step, revision in zip(steps, revisions, strict=True):
            word = f"restored, revision {revision}" if revision else "nothing was changed"
            output.line(f"{step.kind} {step.name}: {word}")

    output.emit(told if len(told) > 1 else told[0], text=text)


def _named(moment: states.Moment, words: Iterable[str | None]) -> tuple[str | None, Sequence[str]]:
    """The FILE, None where a moment stands in its place, and the objects."""
    given = [word for word in words if word is not None]
    if not given:
        raise UsageError("an argument is missing", hint="--help shows which")
    is_stored = moment.latest or moment.at is not None or moment.before is not None
    is_object = given[0].partition("/")[0] in KINDS if is_stored else len(given) == 1
    file = None if is_object else given.pop(0)
    states.refuse_both(file, moment)
    return file, list(dict.fromkeys(given))


def _found(
    addr: str | None,
    file: str | None,
    moment: states.Moment,
    objects: Sequence[str],
    key_files: tuple[Path, ...],
    *,
    unencrypted: bool,
) -> list[Document]:
    """The objects in the archive; CommandRejected not_found when it lacks one."""
    from heroctl_core.recovery.content import side_of  # loads half of the library
    from heroctl_core.snapshot.diff import PLACES, document_of

    for each in objects:
        kind, _, name = each.partition("/")
        if kind not in PLACES or not name:
            hint = f"KIND/NAME; the kinds are {', '.join(PLACES)}"
            raise UsageError(f"{each} is no object", hint=hint)
    here = local.resolve(None, key_files)
    keys = here.keys()
    found = []
    with (
        states.as_file(file, moment, here, addr) as chosen,
        open_archive(
            chosen.path, keys, allow_unencrypted=unencrypted, file_keys=chosen.file_keys
        ) as archive,
    ):
        for kind, _, name in (each.partition("/") for each in objects):
            body = document_of(side_of(archive, keys), kind, name)
            if body is None:
                raise CommandRejected(
                    "not_found",
                    f"{file or chosen.name} has no {kind} {name}",
                    hint="what it has and the cluster has not: "
                    f"heroctl snapshot diff live {as_last_argument(file)}"
                    if file
                    else "heroctl snapshot diff shows what it has, with the same options and live",
                )
            found.append(Document(file or chosen.name, kind, name, body))
    return found
