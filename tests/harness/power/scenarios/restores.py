"""Scenarios that replace a node's state."""

from __future__ import annotations

from pathlib import Path

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from tests.harness.polling import wait

from ..machine import CONFIRMED, HEROCTL, Machine
from ..recorder import record
from ..states import State
from .recording import (
    Recording,
    is_waiting_for_setup,
    put_color,
    read_color,
    record_repeatable_command,
    set_up_node,
    wait_for_voters,
    wait_until_ready,
)


def record_offline_restore(machine: Machine) -> Recording:
    """The restored node must also have a safety copy of its old state."""
    archive = _save_new_color(machine)

    def is_new(client: Client) -> bool:
        wait_until_ready(client)
        color = read_color(client)
        if color == "new":
            copy, *_ = sorted(machine.data_dir.glob("backups/before-restore-*.tar.gz"))
            machine.run("snapshot", "verify", copy)
        return color == "new"

    return record_repeatable_command(machine, ["snapshot", "restore", archive, *CONFIRMED], is_new)


def record_forced_bootstrap(machine: Machine) -> Recording:
    """The stopped survivor of two members becomes a cluster of one."""
    return record_repeatable_command(machine, _lose_quorum(machine), _is_bootstrapped)


def record_running_forced_bootstrap(machine: Machine) -> Recording:
    """The running survivor of two members becomes a cluster of one."""
    words = _lose_quorum(machine)
    with record(machine.disk, machine.env) as recorder, machine.serve_recorded(recorder) as client:
        wait(lambda: TypedApi(client).get_status()["mode"] == "READ_ONLY")
        recorder.run([*HEROCTL, *words])

    def check(state: State) -> None:
        with machine.serve() as client:
            if not _is_bootstrapped(client):
                assert not state.output, "the command has succeeded, but the node has the old state"
                wait(lambda: TypedApi(client).get_status()["mode"] == "READ_ONLY")
                machine.run(*words)
                assert _is_bootstrapped(client)

    return Recording(recorder.model, check)


def record_recover(machine: Machine) -> Recording:
    """Recover with a kit whose newest key is unused, so clients must still see the old CA."""
    lost = machine.add_neighbor("lost")
    set_up_node(lost, "new")
    with lost.serve():
        wait(lambda: lost.try_run("backup", "run").returncode == 0)
    kit = lost.directory / "new-kit"
    lost.run("key", "change", kit)
    words = ["recover", lost.store, "--key-file", kit, "--address", machine.address, *CONFIRMED]

    def is_new(client: Client) -> bool:
        if is_waiting_for_setup(client, "recover"):
            return False
        assert wait(lambda: read_color(client)) == "new"
        assert TypedApi(client).get_key_change()["stage"] == "retired", "the CA has changed"
        return True

    return record_repeatable_command(machine, words, is_new)


def _save_new_color(machine: Machine) -> Path:
    """Set up a stopped node with the color "old", and return a snapshot with the color "new"."""
    archive = machine.directory / "new.tar.gz"
    set_up_node(machine, "new")
    with machine.serve() as client:
        wait_until_ready(client)
        machine.run("snapshot", "save", archive)
        put_color(client, "old")
    return archive


def _lose_quorum(machine: Machine) -> list[object]:
    """Add a member that never returns, and return the command that forces a bootstrap."""
    archive = _save_new_color(machine)
    other = machine.add_neighbor("other")
    with machine.serve() as client:
        other.run(*other.list_join_words(machine))
        with other.serve():
            wait_for_voters(client, 2)
            client.settings.put("members", 2)  # The log now records that the rest is committed.
    return ["snapshot", "restore", archive, "--force-bootstrap", *CONFIRMED]


def _is_bootstrapped(client: Client) -> bool:
    if TypedApi(client).get_status()["generation"] == 1:
        assert wait(lambda: client.settings.get("color", consistency="stale")).value == "old"
        return False
    wait_for_voters(client, 1)
    assert read_color(client) == "new"
    client.settings.put("members", 1)
    return True
