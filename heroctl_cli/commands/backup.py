"""`heroctl backup`: backups by schedule, and how they are kept."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core.client.http_client import TRANSFER_TIMEOUT_S, Client
from heroctl_core.errors import DrillFailed, DrillNoVerdict, PartialCopy, Unreachable, UsageError

from ..backups import inspection, restores, saves, stored_commands
from ..cluster import connection, local
from ..terminal import output


@click.command("doctor", help="Try all that backups need: keys, destinations, disk, schedule.")
@click.option(
    "--config",
    "path",
    type=click.Path(path_type=Path),
    help="Examine this server.yaml here, without asking a node.",
)
@connection.online
def doctor(addr: str | None, path: Path | None) -> int:
    """Exit code 1 when something fails; a warning is none."""
    findings = _findings(addr, path)
    output.emit(findings, text=lambda: _tell_findings(findings))
    return int(any(finding["level"] == "fail" for finding in findings))


def _findings(addr: str | None, path: Path | None) -> list[dict[str, Any]]:
    """Those of the node that answers; of this machine for a server.yaml, or when none does."""
    try:
        if path is None:
            with connection.connect(addr, timeout_s=TRANSFER_TIMEOUT_S) as client:
                found = client.write("POST", "/v1/backup/doctor", {}, retry=False).body["items"]
                return list(found)
        config = local.resolve(None, config_file=path).config
    except Unreachable:
        config = local.resolve(None).config
        if connection.is_elsewhere(addr) or config is None:
            raise
        output.say("no node answers: examining what server.yaml says")
    from heroctl_core.node.doctor import examine  # loads every kind of destination

    assert config is not None
    return [finding.to_json() for finding in examine(config)]


def _tell_findings(findings: list[dict[str, Any]]) -> None:
    width = max(len(finding["subject"]) for finding in findings)
    for finding in findings:
        output.line(f"{finding['level']:<4}  {finding['subject']:<{width}}  {finding['text']}")
        if finding["action"]:
            output.line(f"{'':<4}  {'':<{width}}  -> {finding['action']}")


@click.command("flush", help="Store pending changes at every destination now.")
@connection.online
def flush(addr: str | None) -> None:
    """Exit with code 10 if a destination is still missing changes."""
    with connection.connect(addr, timeout_s=TRANSFER_TIMEOUT_S) as client:
        position = client.write("POST", "/v1/backup/flush", {}, retry=False).body

    def print_position() -> None:
        for name, revision in position["stored"].items():
            state = "behind" if name in position["behind"] else "up to date"
            output.line(f"{name}: {state}, stored up to revision {revision}")

    output.emit(position, text=print_position)
    if position["behind"]:
        raise PartialCopy(
            f"not all changes are stored at {', '.join(position['behind'])}",
            hint="see heroctl backup status; a paused cluster stores nothing",
        )


_POLL_S: Final = 0.25
_PATH: Final = "/v1/backup/tests"


@click.command("test", help="The newest restore test: what came back, and how long it took.")
@click.option("--run", "is_run", is_flag=True, help="Restore the newest remote copy now.")
@click.option("--history", is_flag=True, help="All restore tests that the cluster remembers.")
@restores.report_option
@connection.online
def test(addr: str | None, report: Path | None, *, is_run: bool, history: bool) -> None:
    if is_run and history:
        raise UsageError("--run and --history are two commands")
    if report is not None and history:
        raise UsageError("--report is about one test", hint="leave --history out")
    with connection.connect(addr) as client:
        found = _run_test(client) if is_run else client.get(_PATH).body["items"]
    if history:
        output.emit(found, text=lambda: _list_tests(found))
        return
    if not found:
        raise DrillNoVerdict("there was no restore test yet", hint="heroctl backup test --run")
    newest = found[0]
    output.emit(newest, text=lambda: _tell_test(newest))
    restores.write_report(report, newest["evidence"])
    if newest["verdict"] == "failed":
        raise DrillFailed("this backup is bad", hint="make a new one: heroctl backup run")
    if newest["verdict"] != "passed":
        raise DrillNoVerdict(f"no verdict: {newest['error']}")


def _run_test(client: Client) -> list[dict[str, Any]]:
    """The test that begins now, when it has ended."""
    name = client.write("POST", _PATH, {}).body["name"]
    output.say("fetching the newest remote copy, restoring and checking it")
    while True:
        items = client.get(_PATH).body["items"]
        if found := [item for item in items if item["name"] == name]:
            return found
        time.sleep(_POLL_S)


def _list_tests(found: Sequence[Mapping[str, Any]]) -> None:
    output.table(
        ["STARTED", "VERDICT", "RECOVERY", "ARCHIVE", "ERROR"],
        [
            [t["started_at"], t["verdict"], _seconds(t["recovery_s"]), t["archive"], t["error"]]
            for t in found
        ],
        none="no restore test yet: heroctl backup test --run makes one",
    )


def _tell_test(test: Mapping[str, Any]) -> None:
    output.line(f"restore test: {test['verdict']}")
    if test["archive"]:
        output.line(f"archive: {test['archive']} from {test['destination']}")
    if test["recovery_s"]:
        parts = ", ".join(f"{name} {_seconds(s)}" for name, s in test["seconds"].items())
        output.line(f"recovery time: {_seconds(test['recovery_s'])} ({parts})")
    if test["checks"]:
        output.line()
        checks = [[c["name"], "ok" if c["passed"] else "bad", c["told"]] for c in test["checks"]]
        output.table(["CHECK", "RESULT", "FOUND"], checks)


def _seconds(value: float | None) -> str | None:
    return None if value is None else f"{value:.1f}s"


command = click.Group(
    "backup",
    help="Backups by schedule, and how they are kept.",
    commands=[
        saves.run,
        flush,
        saves.schedule,
        stored_commands.status,
        inspection.timeline,
        inspection.verify,
        test,
        doctor,
    ],
)
