"""A restore by a running node: it gets the archive, or fetches a stored one, and does the work."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from heroctl_core.base.files import faults
from heroctl_core.client.http_client import Client, path_of, with_query
from heroctl_core.errors import Interrupted, WrongKey

from ..terminal import output, progress
from . import restores

if TYPE_CHECKING:
    from heroctl_core.recovery.facts import RestoreOptions
    from heroctl_core.recovery.plan_json import PlanJson

Ask = Callable[[Mapping[str, object]], "PlanJson"]  # a query to the node's answer


def uploading(client: Client, archive: Path, key: dict[str, str], *, online: bool) -> Ask:
    """Asks with the archive, and the key that opens it alone."""

    def ask(query: Mapping[str, object]) -> PlanJson:
        with faults(archive), archive.open("rb") as source:
            size = archive.stat().st_size
            with progress.shown("upload", size) as bar:
                path, sent = path_of("snapshot" if online else "restore"), bar.counted(source)
                try:
                    body: PlanJson = client.upload(path, query, sent, size, key).body
                except WrongKey as error:
                    raise _without_key(error, has_key=bool(key)) from error
            return body

    return ask


def _without_key(error: WrongKey, *, has_key: bool) -> WrongKey:
    """The error with the way out; a node of an older release does not look at the key."""
    hint = "give the key file of the cluster that made it: --key-file FILE"
    if has_key:
        hint = (
            "upgrade this node, or give a copy of the file its key: "
            "heroctl snapshot rewrap FILE --key-file NEW --key-file OLD"
        )
    return WrongKey(error.message, hint=hint)


def fetching(client: Client, name: str) -> Ask:
    """Asks for a stored backup, which the node fetches itself."""

    def ask(query: Mapping[str, object]) -> PlanJson:
        path = with_query(path_of("backup", "restore", name), query)
        body: PlanJson = client.write("POST", path, {}, retry=False).body
        return body

    return ask


def restore(
    client: Client, ask: Ask, options: RestoreOptions, *, dry_run: bool, yes: bool
) -> PlanJson:
    """The report of a restore by a running node: of its cluster, or as a forced bootstrap."""
    query: dict[str, object] = {
        "archive_name": options.archive_name,
        "confirm_cluster": options.confirm_cluster,
        "expect_sha256": options.expect_sha256,
        "revoke_tokens": options.revoke_tokens or None,
        "paused": options.paused or None,
        "unencrypted": not options.encrypted or None,
        "without": ",".join(options.without) or None,
        "dry_run": None,
    }
    if restores.is_verbose():
        output.say(f"the node at {client.target} runs: it does the work")
    plan = ask({**query, "dry_run": True})
    restores.decide(plan, options, dry_run=dry_run, yes=yes)
    if dry_run:
        return plan
    # Who said yes before they saw it takes what is written meanwhile for lost.
    is_bound = not (yes and options.online)
    query["plan"] = plan["restore_id"] if is_bound else None
    # Another restore is no such write. An older node does not say it, nor take it.
    query["present_epoch"] = plan.get("present_epoch") if options.online else None
    try:
        return ask(query)
    except KeyboardInterrupt as stop:
        sign = f"heroctl status then shows generation {plan['generation']:d}"
        if options.online:
            sign = "heroctl audit tail --rights then shows it"
        hint = f"the node may go on with the restore: {sign}"
        raise Interrupted("interrupted", hint=hint) from stop
