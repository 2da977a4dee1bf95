"""`heroctl snapshot restore-object`: restore selected objects with ordinary writes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.formatting import format_count, quote_last_argument
from heroctl_core.errors import CommandRejected, HeroctlError, OutcomeUnknown, UsageError
from heroctl_core.snapshot.archive import open_archive

from ..backups import archives, possible_loss, states, stored_names
from ..cluster import connection
from ..cluster.rows import find_readable_names
from ..documents.extension_rows import is_row_kind
from ..documents.reading import KINDS, ResourceDocument
from ..local import this_machine
from ..terminal import output, progress
from ..terminal.sections import RestoreCommand

if TYPE_CHECKING:
    from heroctl_core.recovery.planning.objects import ObjectSelector

    from ..documents.plan import PlanStep


@click.command(
    "restore-object",
    cls=RestoreCommand,
    help="Restore individual objects from a backup. Select them as job/web or 'job/shop-*', "
    "and the rows of an extension as ext-NAME/KEY. "
    "Patterns use `*`, `?` and `[abc]`, and `*` also matches a slash. Settings under heroctl/ need "
    "their exact names. Nothing is written if a pattern matches nothing or a permission is "
    "missing. "
    f"All other objects are left unchanged. {archives.FILE_HELP}",
)
@click.argument("file", type=stored_names.ArchiveParamType(allow_dash=True), required=False)
@click.argument("object_", metavar="KIND/NAME", required=False)
@click.argument("more", metavar="[KIND/NAME]...", nargs=-1)
@states.add_state_options
@click.option(
    "--deleted",
    is_flag=True,
    help="Restore only objects that no longer exist; without KIND/NAME, those of every kind, "
    "including the rows of extensions.",
)
@click.option("--yes", is_flag=True, help="Do not ask before restoring a pattern or --deleted.")
@click.option("--dry-run", is_flag=True, help="Print the plan without changing anything.")
@this_machine.key_file_option
@this_machine.unencrypted_option
@progress.add_progress_option
@connection.add_connection_options
def restore_object(
    addr: str | None,
    file: str | None,
    object_: str | None,
    more: tuple[str, ...],
    selection: states.StateOptions,
    key_files: tuple[Path, ...],
    *,
    deleted: bool,
    yes: bool,
    dry_run: bool,
    unencrypted: bool,
) -> None:
    # Imported here so that the group's other commands, especially restore, start faster.
    from heroctl_core.recovery.planning.objects import ObjectSelector

    from ..documents import applying, restoring

    file, objects = _split_file_and_object_selectors(
        selection, (file, object_, *more), deleted=deleted
    )
    selectors = [ObjectSelector.parse(item) for item in objects]
    documents, omitted = _load_selected_objects_from_archive(
        addr, file, selection, selectors, key_files, unencrypted=unencrypted, deleted=deleted
    )
    is_bulk = deleted or {f"{item.kind}/{item.name}" for item in documents} != set(objects)
    with connection.connect(addr) as client:
        steps = restoring.plan_restore(client, documents, objects, only_deleted=deleted)
        writes = applying.select_write_steps(steps)
        _print_plan(writes if is_bulk else steps, omitted)
        restoring.validate_restore(client, steps, objects)
        if is_bulk and writes:
            output.confirm(f"restore {format_count(len(writes), 'object')}?", yes=yes or dry_run)
        applied = applying.ApplyResult()
        try:
            if not dry_run:
                applying.confirm_unchanged(client, steps)
                applying.execute_plan(client, steps, applied)
        except (KeyboardInterrupt, OutcomeUnknown) as error:  # A write may be in flight.
            if isinstance(error, OutcomeUnknown):
                error.hint = "the last write may have been applied"
            if not dry_run:
                output.warn(
                    f"at least {len(applied.rows)} of {len(writes)} objects were restored: "
                    "repeat the command to finish"
                )
            raise
        except HeroctlError as error:
            if error.reason == "conflict":
                error.hint = "it was changed after the plan was made: repeat the command"
            if applied.rows:
                output.warn(f"{len(applied.rows)} of {len(writes)} objects were restored")
            raise
    revisions = [applied.rows.get((step.kind, step.name)) for step in steps]
    results = [
        {**step.to_json(), "revision": revision, "dry_run": dry_run}
        for step, revision in zip(steps, revisions, strict=True)
    ]

    def print_restored_objects() -> None:
        if not steps:
            output.print_line("nothing to restore: none of these objects has been deleted")
        for step, revision in zip(steps, revisions, strict=True):
            outcome = f"restored, revision {revision}" if revision else "nothing was changed"
            output.print_line(f"{step.kind} {step.name}: {outcome}")

    possible_loss.print_result(
        results if is_bulk or len(results) > 1 else results[0], text=print_restored_objects
    )


def _print_plan(steps: Sequence[PlanStep], omitted: Sequence[str]) -> None:
    for step in steps:
        output.print_notice(str(step))
    tables = {step.kind for step in steps if is_row_kind(step.kind) and step.action != "unchanged"}
    if tables:
        output.print_prose(
            f"the rows of {', '.join(sorted(tables))} are written as the backup has them, "
            "without a call of apply",
            err=True,
        )
    if omitted:
        output.print_prose(f"--deleted leaves out: {', '.join(omitted)}", err=True)


def _split_file_and_object_selectors(
    selection: states.StateOptions, arguments: Iterable[str | None], *, deleted: bool
) -> tuple[str | None, Sequence[str]]:
    """Split the arguments into FILE and object selectors.

    FILE is None if --latest, --at or --before is used instead.
    """
    positional = [argument for argument in arguments if argument is not None]
    if not positional and not deleted:
        raise UsageError("KIND/NAME is missing", hint="see: heroctl snapshot restore-object --help")
    if selection.latest or selection.at is not None or selection.before is not None:
        # A FILE is followed by an object, so a single word is an object even if it is mistyped.
        has_file = len(positional) > 1 and not _names_object(positional[0])
    else:
        has_file = len(positional) > (0 if deleted else 1)
    file = positional.pop(0) if has_file else None
    states.require_one_archive_source(file, selection)
    return file, list(dict.fromkeys(positional))


def _names_object(argument: str) -> bool:
    kind, slash, _ = argument.partition("/")
    return kind in KINDS or (is_row_kind(kind) and bool(slash))


def _load_selected_objects_from_archive(
    addr: str | None,
    file: str | None,
    selection: states.StateOptions,
    selectors: Sequence[ObjectSelector],
    key_files: tuple[Path, ...],
    *,
    unencrypted: bool,
    deleted: bool,
) -> tuple[list[ResourceDocument], list[str]]:
    """Return the selected objects of the archive, and descriptions of what was left out.

    Without selectors, every object is selected that can be. Only then is anything left out.
    With `deleted`, objects that are known to exist are not selected.

    Raises CommandRejected not_found for a selector that matches nothing.
    """
    from heroctl_core.recovery.planning.content import open_diff_side  # This import is slow.
    from heroctl_core.recovery.planning.objects import select_documents, select_every_kind

    from ..documents.applying import RESTORED_META

    def find_unwanted(kind: str, names: list[str]) -> set[str]:
        if deleted and names:
            # The plan reads what remains, and explains a refusal.
            with connection.connect(addr) as client, suppress(CommandRejected):
                return find_readable_names(client, kind, names)
        return set()

    machine = this_machine.resolve_local_machine(None, key_files)
    if file is None:
        machine = states.ignore_foreign_node(machine, addr)
    keys = machine.load_keys()
    with (
        states.provide_selected_archive(file, selection, machine, addr) as chosen,
        open_archive(
            chosen.path, keys, allow_unencrypted=unencrypted, file_keys=chosen.file_keys
        ) as archive,
    ):
        side = open_diff_side(archive, keys)
        wanted, omitted = (selectors, []) if selectors else select_every_kind(side)
        versions = {section.name: section.schema_version for section in archive.manifest.sections}
        selected = select_documents(side, wanted, versions, find_unwanted)
    source = file or chosen.name
    for selector in selectors:
        if selector not in selected:
            raise CommandRejected(
                "not_found",
                f"{source} has no {selector.kind} {selector.name}",
                hint="to compare it with the cluster: "
                f"heroctl snapshot diff live {quote_last_argument(file)}"
                if file
                else "to compare it with the cluster, run heroctl snapshot diff live with the same "
                "options",
            )
    bodies = {
        (body["kind"], body["name"]): body for matches in selected.values() for body in matches
    }
    for (kind, _), body in bodies.items():
        if kind == "policy":
            body["meta"] = RESTORED_META
    return [ResourceDocument(source, *key, body) for key, body in bodies.items()], omitted
