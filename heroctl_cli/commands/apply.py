"""`heroctl apply`: makes the cluster what the documents of a folder say; the plan comes first."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from heroctl_core.base.formatting import counted, in_command
from heroctl_core.client.http_client import Client
from heroctl_core.errors import HeroctlError, OutcomeUnknown, UsageError

from ..cluster import connection
from ..documents import applying, owned, reading, records
from ..documents.plan import Step
from ..terminal import output, progress

_DONE: Final = {
    "create": "created",
    "change": "changed",
    "adopt": "adopted",
    "delete": "deleted",
    "unchanged": "unchanged",
}
_CREATED_SHOWN: Final = 20


@click.command("apply", help="Create and change what the documents of a file or folder say.")
@reading.source_option(metavar="DIR|FILE|-")
@click.option("--dry-run", is_flag=True, help="Show the plan and write nothing.")
@click.option(
    "--prune",
    "set_name",
    is_flag=False,
    flag_value="",  # or the next option would be the name
    metavar="SET",
    help="Remember the rows under this name; delete those that are not in the folder any more.",
)
@click.option("--yes", is_flag=True, help="Delete without asking.")
@progress.option
@connection.online
def command(
    addr: str | None, sources: tuple[str, ...], set_name: str | None, *, dry_run: bool, yes: bool
) -> None:
    if set_name == "":
        name = Path(sources[0]).resolve().stem.strip("-") or "shop"
        hint = f"give what is applied here any name, always the same: --prune {in_command(name)}"
        raise UsageError("--prune needs the name of a set", hint=hint)
    found = reading.read(sources, progress=progress.shown("read", unit="documents"))
    with connection.connect(addr) as client:
        record = _record(client, set_name, found) if set_name else None
        with progress.shown("compare", len(found.documents), unit="rows") as told:
            steps = applying.plan_steps(client, found.documents, record, found.unread, told)
        with progress.shown("check", len(applying.to_do(steps)), unit="rows") as told:
            applying.check(client, steps, record, told)
        if dry_run:
            _tell(found, steps, applying.Done(), dry_run=True)
            return
        _show(steps)
        if yes and record:
            owned.refuse_other_folder(record, steps)
        _confirm(steps, yes=yes)
        _apply(client, found, steps, record)


def _record(client: Client, name: str, found: reading.Found) -> records.Owned:
    rows = {(document.kind, document.name) for document in found.documents}
    return records.read(client, name, rows)


def _show(steps: Sequence[Step]) -> None:
    """The plan, on its way to being done. Of a folder that is new here the count is enough."""
    created = sum(step.action == "create" for step in steps)
    hidden = {"unchanged"} if created <= _CREATED_SHOWN else {"unchanged", "create"}
    for step in steps:
        if step.action not in hidden:
            output.say(str(step))


def _confirm(steps: Sequence[Step], *, yes: bool) -> None:
    deleted = sum(step.action == "delete" for step in steps)
    if deleted:
        output.confirm(f"delete {counted(deleted, 'row')}?", yes=yes)


def _apply(
    client: Client, found: reading.Found, steps: Sequence[Step], record: records.Owned | None
) -> None:
    """Does the steps. What was written before an error is told too: it may be a new token, which
    is never shown again."""
    done = applying.Done()
    try:
        with progress.shown("write", len(applying.to_do(steps)), unit="rows") as told:
            applying.execute(client, steps, done, record, told)
    except HeroctlError as error:
        _say_what_is_left(steps, done, is_known=not isinstance(error, OutcomeUnknown))
        raise
    except KeyboardInterrupt:  # a write may be under way
        _say_what_is_left(steps, done, is_known=False)
        output.say("apply it again for the rest")
        raise
    finally:
        shown = [s for s in steps if s.action == "unchanged" or (s.kind, s.name) in done.rows]
        _tell(found, shown, done)


def _say_what_is_left(steps: Sequence[Step], done: applying.Done, *, is_known: bool) -> None:
    """What an error kept from being written; what was written is the result."""
    left = [s for s in applying.to_do(steps) if (s.kind, s.name) not in done.rows]
    if is_known and not done.rows:
        output.say("nothing was written")
    else:
        output.say(f"{'' if is_known else 'perhaps '}not written: {_counts(left)}")


def _tell(
    found: reading.Found, steps: Sequence[Step], done: applying.Done, *, dry_run: bool = False
) -> None:
    changes = [step for step in steps if step.action != "unchanged"]

    def text() -> None:
        for name, token in done.tokens.items():
            output.line(f"token {name}: {token}")
        if dry_run:
            for step in changes:
                output.line(str(step))
        for action, word in _DONE.items():
            those = [step for step in steps if step.action == action]
            if those and (action == "unchanged" or not dry_run):
                output.line(f"{word}: {_counts(those)}")

    told = {
        "dry_run": dry_run,
        "changes": [step.to_json() for step in changes],
        "unchanged": len(steps) - len(changes),
        "tokens": done.tokens,
        "files": found.files,
        "skipped": [{"file": each.file, "why": each.why} for each in found.skipped],
    }
    output.emit(told, text=text)


def _counts(steps: Sequence[Step]) -> str:
    """As in 2 jobs, 1 secret."""
    one = {"ingress": "ingress route", "metrics": "metric series"}
    kinds = Counter(step.kind for step in steps)
    return ", ".join(counted(kinds[k], one.get(k, k), reading.PLURALS[k]) for k in kinds)
