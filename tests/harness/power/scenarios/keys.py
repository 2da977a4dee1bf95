"""Scenarios that change the cluster key or the tokens."""

from __future__ import annotations

from pathlib import Path

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.crypto.derived_ca import export_ca_certificate
from heroctl_core.crypto.keys import load_key_file

from ..machine import CLUSTER, HEROCTL, Machine
from ..recorder import record
from ..states import State
from .recording import (
    Recording,
    read_color,
    record_command,
    record_repeatable_command,
    recover_color,
    set_up_node,
    wait_until_ready,
)


def record_key_change(machine: Machine) -> Recording:
    """A new kit must have its CA's certificate beside it."""
    set_up_node(machine, "blue")
    kit = machine.home / "kit"

    def check(state: State) -> None:
        if not kit.exists():
            assert not state.output, "the kit is lost"
            machine.run("key", "change", kit)
        ca_file = kit.with_name("kit.ca.crt")
        assert ca_file.exists(), "the kit has no CA file"
        assert ca_file.read_bytes() == export_ca_certificate(load_key_file(kit), CLUSTER)

    return Recording(record_command(machine, ["key", "change", kit]), check)


def record_key_install(machine: Machine) -> Recording:
    """The node must read its secrets with the old key file and with the new one."""
    kit = _write_new_kit(machine)

    def is_new(client: Client) -> bool:
        wait_until_ready(client)
        assert read_color(client) == "blue"
        return load_key_file(kit).key_id in TypedApi(client).get_key_change()["key_ids"]

    return record_repeatable_command(machine, ["key", "install", kit], is_new)


def record_key_finish(machine: Machine) -> Recording:
    """The secrets and the backups must stay readable at every stage."""
    kit = _write_new_kit(machine)
    machine.run("key", "install", kit)
    with record(machine.disk, machine.env) as recorder, machine.serve_recorded(recorder) as client:
        wait_until_ready(client)
        machine.run("backup", "flush")
        recorder.report("flushed")
        recorder.run([*HEROCTL, "key", "finish", kit])

    def check(state: State) -> None:
        if state.output:
            assert recover_color(machine) == "blue"
        with machine.serve() as client:
            wait_until_ready(client)
            assert read_color(client) == "blue"
            if "refuses the earlier keys" not in state.output:
                machine.run("key", "finish", kit)
            assert TypedApi(client).get_key_change()["stage"] == "done"

    return Recording(recorder.model, check)


def record_acl_reset(machine: Machine) -> Recording:
    """This command runs the stopped node itself. The service must still back up afterward."""
    set_up_node(machine, "blue")

    def check(state: State) -> None:
        with machine.serve(may_need_repair=not state.output) as client:
            wait_until_ready(client)
            assert read_color(client) == "blue"
            tokens = TypedApi(client).select_kind("token").list()["items"]
            assert tokens or not state.output, "the new token is lost"
            machine.run("backup", "run")

    return Recording(record_command(machine, ["acl", "reset", "--yes"]), check)


def _write_new_kit(machine: Machine) -> Path:
    set_up_node(machine, "blue")
    kit = machine.directory / "kit"
    machine.run("key", "change", kit)
    return kit
