"""Stored backups: `heroctl snapshot list|prune|delete` and `heroctl backup status`."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

import click

from heroctl_core.base.formatting import counted, in_command, size
from heroctl_core.client.http_client import (
    DESTINATIONS_TIMEOUT_S,
    TRANSFER_TIMEOUT_S,
    Client,
    path_of,
    with_query,
)
from heroctl_core.errors import PartialCopy, StorageDenied, StorageError, Unreachable

from ..cluster import connection, local
from ..terminal import output
from . import stored_names

_DELETED_AT_ONCE: Final = 50  # at first: a request has to end within the client's time
_QUICK_S: Final = 2.0  # then the next request may take twice as many
_LOCAL: Final = "local@"
_NONE: Final = "no backup yet: heroctl backup run makes one, where backup.enabled is true"
_ENDS_HOLD: Final = (
    "--yes ends the hold on backups from before the restore; only the current policy applies then"
)

dest_option = click.option(
    "--dest", metavar="NAME|all", default="all", show_default=True, help="Where to look.",
    shell_complete=stored_names.destinations,
)  # fmt: skip


@click.command("list", help="The backups at the destinations, the newest first.")
@dest_option
@connection.online
def list_(addr: str | None, dest: str) -> int:
    """Without a node the destinations of this machine's server.yaml are asked, and the folder of
    its node. Exit code 10 when one of them did not answer."""
    try:
        with connection.connect(addr, timeout_s=DESTINATIONS_TIMEOUT_S) as client:
            found = client.get(path_of("backup", "archives"), _query(dest)).body
    except Unreachable:
        config = local.resolve(None).config
        if connection.is_elsewhere(addr) or config is None:
            raise
        from heroctl_core.backup.catalog import filter_locations, open_locations
        from heroctl_core.node.destinations import list_archives

        output.say("no node answers: asking the destinations of server.yaml")
        locations = filter_locations(open_locations(config), dest)
        found = list_archives([each.snapshots for each in locations]).to_json()
    for warning in found["warnings"]:
        output.warn(warning)
    rows = [
        [item["name"], item["created_at"], size(item["size_bytes"]), item["copies"]]
        for item in found["items"]
    ]
    columns, is_whole = ["NAME", "CREATED", "SIZE", "COPIES"], not found["warnings"]
    none = _NONE if is_whole else "no backup where somebody answered"
    output.emit(found["items"], text=lambda: output.table(columns, rows, none=none))
    return 0 if is_whole else StorageError.exit_code


@click.command("prune", help="What retention lets go, and why; --yes deletes it.")
@dest_option
@click.option(
    "--versions", is_flag=True, help="Of former versions that a bucket keeps of deleted backups."
)
@click.option("--yes", is_flag=True, help="Delete; without it the plan is only shown.")
@connection.online
def prune(addr: str | None, dest: str, *, versions: bool, yes: bool) -> int:
    with connection.connect(addr, timeout_s=DESTINATIONS_TIMEOUT_S) as client:
        query = {**_query(dest), "versions": versions or None}
        found = client.get(path_of("backup", "retention"), query).body
        plans = {place: plan for place, plan in found.items() if plan["error"] is None}
        for place in found.keys() - plans.keys():
            output.warn(f"{place} was not examined: {found[place]['error']}")
        for place, plan in plans.items():
            for reason in filter(None, (plan["blocked"], plan["doubt"])):
                output.warn(f"{place}: {reason}")
            if plan.get("ends_hold"):
                output.warn(f"{place}: {_ENDS_HOLD}")
        code = 0 if plans == found else StorageError.exit_code
        if not yes:
            none = "no former versions are kept there" if versions else _NONE
            output.emit(found, text=lambda: _show(plans, none))
            return code
        done = {
            place: _prune(client, place, plan)
            | _prune_changes(client, place, plan.get("changes"), versions=versions)
            for place, plan in plans.items()
        }
    output.emit(done, text=lambda: _tell(done))
    return _code(done) or code


def _show(plans: Mapping[str, Any], none: str) -> None:
    """The plans of those that were examined, and what they come to."""
    if not plans:
        return
    output.table(
        ["NAME", "AT", "WHAT", "WHY"],
        [
            [each["name"], place, "delete" if each["delete"] else "keep", each["reason"]]
            for place, plan in plans.items()
            for each in plan["archives"]
        ],
        none=none,
    )
    going = sum(each["delete"] for plan in plans.values() for each in plan["archives"])
    for place, plan in plans.items():
        if changes := plan.get("changes"):
            output.line(f"{place}: {_of_changes(changes)}")
            going += changes["delete"]
    told = f"{counted(going, 'object')} to delete: nothing was done without --yes"
    output.say(told if going else f"nothing to delete at {', '.join(plans)}")


def _prune(client: Client, place: str, plan: Mapping[str, Any]) -> dict[str, Any]:
    """What became of the deletions of a plan, the oldest first; each is told before it is done."""
    going = [each for each in reversed(plan["archives"]) if each["delete"]]
    done: dict[str, Any] = {"deleted": [], "skipped": {}, "warning": None}
    path, most = path_of("backup", "retention", place), _DELETED_AT_ONCE
    if plan.get("ends_hold") and not going:
        client.write("POST", path, {"delete": []})
    while going:
        # Where another object is there instead, the node fetches and opens that: one a request.
        count = next((n for n, each in enumerate(going[:most], 1) if each.get("instead")), most)
        some, going, began_s = going[:count], going[count:], time.monotonic()
        timeout_s = TRANSFER_TIMEOUT_S if some[-1].get("instead") else None
        for each in some:
            output.say(f"{place}: delete {each['name']}: {each['reason']}")
        body = {"delete": [each["name"] for each in some]}
        answer = client.write("POST", path, body, timeout_s=timeout_s).body
        done["deleted"] += answer["deleted"]
        done["skipped"] |= answer["skipped"]
        done["keeps_versions"] = answer.get("keeps_versions", False)
        if answer["warning"]:
            return {**done, "warning": answer["warning"]}
        if count == most and time.monotonic() - began_s < _QUICK_S:
            most *= 2  # the node makes the whole plan anew for each request
    return done


def _prune_changes(
    client: Client, place: str, changes: Mapping[str, Any] | None, *, versions: bool
) -> dict[str, Any]:
    """What became of the pieces of continuous backup that a plan lets go; nothing without any."""
    if not changes or not changes["delete"]:
        return {}
    output.say(f"{place}: {_of_changes(changes)}")
    body, gone = {"delete": [], "changes": changes["base"], "versions": versions}, 0
    while True:
        answer = client.write("POST", path_of("backup", "retention", place), body).body
        gone += answer["changes"]["deleted"]
        if answer["warning"] or not answer["changes"]["left"]:
            break
        output.say(f"{place}: {answer['changes']['left']} are left")
    left = {"warning": answer["warning"]} if answer["warning"] else {}
    return {"changes": {"deleted": gone, "left": answer["changes"]["left"]}, **left}


def _of_changes(changes: Mapping[str, Any]) -> str:
    """One line for all pieces at a destination: there may be tens of thousands."""
    going = changes["delete"]
    what = f"delete {counted(going, 'piece')} of changes" if going else "keep all changes"
    return f"{what}: {changes['reason']}"


@click.command("delete", help="Delete the backup NAME at all destinations, or at one.")
@click.argument("name", shell_complete=stored_names.archives)
@dest_option
@click.option("--newest", is_flag=True, help="Also if it is the newest verified one.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@connection.online
def delete(addr: str | None, name: str, dest: str, *, newest: bool, yes: bool) -> int:
    where = "all destinations" if dest == "all" else dest
    output.confirm(f"delete backup {name} at {where}?", yes=yes)
    with connection.connect(addr, timeout_s=DESTINATIONS_TIMEOUT_S) as client:
        query = {**_query(dest), "newest": newest}
        path = with_query(path_of("backup", "archives", name), query)
        done = client.write("DELETE", path, retry=False).body
    output.emit(done, text=lambda: _tell(done))
    stays = any(answer["skipped"] for answer in done.values())
    return _code(done) or (PartialCopy.exit_code if stays else 0)


def _tell(done: Mapping[str, Any]) -> None:
    for place, answer in done.items():
        output.line(f"{place}: {counted(len(answer['deleted']), 'backup')} deleted")
        if answer.get("changes", {}).get("deleted"):
            gone = counted(answer["changes"]["deleted"], "piece")
            output.line(f"{place}: {gone} of changes deleted")
        if answer.get("keeps_versions"):
            output.line(f"{place} keeps their versions, which take room: {_versions(place)}")
        for name, reason in answer["skipped"].items():
            output.line(f"{place}: {name} stays: {reason.removeprefix(f'{place}: ')}")


def _versions(place: str) -> str:
    return f"heroctl snapshot prune --dest {in_command(place)} --versions"


def _code(done: Mapping[str, Any]) -> int:
    """That of a refusal, when a destination refused."""
    warnings = [answer["warning"] for answer in done.values() if answer["warning"]]
    for warning in warnings:
        output.warn(warning)
    return StorageDenied.exit_code if warnings else 0


@click.command("status", help="The copies of each snapshot, and whether the rule 3-2-1 holds.")
@connection.online
def status(addr: str | None) -> int:
    """Exit code 10 when it does not."""
    with connection.connect(addr) as client:
        found = client.get(path_of("backup", "status")).body
    if found["next_run"] is None:
        output.warn("automatic backups are off: backup.enabled is false on this node")
    for place, pruned in found["retention"].items():
        if pruned["warning"]:
            output.warn(f"retention at {place}: {pruned['warning']}")
    for place, error in (found["snapshots"] or [{"errors": {}}])[0]["errors"].items():
        output.warn(f"the newest snapshot at {place}: {error}")
    for place, each in (found.get("exposure") or {"destinations": {}})["destinations"].items():
        if each["problem"]:
            output.warn(f"changes at {place}: {each['problem']}")
    output.emit(found, text=lambda: _overview(found))
    return 0 if found["holds"] else PartialCopy.exit_code


def _overview(found: Mapping[str, Any]) -> None:
    snapshots = found["snapshots"]
    places = dict.fromkeys(
        name for each in snapshots for name in each["copies"] if not name.startswith(_LOCAL)
    )
    output.table(
        ["SNAPSHOT", "REVISION", "SIZE", "LOCAL", *(name.upper() for name in places), "3-2-1"],
        [
            [
                each["created_at"],
                each["revision"],
                size(each["size_bytes"]),
                _local_copies(each["copies"]),
                *(_copy(each, name) for name in places),
                "; ".join(each["lacks"]) or "holds",
            ]
            for each in snapshots
        ],
        none=_NONE,
    )
    if snapshots:
        output.line()
    if found.get("exposure"):  # an older node has none
        _exposure(found["exposure"])
    run = found["last_run"]
    if run is not None:
        why = f": {run['error']}" if run["error"] else ""
        output.line(f"last run: {run['started_at']} on {run['node']}, {run['state']}{why}")
    if found["next_run"] is not None:
        output.line(f"next run: {found['next_run']}")
    test = found["last_test"]
    if test is not None:
        why = f": {test['error']}" if test["error"] else ""
        output.line(f"last restore test: {test['started_at']}, {test['verdict']}{why}")
    output.line(f"3-2-1: {'; '.join(found['lacks']) or 'holds'}")


def _exposure(exposure: Mapping[str, Any]) -> None:
    """How far each destination has the changes since the snapshots."""
    rows = [
        [name, each["stored_until"], each["revision"], f"{each['lacks_s']:g} s", each["offsite"]]
        for name, each in exposure["destinations"].items()
    ]
    output.table(["CHANGES", "UNTIL", "REVISION", "LACKS", "OFFSITE"], rows)
    output.line(f"\n{exposure['text']}")


def _copy(snapshot: Mapping[str, Any], place: str) -> str | None:
    state: str | None = snapshot["copies"].get(place)
    return f"{state}, unread" if place in snapshot.get("unread", ()) else state


def _local_copies(copies: Mapping[str, str]) -> list[str]:
    return [
        f"{state} on {name.removeprefix(_LOCAL)}"
        for name, state in copies.items()
        if name.startswith(_LOCAL)
    ]


def _query(dest: str) -> dict[str, str | None]:
    return {"dest": None if dest == "all" else dest}
