"""Saves the state into a file: by the node that answers, else from the stopped folder; and runs
backups as the schedule does."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryFile, gettempdir
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click

from heroctl_core.base.files import AtomicFile, faults
from heroctl_core.base.formatting import counted
from heroctl_core.catalogue.backup_records import LOCAL
from heroctl_core.client.http_client import Client, Received, Sink, path_of
from heroctl_core.client.wire import error_of
from heroctl_core.errors import Damaged, Interrupted, NotApplied, PartialCopy, Unreachable
from heroctl_core.snapshot.archive import outline

from ..cluster import connection, local
from ..terminal import output, progress
from . import archives

if TYPE_CHECKING:
    from heroctl_core.node.offline import Local

_POLL_S: Final = 0.25
_BEGIN_TIMEOUT_S: Final = 30.0  # a new leader may have to be elected first
_STALL_TIMEOUT_S: Final = 60.0  # after half of that the leader makes another backup


def save(
    addr: str | None,
    file: str,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    *,
    overwrite: bool = False,
    unencrypted: bool = False,
    upload: bool = False,
    include_uncommitted: bool = False,
) -> Mapping[str, Any]:
    """What is in the archive that is now in `file`; warns of what may be missing. With `upload`
    also its copies, when each destination has one or did not take it."""
    try:
        client = connection.connect(addr, data_dir=data_dir)
    except Unreachable:
        here = local.resolve(data_dir, key_files)
        if connection.is_elsewhere(addr) or upload or not here.has_node:
            raise
        output.say(f"no node answers: saving from the stopped folder {here.data_dir}")
        summary: Mapping[str, Any] = _save_offline(
            here.stopped(),
            file,
            overwrite=overwrite,
            encrypted=not unencrypted,
            include_uncommitted=include_uncommitted,
        )
    else:
        with client:
            summary = _save_online(
                client, file, overwrite=overwrite, unencrypted=unencrypted, upload=upload
            )
            if upload:
                summary = _uploaded(client, summary)
    if summary["stale"]:
        output.warn("no quorum: this is the copy of one node; later writes may be missing")
    if summary.get("warning"):  # a node of an older release says nothing
        output.warn(summary["warning"])
    return summary


def _uploaded(client: Client, summary: Mapping[str, Any]) -> Mapping[str, Any]:
    """The summary with the copies at all destinations in the place of the run."""
    told = dict(summary)
    name = told.pop("run", None)
    run = ended(client, name) if name else {"copies": {}, "stalled": "there is no quorum"}
    return {**told, "copies": run["copies"], "stalled": run["stalled"]}


def _save_online(
    client: Client, file: str, *, overwrite: bool, unencrypted: bool, upload: bool
) -> Mapping[str, Any]:
    """What the node says about the archive, which is in `file` once it was found whole here."""

    def receive(sink: Sink) -> Received:
        query = {"unencrypted": unencrypted or None, "upload": upload or None}
        with progress.shown("save") as bar:
            return client.download(path_of("snapshot"), query, bar.counted(sink), bar.expect)

    if file == "-":
        with faults(gettempdir()), TemporaryFile() as spool:
            received = receive(spool)
            spool.flush()
            summary = _checked(received, spool.fileno())
            spool.seek(0)
            with _stdout() as pipe:
                shutil.copyfileobj(spool, pipe)
            return summary
    archives.refuse_data_folder(file)
    with AtomicFile(file, overwrite=overwrite) as target:
        return _checked(receive(target), target.fd)


@contextmanager
def _stdout() -> Iterator[BinaryIO]:
    """Stdout for an archive: unlike text it is of no use to a reader that leaves early."""
    with faults("<stdout>"), open(sys.stdout.fileno(), "wb", closefd=False) as pipe:
        yield pipe


def _checked(received: Received, descriptor: int) -> dict[str, Any]:
    check(received, descriptor)
    return {**received.summary, "size_bytes": received.size_bytes, "sha256": received.sha256}


def _save_offline(
    stopped: Local, file: str, *, overwrite: bool, encrypted: bool, include_uncommitted: bool
) -> dict[str, Any]:
    """The summary of an archive of the stopped folder."""
    from heroctl_core.node import offline
    from heroctl_core.server import wire

    with _stdout() if file == "-" else nullcontext(file) as target:
        done = offline.save(
            stopped,
            target,
            include_uncommitted=include_uncommitted,
            encrypted=encrypted,
            overwrite=overwrite,
        )
    if done.uncommitted:
        found = counted(done.uncommitted, "log entry", "log entries")
        which = "in it" if include_uncommitted else "not in it (--include-uncommitted)"
        output.warn(f"not seen committed, and {which}: {found}")
    summary = wire.summarize_snapshot(done.snapshot)
    if (unapplied := done.unapplied) is not None:
        summary["unapplied"] = {
            "first_index": unapplied.first_index,
            "last_index": unapplied.last_index,
            "error": unapplied.error.message,
        }
    return summary


def check(received: Received, descriptor: int) -> None:
    """Damaged unless the file here is the one that the node verified, sums included."""
    found = outline(descriptor)
    if found.sha256 != received.sha256:
        raise Damaged(f"the file has the sha256 {found.sha256}, the node sent {received.sha256}")


@click.command("run", help="Make a backup now; ends when every destination has its copy.")
@click.option(
    "--accept-older",
    is_flag=True,
    help="Also when the newest backup has a newer state than the cluster.",
)
@progress.option
@connection.online
def run(addr: str | None, *, accept_older: bool) -> None:
    with connection.connect(addr) as client:
        try:
            asked = client.write("POST", "/v1/backup/runs", {"accept_older": accept_older}).body
            done = ended(client, asked["name"])
        except KeyboardInterrupt as stop:
            hint = "a backup that has begun goes on: heroctl backup status"
            raise Interrupted("interrupted", hint=hint) from stop
    output.emit(done, text=lambda: _tell(done))
    check_run(done)


def ended(client: Client, name: str) -> dict[str, Any]:
    """The run when each destination has its copy, or did not take it."""
    with progress.shown("backup") as bar:
        return _wait(client, name, bar)


def check_run(done: Mapping[str, Any]) -> None:
    """PartialCopy unless all copies of a run are good; without a quorum there are none."""
    failed = [place for place, copy in done["copies"].items() if copy["state"] != "ok"]
    if failed or not done["copies"]:
        why = f": {done['stalled']}" if done["stalled"] else ""
        raise PartialCopy(
            f"the backup is saved, but not at {', '.join(failed) or 'any destination'}{why}",
            hint="what is pending is tried again by itself: see heroctl backup status",
        )


def _wait(client: Client, name: str, bar: progress.Progress) -> dict[str, Any]:
    """The run when nothing more is to come soon."""
    moved_s = time.monotonic()  # when somebody last went on with it, as far as that node knows
    while True:
        found: dict[str, Any] = client.get(path_of("backup", "runs", name)).body
        state = found["state"]
        measure(found, bar)
        if state == "failed":
            told = {"reason": found["reason"], "detail": f"the backup failed: {found['error']}"}
            raise error_of(told)
        if state == "done" and not any(map(_is_under_way, found["copies"].values())):
            return found
        has_begun = state in ("running", "done")
        if has_begun and not found["stalled"]:
            moved_s = time.monotonic()
        elif time.monotonic() - moved_s > (_STALL_TIMEOUT_S if has_begun else _BEGIN_TIMEOUT_S):
            if state == "done":
                return found
            raise _not_made(found)
        time.sleep(_POLL_S)


def _not_made(found: Mapping[str, Any]) -> NotApplied:
    """The error of a run that nobody goes on with."""
    if found["stalled"]:
        hint = "the next leader makes it by itself: see heroctl status"
        return NotApplied(f"there is no backup yet: {found['stalled']}", hint=hint)
    return NotApplied(
        f"no leader began backup run {found['name']} within {_BEGIN_TIMEOUT_S:g} s",
        hint="heroctl status says whether the cluster is UNCONFIRMED or PAUSED: no backup "
        "begins then; nor where backup.enabled is not true",
    )


def measure(found: Mapping[str, Any], bar: progress.Progress) -> None:
    """Moves the bar to what is stored, where that is known: the bytes on their way are to the node
    that sends them alone."""
    size, places = found["size_bytes"], found["copies"].items()
    copies = [copy for place, copy in places if not place.startswith(LOCAL)]
    if size is None or any(_is_under_way(c) and c["sent_bytes"] is None for c in copies):
        return
    bar.expect(size * len(copies))
    stored = sum(size if copy["state"] == "ok" else copy["sent_bytes"] or 0 for copy in copies)
    bar(stored - bar.done)


def _is_under_way(copy: Mapping[str, Any]) -> bool:
    return copy["state"] == "pending" and copy["error"] is None


def _tell(done: Mapping[str, Any]) -> None:
    output.line(f"backup saved: {done['archive']}")
    tell_copies(done["copies"])


def tell_copies(copies: Mapping[str, Any]) -> None:
    """Prints them for people."""
    rows = [[place, _state(copy), copy["error"]] for place, copy in copies.items()]
    output.table(["COPY", "STATE", "ERROR"], rows)


def _state(copy: Mapping[str, Any]) -> str:
    """As `heroctl backup status` says it."""
    unread = copy["state"] == "ok" and copy["verified_at"] is None
    return f"{copy['state']}, unread" if unread else str(copy["state"])


@click.command("schedule", help="The schedule in words, and when the next backups begin.")
@connection.online
def schedule(addr: str | None) -> None:
    with connection.connect(addr) as client:
        found = client.get("/v1/backup/schedule").body
    if not found["enabled"]:
        output.warn("backup.enabled is false on this node: nothing runs while it leads")
    output.emit(found, text=lambda: _tell_schedule(found))


def _tell_schedule(found: dict[str, Any]) -> None:
    output.line("\n".join([found["words"], *found["next_at"]]))
    if found.get("next_test_at"):  # an older node does not say it
        output.line(f"next restore test: {found['next_test_at']}")
