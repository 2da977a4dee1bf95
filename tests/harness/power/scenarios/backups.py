"""Scenarios that save, back up and delete snapshots."""

from __future__ import annotations

import re
from typing import Final

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from tests.harness.injectors.skewed_clock import SkewedClocks
from tests.harness.polling import wait

from ..machine import HEROCTL, Machine
from ..recorder import record
from ..states import State
from .recording import (
    Recording,
    put_color,
    read_color,
    record_command,
    recover_color,
    set_up_node,
    wait_until_ready,
)

_COLORS: Final = ("initial", "in a snapshot", "in a change segment")
_EXPIRED_S: Final = 40 * 24 * 3600


def record_save(machine: Machine) -> Recording:
    """Save a stopped node to a new file. The node must still start."""
    set_up_node(machine, "blue")
    archive = machine.home / "saved.tar.gz"

    def check(state: State) -> None:
        if not archive.exists():
            assert not state.output, "the snapshot is lost"
            machine.run("snapshot", "save", archive)
        machine.run("snapshot", "verify", archive)
        with machine.serve() as client:
            assert wait(lambda: read_color(client)) == "blue"

    return Recording(record_command(machine, ["snapshot", "save", archive]), check)


def record_save_over_a_file(machine: Machine) -> Recording:
    """Replace an earlier snapshot with one of a running node."""
    set_up_node(machine, "old")
    archive = machine.home / "saved.tar.gz"
    machine.run("snapshot", "save", archive)
    old = archive.read_bytes()
    with record(machine.disk, machine.env) as recorder, machine.serve_recorded(recorder) as client:
        wait_until_ready(client)
        put_color(client, "new")
        recorder.run([*HEROCTL, "snapshot", "save", archive, "--overwrite"])
    new = archive.read_bytes()
    machine.run("snapshot", "verify", archive)

    def check(state: State) -> None:
        allowed = [new] if state.output else [old, new]
        assert archive.exists() and archive.read_bytes() in allowed, "the snapshot is lost"

    return Recording(recorder.model, check)


def record_backups(machine: Machine) -> Recording:
    """Store a snapshot and a change segment. The directory alone must give the last one back."""
    set_up_node(machine, _COLORS[0])
    with machine.serve() as client:
        wait_until_ready(client)
        machine.run("backup", "flush")
    with record(machine.disk, machine.env) as recorder, machine.serve_recorded(recorder) as client:
        wait_until_ready(client)
        for color, action in zip(_COLORS[1:], ("run", "flush"), strict=True):
            put_color(client, color)
            recorder.report("written")
            recorder.run([*HEROCTL, "backup", action])

    def check(state: State) -> None:
        stored = len(re.findall(r"backup saved: |up to date", state.output))
        written = state.output.count("written\n")
        assert recover_color(machine) in _COLORS[stored : written + 2]
        with machine.serve() as client:
            assert wait(lambda: read_color(client)) in _COLORS[written : written + 2]
            _check_backups_continue(machine)

    return Recording(recorder.model, check)


def record_retention(machine: Machine) -> Recording:
    """Let a backup run expire old snapshots. The newest state must stay restorable."""
    clocks = SkewedClocks(machine.directory / "clocks", ["past"])
    clocks.set("past", -_EXPIRED_S)
    present = machine.env
    machine.env = present | clocks.env("past")
    set_up_node(machine, "old")
    with machine.serve() as client:
        wait_until_ready(client)
        _turn_off_restore_tests(machine, client)
        for _ in range(3):
            machine.run("backup", "run")
        machine.run("backup", "flush")
    machine.env = present
    old = set(machine.disk.rglob("*.tar.gz"))
    with record(machine.disk, machine.env) as recorder, machine.serve_recorded(recorder) as client:
        wait_until_ready(client)
        # If the overdue scheduled run came second, it would block the prune.
        wait(lambda: len(set(machine.disk.rglob("*.tar.gz")) - old) >= 2)
        recorder.run([*HEROCTL, "backup", "run"])
        recorder.run([*HEROCTL, "snapshot", "prune", "--yes"])
    deleted = {path for path in old if not path.exists()}
    assert deleted, "retention has deleted nothing"

    def check(state: State) -> None:
        if " deleted" in state.output:
            assert not any(path.exists() for path in deleted), "a deleted snapshot has returned"
        assert recover_color(machine) == "old"
        with machine.serve() as client:
            wait_until_ready(client)
            _check_backups_continue(machine)

    return Recording(recorder.model, check)


def _turn_off_restore_tests(machine: Machine, client: Client) -> None:
    """Keep the monthly test, which would be overdue, from writing files at a random moment."""
    destination = {"type": "local", "path": str(machine.store)}
    backup = {"enabled": True, "storage": [destination], "continuous": {}}
    TypedApi(client).put_shared_config({"backup": backup})


def _check_backups_continue(machine: Machine) -> None:
    machine.run("backup", "run")
    machine.run("backup", "flush")
    machine.run("backup", "verify")
